{{- if .Values.podDisruptionBudget.enabled }}
{{- range $shard := include "kv.shards" . | fromJsonArray }}
{{- with set (omit $) "shard" $shard }}
---
# Machine maintenance evicts at most one pod at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "kv.setName" . }}
  labels: {{- include "kv.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "kv.selector" . | nindent 6 }}
{{- end }}
{{- end }}
{{- end }}
{{- if .Values.networkPolicy.enabled }}
---
# Only the nodes may reach the peer port.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "kv.name" . }}
  labels: {{- include "kv.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "kv.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "kv.selector" . | nindent 14 }}
      ports:
        - {port: peers}
        - {port: clients}
    - from:
        - podSelector:
            matchLabels: {{- include "kv.taskSelector" . | nindent 14 }}
        {{- with .Values.networkPolicy.clients }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      ports:
        - {port: clients}
        {{- if .Values.sentinel.enabled }}
        - {port: sentinel}
        {{- end }}
    - ports:
        - {port: http}
{{- end }}
