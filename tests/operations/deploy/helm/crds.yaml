# The schemas of `spec` for the custom resources of the chart. They have only the fields that it uses, and are not
# those of cert-manager and the Prometheus Operator. A mapping is an object, a list an array, and "!" marks a required
# field.
cert-manager.io:
  Issuer:
    selfSigned: {}
    ca: {secretName!: string}
  Certificate:
    secretName!: string
    issuerRef!: {name!: string, kind: string, group: string}
    isCA: boolean
    commonName: string
    duration: string
    dnsNames: [string]
    usages: [string]
    privateKey: {algorithm: string, size: integer, rotationPolicy: string}
monitoring.coreos.com:
  ServiceMonitor:
    selector!: {matchLabels: map}
    endpoints!:
      - port: string
        path: string
        interval: string
        scheme: string
        basicAuth:
          username: &key {name!: string, key!: string}
          password: *key
        tlsConfig: {serverName: string, ca: {secret: *key}, cert: {secret: *key}, keySecret: *key}
        relabelings:
          - {action: string, targetLabel: string, replacement: string, sourceLabels: [string]}
  PrometheusRule:
    groups:
      - name!: string
        rules:
          - {alert: string, expr!: string, for: string, labels: map, annotations: map}
