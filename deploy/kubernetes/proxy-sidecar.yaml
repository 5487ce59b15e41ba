# An application with kv-node proxy as its sidecar, for the cluster of kv-node.yaml or a Helm release called kv.
#
# Put the names of your images into `image`, and run this in the namespace of the cluster:
#   kubectl apply -f deploy/kubernetes/proxy-sidecar.yaml
# The application reaches the cluster at localhost:6379, and logs in as it would at a node. docs/proxy.md has more.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: shop
  template:
    metadata:
      labels:
        app.kubernetes.io/name: shop
    spec:
      # Service links would set environment variables such as KV_PORT, which look like settings.
      enableServiceLinks: false
      securityContext:
        fsGroup: 65532
        runAsNonRoot: true
        seccompProfile:
          type: RuntimeDefault
      initContainers:
        - name: kv-proxy
          image: "kv-node:0.1.7"
          # This makes it a sidecar: it starts before the application, and stops after it.
          restartPolicy: Always
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop: [ALL]
            readOnlyRootFilesystem: true
          args:
            - proxy
            - --addr=kv-0.kv-nodes:7001,kv-1.kv-nodes:7001,kv-2.kv-nodes:7001
            # Only to learn the members. Any user will do, with --user and a Secret of its own.
            - --password-file=/run/secrets/kv/password
            # On all interfaces, because probes use the pod's address. Clients are accepted only on loopback.
            - --http=9101
            # The proxy takes at most 1.5 times as much, and up to 512 KiB for each connection.
            - --max-buffer-memory=128mb
            - --log-format=json
          ports:
            - {name: kv-proxy-http, containerPort: 9101}
          # The application starts when the proxy accepts clients. There is no readiness probe, because /readyz would
          # take all pods of the application out of their Service during an election.
          startupProbe:
            httpGet: {path: /livez, port: 9101}
            periodSeconds: 1
            failureThreshold: 30
          livenessProbe:
            httpGet: {path: /livez, port: 9101}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
          resources:
            limits:
              memory: 512Mi
            requests:
              cpu: 100m
              memory: 64Mi
          volumeMounts:
            - {name: kv-password, mountPath: /run/secrets/kv, readOnly: true}
      containers:
        - name: shop
          image: "shop:latest"
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop: [ALL]
          env:
            - {name: REDIS_URL, value: "redis://localhost:6379"}
            # In production, give the application a user of its own.
            - name: REDIS_PASSWORD
              valueFrom: {secretKeyRef: {name: kv-password, key: password}}
      volumes:
        - name: kv-password
          secret:
            secretName: kv-password
            items: [{key: password, path: password}]
            defaultMode: 0440
