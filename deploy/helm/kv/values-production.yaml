# Recommended values for a new cluster in production. They need cert-manager and the Prometheus Operator. Add your
# image and your bucket:
#
#   helm install kv deploy/helm/kv -f deploy/helm/kv/values-production.yaml --set image.repository=REGISTRY/kv-node \
#       --set archive.url=s3://BUCKET/PREFIX,archive.region=REGION,archive.existingSecret=SECRET --wait
#
# values.yaml explains each value.

dropIn: true

# The chart generates the key of the peers and the password of the clients. With Argo CD or `helm template`, give each
# an existingSecret.
clusterKey:
  enabled: true
auth:
  enabled: true

# TLS for clients and metrics, with a CA that the chart creates.
tls:
  enabled: true
  certManager:
    enabled: true

# The data may use half of the memory. The volume has five times as much as the data, plus 1Gi.
memory: 4Gi
storage:
  size: 11Gi

metrics:
  serviceMonitor:
    enabled: true

archive:
  required: true
  keep: 30d
