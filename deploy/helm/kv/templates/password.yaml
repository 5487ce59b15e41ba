{{- $auth := .Values.auth -}}
{{- if and $auth.enabled (not $auth.existingSecret) }}
{{- $name := include "kv.passwordSecret" . }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "kv.labels" . | nindent 4 }}
{{- if $auth.password }}
data:
  password: {{ b64enc $auth.password | quote }}
  accepted: {{ list $auth.password $auth.previousPassword | compact | join "\n" | b64enc | quote }}
{{- else }}
  annotations:
    # Like the volumes, so that clients still work after a reinstallation or a restore.
    helm.sh/resource-policy: keep
# Rendering without access to the cluster generates another password. Kubernetes then refuses it, which keeps the
# clients from being locked out.
immutable: true
data:
  password: {{ lookup "v1" "Secret" .Release.Namespace $name | dig "data" "password" (randAlphaNum 48 | b64enc) | quote }}
{{- end }}
{{- end }}
