{{- include "kv.check" . -}}
# Client Service: routes to any ready node.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kv.name" . }}
  labels: {{- include "kv.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "kv.selector" . | nindent 4 }}
  ports:
    - {name: clients, port: {{ include "kv.servicePort" . }}, targetPort: clients}
    {{- if .Values.sentinel.enabled }}
    - {name: sentinel, port: {{ .Values.sentinel.port }}, targetPort: sentinel}
    {{- end }}
---
# Headless Service: a DNS name for each node. New nodes must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kv.name" . }}-nodes
  labels: {{- include "kv.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "kv.selector" . | nindent 4 }}
  ports:
    - {name: peers, port: 7101, targetPort: peers}
    - {name: clients, port: 7001, targetPort: clients}
    - {name: http, port: 9100, targetPort: http}
    {{- if .Values.sentinel.enabled }}
    - {name: sentinel, port: {{ .Values.sentinel.port }}, targetPort: sentinel}
    {{- end }}
