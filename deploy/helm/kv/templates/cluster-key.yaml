{{- $key := .Values.clusterKey | default dict -}}
{{- if and $key.enabled (not $key.existingSecret) }}
{{- $name := include "kv.clusterKeySecret" . }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "kv.labels" . | nindent 4 }}
# Rendering without access to the cluster generates another key. Kubernetes then refuses it, which keeps the nodes from
# losing each other.
immutable: true
data:
  cluster.key: {{ lookup "v1" "Secret" .Release.Namespace $name | dig "data" "cluster.key" (randBytes 32 | sha256sum | b64enc) | quote }}
{{- end }}
