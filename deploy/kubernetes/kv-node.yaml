# A cluster of three nodes:
#   openssl rand -hex 32 | kubectl create secret generic kv-password --from-file=password=/dev/stdin
#   kubectl apply -f deploy/kubernetes/kv-node.yaml
# Clients in the same namespace reach it at kv:7001, with that password. docs/deployment.md has more.

# For clients: any node that can serve them.
apiVersion: v1
kind: Service
metadata:
  name: kv
  labels: &labels {app.kubernetes.io/name: kv-node, app.kubernetes.io/instance: kv}
spec:
  selector: *labels
  ports:
    - {name: clients, port: 7001, targetPort: clients}
---
# For the nodes: a name for each of them. New nodes must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: kv-nodes
  labels: &labels {app.kubernetes.io/name: kv-node, app.kubernetes.io/instance: kv}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: *labels
  ports:
    - {name: peers, port: 7101, targetPort: peers}
    - {name: clients, port: 7001, targetPort: clients}
    - {name: http, port: 9100, targetPort: http}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kv
  labels: &labels {app.kubernetes.io/name: kv-node, app.kubernetes.io/instance: kv}
spec:
  serviceName: kv-nodes
  replicas: 3
  # The first start needs all nodes at once. Updates go on one by one.
  podManagementPolicy: Parallel
  selector:
    matchLabels: *labels
  template:
    metadata:
      labels: *labels
    spec:
      # Services would set variables such as KV_PORT, which look like settings.
      enableServiceLinks: false
      automountServiceAccountToken: false
      # Longer than the node needs to hand leadership over and to end.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      # Each node on a machine of its own, so that the loss of one machine is the loss of one node. For a trial with
      # fewer machines, remove this.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: *labels
      # In different zones, if there are several.
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: *labels
      containers:
        - name: kv-node
          # Built with deploy/docker/Dockerfile. Put the name in your registry here.
          image: kv-node:0.1.2
          args: [serve]
          env:
            # The name of the pod is a host in KV_PEERS, and so stands for the id.
            - name: KV_ID
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: KV_PEERS
              value: 1=kv-0.kv-nodes:7101,2=kv-1.kv-nodes:7101,3=kv-2.kv-nodes:7101
            - name: KV_PASSWORD_FILE
              value: /run/secrets/kv/password
            # The first limit of the data. A node that gets a copy of the data holds it twice, so `limits` has more
            # than twice as much.
            - name: KV_MAX_MEMORY
              value: 512mb
            - name: KV_LOG_FORMAT
              value: json
          ports:
            - {name: clients, containerPort: 7001}
            - {name: peers, containerPort: 7101}
            - {name: http, containerPort: 9100}
          # With --client-cert, both probes need `scheme: HTTPS`.
          livenessProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 3
            timeoutSeconds: 3
            failureThreshold: 1
          resources:
            requests: {cpu: 500m, memory: 2Gi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: password, mountPath: /run/secrets/kv, readOnly: true}
      # Changes of the Secret reach the nodes within a minute or two, without a restart.
      volumes:
        - name: password
          secret: {secretName: kv-password, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        # Three checkpoints, each as large as the data, and the log.
        resources: {requests: {storage: 8Gi}}
---
# Maintenance of machines stops one node at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kv
  labels: &labels {app.kubernetes.io/name: kv-node, app.kubernetes.io/instance: kv}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: *labels
---
# The port for nodes takes commands from any machine that reaches it, unless they use certificates. Clients must be in
# the same namespace.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: kv
  labels: &labels {app.kubernetes.io/name: kv-node, app.kubernetes.io/instance: kv}
spec:
  podSelector:
    matchLabels: *labels
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: *labels
      ports:
        - {port: peers}
    - from:
        - podSelector: {}
      ports:
        - {port: clients}
    - ports:
        - {port: http}
