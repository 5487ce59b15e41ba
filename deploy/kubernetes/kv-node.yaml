# Generated from the Helm chart by deploy/helm/generate.
#
# A cluster of three nodes on three machines. Put the name of the image in your registry into `image`, and run:
#   openssl rand -hex 32 | kubectl create secret generic kv-password --from-file=password=/dev/stdin
#   openssl rand -hex 32 | kubectl create secret generic kv-cluster-key --from-file=cluster.key=/dev/stdin
#   kubectl apply -f deploy/kubernetes/kv-node.yaml
# Clients in the same namespace reach it at kv:7001, with that password. docs/kubernetes.md has more.
#
# If nodes already run without a cluster key, first apply this with KV_PEER_TRANSITION set to "true", and wait until
# all pods have restarted. Otherwise the first new pod cannot reach the others, and the restart stops there.
---
# Only the nodes may reach the peer port.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: kv
  labels:
    app.kubernetes.io/instance: kv
    app.kubernetes.io/name: kv-node
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/instance: "kv"
      app.kubernetes.io/name: kv-node
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/instance: "kv"
              app.kubernetes.io/name: kv-node
      ports:
        - {port: peers}
        - {port: clients}
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/instance: "kv"
              app.kubernetes.io/name: kv-task
        - podSelector: {}
      ports:
        - {port: clients}
    - ports:
        - {port: http}
---
# Machine maintenance evicts at most one pod at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kv
  labels:
    app.kubernetes.io/instance: kv
    app.kubernetes.io/name: kv-node
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/instance: "kv"
      app.kubernetes.io/name: kv-node
---
# The list of nodes is outside the pod template, so that scaling restarts no pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: kv-peers
  labels:
    app.kubernetes.io/instance: kv
    app.kubernetes.io/name: kv-node
data:
  peers: 1=kv-0.kv-nodes:7101,2=kv-1.kv-nodes:7101,3=kv-2.kv-nodes:7101
---
# Client Service: routes to any ready node.
apiVersion: v1
kind: Service
metadata:
  name: kv
  labels:
    app.kubernetes.io/instance: kv
    app.kubernetes.io/name: kv-node
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/instance: "kv"
    app.kubernetes.io/name: kv-node
  ports:
    - {name: clients, port: 7001, targetPort: clients}
---
# Headless Service: a DNS name for each node. New nodes must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: kv-nodes
  labels:
    app.kubernetes.io/instance: kv
    app.kubernetes.io/name: kv-node
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/instance: "kv"
    app.kubernetes.io/name: kv-node
  ports:
    - {name: peers, port: 7101, targetPort: peers}
    - {name: clients, port: 7001, targetPort: clients}
    - {name: http, port: 9100, targetPort: http}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kv
  labels:
    app.kubernetes.io/instance: kv
    app.kubernetes.io/name: kv-node
  annotations:
    checksum/pod: "211e44e64e521363"
spec:
  serviceName: kv-nodes
  replicas: 3
  # Bootstrap needs all nodes at once. A rolling upgrade replaces one pod at a time, but starts even if another is down.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/instance: "kv"
      app.kubernetes.io/name: kv-node
  template:
    metadata:
      labels:
        app.kubernetes.io/instance: kv
        app.kubernetes.io/name: kv-node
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
      # Long enough for the preStop pause, and for the node to transfer leadership and exit.
      terminationGracePeriodSeconds: 40
      # One pod per machine, so that a machine failure takes down only one node.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - labelSelector:
              matchLabels:
                app.kubernetes.io/instance: kv
                app.kubernetes.io/name: kv-node
            topologyKey: kubernetes.io/hostname
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/instance: "kv"
              app.kubernetes.io/name: kv-node
      containers:
        - name: kv-node
          image: "kv-node:0.1.7"
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          args: [serve]
          env:
            # The pod name matches a host in KV_PEERS, which determines the node id.
            - name: KV_ID
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: KV_PEERS
              valueFrom: {configMapKeyRef: {name: kv-peers, key: peers}}
            - {name: KV_PASSWORD_FILE, value: /run/secrets/kv/password}
            # The memory limit for data.
            - {name: KV_MAX_MEMORY, value: "1024mb"}
            - {name: KV_MAXMEMORY_POLICY, value: noeviction}
            - {name: KV_DROP_IN, value: "true"}
            - {name: KV_CLUSTER_KEY_FILE, value: /run/secrets/kv-cluster/cluster.key}
            - {name: KV_LOG_FORMAT, value: "json"}
            - {name: KV_PEER_TRANSITION, value: "false"}
          ports:
            - {name: clients, containerPort: 7001}
            - {name: peers, containerPort: 7101}
            - {name: http, containerPort: 9100}
          # The node keeps serving until the Service has stopped routing new connections to it.
          lifecycle:
            preStop: {sleep: {seconds: 5}}
          livenessProbe:
            httpGet: {path: /livez, port: http, scheme: HTTP}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: HTTP}
            # A new pod has a new address. No other pod may stop until the peers' DNS caches have dropped the old one.
            initialDelaySeconds: 35
            # The Service drops a node within the two seconds after which that disconnects its clients.
            periodSeconds: 1
            timeoutSeconds: 3
            failureThreshold: 1
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 500m
              memory: 2Gi
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: password, mountPath: /run/secrets/kv, readOnly: true}
            - {name: cluster-key, mountPath: /run/secrets/kv-cluster, readOnly: true}
      # Changes to Secrets reach the nodes within a minute or two, without a restart.
      volumes:
        - name: password
          secret:
            secretName: "kv-password"
            items: [{key: "password", path: password}]
            defaultMode: 0440
            optional: false
        - name: cluster-key
          secret:
            secretName: "kv-cluster-key"
            items: [{key: "cluster.key", path: cluster.key}]
            defaultMode: 0440
  # The claims of removed nodes are kept. A node that is added again catches up from its old data.
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: "8Gi"}}
