{{- /*
The ACL users, and that of Prometheus. The Job is no hook: an installation does not wait for the nodes unless it is
asked to, and --no-hooks must not lock Prometheus out.
*/ -}}
{{- define "kv.usersPod" -}}
{{- $root := .root -}}
metadata: {{- include "kv.podMetadata" (list $root "kv.taskSelector") | nindent 2 }}
spec:
  {{- include "kv.pod" $root | nindent 2 }}
  restartPolicy: Never
  {{- range $field, $sources := dict "initContainers" (initial .sources) "containers" (list (last .sources)) }}
  {{ $field }}:
    {{- range $sources }}
    - name: {{ .name }}
      {{- include "kv.container" $root | nindent 6 }}
      args: [import, --users, /users/users.acl]
      env:
        - {name: KV_ADDR, value: {{ include "kv.addresses" (set (omit $root) "shard" (min 1 $root.Values.shards)) | quote }}}
        {{- include "kv.items" (list (include "kv.accessEnv" $root) 8) }}
      resources: {{- toYaml $root.Values.taskResources | nindent 8 }}
      terminationMessagePolicy: FallbackToLogsOnError
      volumeMounts:
        - {name: {{ .name }}, mountPath: /users, readOnly: true}
        {{- include "kv.items" (list (include "kv.accessMounts" $root) 8) }}
    {{- end }}
  {{- end }}
  volumes:
    {{- range .sources }}
    - name: {{ .name }}
      secret:
        secretName: {{ quote .secret }}
        items: [{key: users.acl, path: users.acl}]
        defaultMode: 0440
    {{- end }}
    {{- include "kv.items" (list (include "kv.accessVolumes" (list $root false)) 4) }}
{{- end }}

{{- $name := include "kv.name" . }}
{{- $monitor := .Values.metrics.serviceMonitor }}
{{- $sources := list }}
{{- $lines := list }}
{{- if and $monitor.enabled .Values.auth.enabled (not $monitor.existingSecret) }}
{{- $secret := printf "%s-metrics" $name }}
{{- $stored := lookup "v1" "Secret" .Release.Namespace $secret | dig "data" "password" "" | b64dec }}
{{- $password := $monitor.password | default $stored | default (randAlphaNum 48) }}
{{- $line := printf "user kv-metrics on #%s +info" (sha256sum $password) }}
{{- $lines = append $lines $line }}
{{- $sources = append $sources (dict "name" "metrics" "secret" $secret) }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $secret }}
  labels: {{- include "kv.labels" . | nindent 4 }}
data:
  username: {{ b64enc "kv-metrics" }}
  password: {{ b64enc $password | quote }}
  users.acl: {{ b64enc $line | quote }}
{{- end }}
{{- $own := list }}
{{- range $user, $rules := .Values.auth.users }}
{{- if $rules }}
{{- $own = append $own (printf "user %s %s" $user $rules) }}
{{- end }}
{{- end }}
{{- if $own }}
{{- $lines = concat $lines $own }}
{{- $sources = append $sources (dict "name" "users" "secret" (printf "%s-acl" $name)) }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-acl
  labels: {{- include "kv.labels" . | nindent 4 }}
data:
  users.acl: {{ join "\n" $own | b64enc | quote }}
{{- end }}
{{- with .Values.auth.existingUsersSecret }}
{{- $sources = append $sources (dict "name" "existing-users" "secret" .) }}
{{- end }}
{{- if and $sources (not .Values.restore.from) }}
{{- $pod := include "kv.usersPod" (dict "root" . "sources" $sources) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  # A Job runs once, so each revision has its own. Argo CD has no revisions, so other users make another one too.
  name: {{ $name }}-users-{{ print .Release.Revision $lines $pod | sha256sum | trunc 8 }}
  labels: {{- include "kv.labels" . | nindent 4 }}
spec:
  # About an hour, in which the nodes can start.
  backoffLimit: 15
  template: {{- $pod | nindent 4 }}
{{- end }}
