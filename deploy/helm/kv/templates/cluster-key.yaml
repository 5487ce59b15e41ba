{{- if include "kv.generatesKey" . }}
{{- $name := include "kv.clusterKeySecret" . }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "kv.labels" . | nindent 4 }}
  annotations:
    # Pods still use the key during a rollback to a revision without it.
    helm.sh/resource-policy: keep
# Another key would keep restarted nodes from reaching the others.
immutable: true
data:
  cluster.key: {{ lookup "v1" "Secret" .Release.Namespace $name | dig "data" "cluster.key" (randBytes 32 | sha256sum | b64enc) | quote }}
{{- end }}
