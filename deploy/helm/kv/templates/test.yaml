{{- if not .Values.restore.from }}
# For `helm test`: every node can serve clients, and all have the same data.
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "kv.name" . }}-test
  {{- $metadata := include "kv.podMetadata" (list . "kv.taskSelector") | fromYaml }}
  {{- $hook := dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation" }}
  {{- merge $metadata (dict "annotations" $hook) | toYaml | nindent 2 }}
spec:
  {{- include "kv.pod" . | nindent 2 }}
  restartPolicy: Never
  {{- range $field, $command := dict "initContainers" "health" "containers" "verify" }}
  {{- with $ }}
  {{ $field }}:
    - name: {{ $command }}
      {{- include "kv.container" . | nindent 6 }}
      args: [{{ $command }}]
      env:
        - {name: KV_ADDR, value: {{ include "kv.ofAllShards" (list . "kv.addresses") | quote }}}
        {{- include "kv.items" (list (include "kv.accessEnv" .) 8) }}
      resources: {{- toYaml .Values.taskResources | nindent 8 }}
      volumeMounts: {{- include "kv.items" (list (include "kv.accessMounts" .) 8) }}
  {{- end }}
  {{- end }}
  volumes: {{- include "kv.items" (list (include "kv.accessVolumes" (list . false)) 4) }}
{{- end }}
