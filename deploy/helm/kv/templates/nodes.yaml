{{- if not .Values.restore.from }}
{{- $name := include "kv.name" . -}}
# The list of nodes is outside the pod template, so that scaling restarts no pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-peers
  labels: {{- include "kv.labels" . | nindent 4 }}
data:
{{- if .Values.shards }}
  shard-peers: {{ include "kv.ofAllShards" (list . "kv.shardPeers") }}
  {{- range include "kv.shards" . | fromJsonArray }}
  peers-{{ . }}: {{ include "kv.peers" (set (omit $) "shard" .) }}
  {{- end }}
---
# Tells the hook of the next revision which shards it may have to drain.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-shards
  labels: {{- include "kv.labels" . | nindent 4 }}
data:
  {{- range include "kv.shards" . | fromJsonArray }}
  SHARD_{{ . }}: {{ quote . }}
  {{- end }}
{{- else }}
  peers: {{ include "kv.peers" . }}
{{- end }}
{{- range $shard := include "kv.shards" . | fromJsonArray }}
{{- with set (omit $) "shard" $shard }}
{{- include "kv.checkRestart" . }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "kv.setName" . }}
  labels: {{- include "kv.labels" . | nindent 4 }}
  annotations:
    checksum/pod: {{ include "kv.nodePodHash" . | quote }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.replicas }}
  # Bootstrap needs all nodes at once. A rolling upgrade replaces one pod at a time, but starts even if another is down.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "kv.selector" . | nindent 6 }}
  template: {{- include "kv.nodePod" . | nindent 4 }}
  # The claims of removed nodes are kept. A node that is added again catches up from its old data.
  volumeClaimTemplates:
    - metadata:
        name: data
      spec: {{- include "kv.claimSpec" . | nindent 8 }}
{{- end }}
{{- end }}
{{- end }}
