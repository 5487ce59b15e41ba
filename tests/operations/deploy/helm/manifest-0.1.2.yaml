# A cluster of three nodes:
#   openssl rand -hex 32 | kubectl create secret generic kv-password --from-file=password=/dev/stdin
#   kubectl apply -f deploy/kubernetes/kv-node.yaml
# Clients in the same namespace reach it at kv:7001, with that password. docs/deployment.md has more.

# Client Service: routes to any ready node.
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
# Headless Service: a DNS name for each node. New nodes must find each other before they are ready.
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
  # Bootstrap needs all nodes at once. Rolling upgrades still replace one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels: *labels
  template:
    metadata:
      labels: *labels
    spec:
      # Service links would set environment variables such as KV_PORT, which look like settings.
      enableServiceLinks: false
      automountServiceAccountToken: false
      # Long enough for the preStop pause, and for the node to transfer leadership and exit.
      terminationGracePeriodSeconds: 40
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      # One pod per machine, so that a machine failure takes down only one node. To test with
      # fewer machines, remove this.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: *labels
      # Spread the pods across zones, if there are several.
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: *labels
      containers:
        - name: kv-node
          # Built with deploy/docker/Dockerfile. Replace this with the image name in your registry.
          image: kv-node:0.1.2
          args: [serve]
          env:
            # The pod name matches a host in KV_PEERS, which determines the node id.
            - name: KV_ID
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: KV_PEERS
              value: 1=kv-0.kv-nodes:7101,2=kv-1.kv-nodes:7101,3=kv-2.kv-nodes:7101
            - name: KV_PASSWORD_FILE
              value: /run/secrets/kv/password
            # The initial memory limit for data. A node that receives a snapshot holds the data twice, so `limits`
            # is more than twice this value. The output buffer limits follow `limits` by themselves.
            - name: KV_MAX_MEMORY
              value: 512mb
            - name: KV_LOG_FORMAT
              value: json
          ports:
            - {name: clients, containerPort: 7001}
            - {name: peers, containerPort: 7101}
            - {name: http, containerPort: 9100}
          # The node keeps serving until the Service has stopped routing new connections to it. This needs
          # Kubernetes 1.30; on older versions, remove it.
          lifecycle:
            preStop: {sleep: {seconds: 5}}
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
      # Changes to the Secret reach the nodes within a minute or two, without a restart.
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
# Machine maintenance evicts at most one pod at a time.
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
# Without peer TLS, the peer port accepts commands from any machine that can reach it. Clients must be in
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
