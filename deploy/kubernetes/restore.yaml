# Generated from the Helm chart by deploy/helm/generate.
#
# Restores a backup to the volume of the first node of kv-node.yaml. This deletes the cluster's data, so check the
# backup first. Put the name of your image into `image`, and run:
#   kv-node backup verify kv.backup
#   kubectl scale statefulset kv --replicas 0
#   kubectl delete pvc --selector app.kubernetes.io/name=kv-node,app.kubernetes.io/instance=kv
#   kubectl apply -f deploy/kubernetes/restore.yaml
#   kubectl wait --for condition=Ready pod/kv-restore
#   kubectl attach -i kv-restore < kv.backup
#   kubectl logs kv-restore                         # must say "restored"
#   kubectl delete pod kv-restore
#   kubectl scale statefulset kv --replicas 3
# The new cluster gets the users of the backup. To leave them out, or if it has none, add --with-users=no to `args`.
---
# The StatefulSet adopts this claim, because it has the name of the first pod's.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-kv-0
  labels:
    app.kubernetes.io/instance: "kv"
    app.kubernetes.io/name: kv-node
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: "8Gi"}}
---
apiVersion: v1
kind: Pod
metadata:
  name: kv-restore
  labels:
    app.kubernetes.io/instance: kv
    app.kubernetes.io/name: kv-task
spec:
  # Service links would set environment variables such as KV_PORT, which look like settings.
  enableServiceLinks: false
  automountServiceAccountToken: false
  securityContext:
    fsGroup: 65532
    fsGroupChangePolicy: OnRootMismatch
    runAsGroup: 65532
    runAsNonRoot: true
    runAsUser: 65532
    seccompProfile:
      type: RuntimeDefault
  restartPolicy: Never
  containers:
    - name: restore
      image: "kv-node:0.1.7"
      imagePullPolicy: IfNotPresent
      securityContext:
        allowPrivilegeEscalation: false
        capabilities:
          drop:
          - ALL
        readOnlyRootFilesystem: true
      args: ["restore","-","--id","1","--dir","/data/node"]
      stdin: true
      stdinOnce: true
      resources:
        limits:
          memory: 2Gi
        requests:
          cpu: 500m
          memory: 2Gi
      volumeMounts:
        - {name: data, mountPath: /data}
  volumes:
    - name: data
      persistentVolumeClaim: {claimName: data-kv-0}
