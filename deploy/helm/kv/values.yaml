# The defaults give three nodes on three machines, with a password and a cluster key. docs/kubernetes.md is the manual,
# and values-production.yaml has the recommended values.

# Number of nodes, from 1 to 7. Three tolerate the loss of one, and five the loss of two. Change it with
# `helm upgrade`, not with `kubectl scale`.
replicas: 3

# Number of shards, from 1 to 16, or 0 for an unsharded cluster. Each is the StatefulSet NAME-shard-N, with `replicas`
# nodes. Clients use the protocol of Redis Cluster, and must reach every pod by its DNS name. `helm upgrade` changes the
# number, but not from or to 0. Before you add a removed shard again with other `replicas`, delete its volume claims.
shards: 0

image:
  # Built with deploy/docker/Dockerfile.
  repository: kv-node
  # Defaults to the chart's appVersion.
  tag: ""
  # Such as sha256:...; overrides the tag.
  digest: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# Name of the client Service and the StatefulSet, and prefix of all other names. Defaults to the release name,
# followed by -kv unless it contains kv.
fullnameOverride: ""
clusterDomain: cluster.local
# A node is not ready until this long after its start. Keep it above the time for which the cluster's DNS caches a pod's
# address, usually 30 seconds: until then, peers may not reach a new pod. A single node without shards can use 0.
readinessDelaySeconds: 35

# Memory request and limit of a node, in Mi or Gi; at least 512Mi.
memory: 2Gi
# Limit for the data, such as 1gb; "0" for none. Defaults to half of the memory limit. A changed value applies
# once all pods have it.
maxmemory: ""
# Which keys are evicted at that limit. A changed value applies in the same way.
maxmemoryPolicy: noeviction
# Limits and policies of single databases, such as "1=256mb:allkeys-lru" for a cache beside queues and locks. To
# remove all of them later, set "0=0".
maxmemoryDatabases: ""
# Other resources of a node. A memory request or limit here overrides `memory`.
resources:
  requests: {cpu: 500m}

# Kubernetes does not let these change after the installation. To grow the volumes, edit their claims.
storage:
  # Five times `maxmemory`, for three checkpoints and the log. Helm's notes warn if it is too small.
  size: 8Gi
  # Defaults to the default StorageClass.
  className: ""

# The password of the user default. The chart's jobs log in as that user, so leave it its permissions.
auth:
  # Without a password, every client that the NetworkPolicy admits has full access. Turn it off only at installation.
  enabled: true
  # A Secret with the password. A second line is accepted too, for a rotation.
  existingSecret: ""
  existingSecretKey: password
  # Or the password itself. With neither, the chart generates one at installation. `helm template` and Argo CD cannot
  # read that one back, so they need one of the two.
  password: ""
  # Also accepted, while the clients move to a new `password`.
  previousPassword: ""
  # ACL users with their rules, such as {shop: "on #SHA256_OF_THE_PASSWORD ~shop:* +@read +@write +@connection
  # -@dangerous"}. After each installation and upgrade, a Job replaces the rules of these users. It deletes none: set a
  # user to "off" instead.
  users: {}
  # A Secret with more users in its key users.acl, one `user NAME RULES` on each line.
  existingUsersSecret: ""

# A key that authenticates and encrypts all traffic between the nodes. For a running release, see docs/kubernetes.md.
clusterKey:
  # With auto, the nodes have a key unless tls.enabled or allowOpenPeerPort is set. With true, they use it in place of
  # their certificate. false needs one of those two.
  enabled: auto
  # A Secret with the key, as `openssl rand -hex 32` prints it. A second line is accepted too, for a rotation. It is used
  # with tls.enabled too. Without it, the chart generates a key once. `helm template` and Argo CD could not read that one
  # back, so the chart refuses to generate one for them.
  existingSecret: ""
  existingSecretKey: cluster.key

# Run without a cluster key or TLS: kv-node serve --allow-open-peer-port. Any pod that reaches the peer port can then read
# and change all data, without a password. Only for a network that is protected otherwise, such as by a service mesh.
allowOpenPeerPort: false

# TLS on all ports. Without a cluster key, the nodes also use the certificate for mutual TLS between them. Renewed
# certificates are used without a restart.
tls:
  enabled: false
  # A Secret with tls.crt, tls.key and ca.crt. The certificate is for server and client authentication, and names
  # NAME and each NAME-N.NAME-nodes. For Sentinel clients or shards, it also names
  # *.NAME-nodes.NAMESPACE.svc.CLUSTER_DOMAIN.
  existingSecret: ""
  # Or let cert-manager issue it.
  certManager:
    enabled: false
    # An issuer that fills in ca.crt, such as {kind: ClusterIssuer, name: internal}. By default, the chart creates a CA.
    issuerRef: {}
    extraDnsNames: []
  # Require client certificates of the same CA, also from Prometheus. Without a cluster key, the peer port accepts these
  # too, so set clusterKey.enabled=true at installation, or keep the NetworkPolicy.
  clientAuth: false

# Behave as programs written for Redis expect: kv-node serve --drop-in.
dropIn: true

# Every node reports itself as a primary, for clients of the Service that refuse a replica, such as Valkey GLIDE:
# kv-node serve --report-as-primary. Not with `shards`.
reportAsPrimary: false

# A port for clients that are configured for Redis Sentinel. Not with `shards`.
sentinel:
  enabled: false
  port: 26379
  masterName: mymaster

# Other options of kv-node serve, such as {max-clients: 20000, hide-cluster: false}.
settings: {}
# Other environment variables of the nodes, such as [{name: KV_LOG, value: debug}].
extraEnv: []
# Other volumes of the nodes and their mounts, as in a pod. The restore gets them too.
extraVolumes: []
extraVolumeMounts: []

# Continuous backup for point-in-time recovery. Set `url` or `existingClaim`. Each shard adds /shard-N to the address.
archive:
  # Refuse to install without one of the two.
  required: false
  # s3://BUCKET/PREFIX
  url: ""
  # A ReadWriteMany claim. The archive is its directory /archive/kv.
  existingClaim: ""
  # A Secret with environment variables, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. For a role, use
  # `serviceAccount` instead.
  existingSecret: ""
  region: ""
  # The URL of an S3-compatible server.
  endpoint: ""
  # Time between uploads, and between full copies.
  interval: 10s
  copyInterval: 24h
  # Retention period, such as 30d. By default, nothing is deleted.
  keep: ""
  # If all volumes are new although the archive has earlier data, serve no client until you restore it or run
  # `kv-node start-empty` in a pod. A new installation then becomes ready only once it can read the archive.
  holdEmptyStart: true

backup:
  enabled: false
  # The claim for the files, mounted at /backup. You create it, so that it outlives the release.
  existingClaim: ""
  # One CronJob each. It replaces /backup/KEY.backup once the new backup is complete, so there are as many backups as
  # schedules. Set a schedule to null to remove it.
  # With shards, KEY.backup is a directory with a file for each.
  schedules:
    odd-days: "0 3 1-31/2 * *"
    even-days: "0 3 2-30/2 * *"
    weekly: "0 4 * * 0"
  timeZone: Etc/UTC
  # Throttle, such as 20mb.
  bytesPerSecond: ""
  # A backup holds the users and the hashes of their passwords. /backup/KEY.users has them as text too.
  withUsers: true

restore:
  # While this is set, the release runs no nodes, and restores to the empty volume of the first one. It is a file such
  # as /backup/weekly.backup, /archive/kv, s3://BUCKET/PREFIX, or - for the standard input of the pod NAME-restore.
  # With the same value, each shard finds its own file or archive, or has the pod NAME-shard-N-restore.
  # Set `shards` to the number that was backed up.
  from: ""
  # Restore the users too. Set it to false for a drill, or for a backup that has none.
  withUsers: true
  # Options of kv-node restore, such as [--to-time, "2026-05-01 12:00:00 UTC"].
  args: []

membership:
  # Before each upgrade and rollback, a Job makes the pods the cluster's only members. Without it, use kv-node member.
  # With shards, it first drains those that go, and a second Job adds new ones and rebalances the slots after each
  # upgrade. Without them, use kv-node shard. Skip them with --no-hooks for the upgrade that turns TLS on.
  hook: true
  # Time limit of each Job. Keep it below Helm's --timeout, and raise both to move much data.
  deadlineSeconds: 270
  # Let the Jobs move slots whose keys do not fit below maxmemory of the target, which then evicts keys.
  allowEviction: false

rollout:
  # Two Jobs restart one shard after the other, and start with a shard only when that keeps its quorum, also in a rollback
  # and with Argo CD. They run kubectl, with a Role that may change this release's StatefulSets while they run.
  # auto (only with `shards`), always or never.
  hook: auto
  # An image with kubectl. Defaults to registry.k8s.io/kubectl in the version of the cluster.
  image: ""
  # Time limit for all restarts. Helm's --timeout must allow for them too: about a minute for each pod.
  deadlineSeconds: 3600

# Resources of the pods that change members and users, order restarts, take backups and run `helm test`.
taskResources:
  requests: {cpu: 50m, memory: 64Mi}
  limits: {memory: 256Mi}

# The client Service.
service:
  type: ClusterIP
  # Such as 6379. The pods keep port 7001, to which Sentinel and cluster clients are sent.
  port: 7001
  annotations: {}

# Only nodes may reach the peer port. Any pod may reach the monitoring port.
networkPolicy:
  enabled: true
  # Who may reach the client and Sentinel ports, as NetworkPolicy peers. By default, all pods in the namespace.
  clients:
    - podSelector: {}

# These need the Prometheus Operator.
metrics:
  serviceMonitor:
    enabled: false
    interval: 30s
    # The labels by which Prometheus selects the ServiceMonitor and the rules.
    labels: {}
    # Prometheus logs in as the user kv-metrics, which the chart creates with only +info. By default, its password is
    # generated at installation. `helm template` and Argo CD generate another one each time, so give them one.
    password: ""
    # Or a Secret with the username and password of your own user who has +info.
    existingSecret: ""
    # With tls.clientAuth, a Secret with tls.crt and tls.key for Prometheus. By default, tls.certManager issues one.
    tlsSecret: ""
    # Also create a PrometheusRule with the alerts of deploy/prometheus/alerts.yml.
    alerts: true

# Machine maintenance evicts at most one node at a time, or one of each shard.
podDisruptionBudget:
  enabled: true

# Whether the nodes (of a shard) must be on different machines, and spread evenly over zones: required, preferred or none.
spread:
  machines: required
  zones: preferred
# Further affinity of the nodes. A podAntiAffinity replaces `spread.machines`.
affinity: {}

# These apply to all pods of the chart.
nodeSelector: {}
tolerations: []
priorityClassName: ""
podLabels: {}
podAnnotations: {}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

# For the nodes and the restore, which may need a role for S3. They do not use the Kubernetes API.
serviceAccount:
  create: false
  # Defaults to NAME if it is created.
  name: ""
  annotations: {}

# Labels of all objects except pods and volume claims.
commonLabels: {}
