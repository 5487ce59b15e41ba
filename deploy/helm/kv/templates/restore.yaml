{{- /* An init container would not do: it would restore the old state again whenever the first node loses its volume. */ -}}
{{- define "kv.restorePod" -}}
{{- $claims := dict -}}
{{- range $kind := list "backup" "archive" -}}
{{- if hasPrefix (printf "/%s/" $kind) $.Values.restore.from -}}
{{- $_ := set $claims $kind (index $.Values $kind).existingClaim -}}
{{- end -}}
{{- end -}}
{{- $from := .Values.restore.from -}}
{{- $args := .Values.restore.args -}}
{{- if eq (toString .Values.restore.withUsers) "false" -}}
{{- $args = append $args "--with-users=no" -}}
{{- end -}}
{{- $ofShard := list -}}
{{- if not (include "kv.hasEarlierImage" .) -}}
{{- $ofShard = list "--shard" (toString .shard) -}}
{{- end -}}
{{- if not .shard -}}
{{- else if eq $from "-" -}}
{{- $args = concat $args $ofShard -}}
{{- else if hasPrefix "/backup/" $from -}}
{{- $from = printf "%s/shard-%v.backup" (trimSuffix "/" $from) .shard -}}
{{- else if or (include "kv.hasEarlierImage" .) (regexMatch "--(to-index|secret-from|skip-entry)" (join " " $args)) -}}
{{- /* These options concern the log of one shard. */ -}}
{{- $from = include "kv.archiveOf" (list $from .shard) -}}
{{- $args = concat $args $ofShard -}}
{{- else -}}
{{- $args = concat $args (list "--all-shards" "--shard" (toString .shard)) -}}
{{- end -}}
{{ include "kv.pod" . }}
{{- with include "kv.serviceAccount" . }}
serviceAccountName: {{ quote . }}
{{- end }}
{{- with .Values.affinity.nodeAffinity }}
# The volume may be bound to the machine or zone of this pod.
affinity:
  nodeAffinity: {{- toYaml . | nindent 4 }}
{{- end }}
restartPolicy: Never
containers:
  - name: restore
    {{- include "kv.container" . | nindent 4 }}
    args: {{ concat (list "restore" $from) $args (list "--id" "1" "--dir" "/data/node") | toJson }}
    {{- if eq .Values.restore.from "-" }}
    stdin: true
    stdinOnce: true
    {{- end }}
    {{- with .Values.archive.existingSecret }}
    envFrom:
      - secretRef: {name: {{ quote . }}}
    {{- end }}
    {{- $env := include "kv.s3Env" . }}
    {{- with .Values.settings.databases }}
    {{- $env = printf "%s\n- {name: KV_DATABASES, value: %s}" $env (int . | toString | quote) }}
    {{- end }}
    {{- with $env }}
    env: {{- include "kv.items" (list . 6) }}
    {{- end }}
    resources: {{- include "kv.resources" . | nindent 6 }}
    volumeMounts:
      - {name: data, mountPath: /data}
      {{- range $kind, $claim := $claims }}
      - {name: {{ $kind }}, mountPath: /{{ $kind }}, readOnly: true}
      {{- end }}
      {{- with .Values.extraVolumeMounts }}
      {{- toYaml . | nindent 6 }}
      {{- end }}
volumes:
  - name: data
    persistentVolumeClaim: {claimName: data-{{ include "kv.setName" . }}-0}
  {{- range $kind, $claim := $claims }}
  - name: {{ $kind }}
    persistentVolumeClaim: {claimName: {{ quote $claim }}}
  {{- end }}
  {{- with .Values.extraVolumes }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end }}

{{- if .Values.restore.from }}
{{- range $shard := include "kv.shards" . | fromJsonArray }}
{{- with set (omit $) "shard" $shard }}
{{- $name := include "kv.setName" . }}
---
# The StatefulSet adopts this claim, because it has the name of the first pod's.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $name }}-0
  labels: {{- include "kv.selector" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false
spec: {{- include "kv.claimSpec" . | nindent 2 }}
---
{{- $pod := include "kv.restorePod" . }}
{{- $metadata := include "kv.podMetadata" (list . "kv.taskSelector") }}
{{- if eq .Values.restore.from "-" }}
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-restore
  {{- $metadata | nindent 2 }}
spec: {{- $pod | nindent 2 }}
{{- else }}
apiVersion: batch/v1
kind: Job
metadata:
  # A Job cannot change, so other values make another one.
  name: {{ $name }}-restore-{{ print $metadata $pod | sha256sum | trunc 8 }}
  labels: {{- include "kv.labels" . | nindent 4 }}
spec:
  backoffLimit: 0
  template:
    metadata: {{- $metadata | nindent 6 }}
    spec: {{- $pod | nindent 6 }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
