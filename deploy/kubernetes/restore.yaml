# Restores a backup to the volume of the first node of kv-node.yaml. docs/deployment.md has the steps.

# The StatefulSet adopts this claim, because it has the name of the first pod's.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-kv-0
  labels: {app.kubernetes.io/name: kv-node, app.kubernetes.io/instance: kv}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 8Gi}}
---
apiVersion: v1
kind: Pod
metadata:
  name: kv-restore
spec:
  restartPolicy: Never
  enableServiceLinks: false
  automountServiceAccountToken: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: restore
      image: kv-node:0.1.3
      # Reads a backup from standard input. For an archive, replace "-" with its address, add options such
      # as --to-time, and set the AWS_* variables.
      args: [restore, "-", --id, "1", --dir, /data/node]
      stdin: true
      stdinOnce: true
      resources:
        requests: {cpu: 500m, memory: 2Gi}
        limits: {memory: 2Gi}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: data, mountPath: /data}
  volumes:
    - name: data
      persistentVolumeClaim: {claimName: data-kv-0}
