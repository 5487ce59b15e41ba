{{- if and .Values.backup.enabled (not .Values.restore.from) }}
{{- range $key, $schedule := .Values.backup.schedules }}
{{- with and $schedule $ }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "kv.name" . }}-{{ $key }}
  labels: {{- include "kv.labels" . | nindent 4 }}
spec:
  schedule: {{ quote $schedule }}
  timeZone: {{ quote .Values.backup.timeZone }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      template:
        metadata: {{- include "kv.podMetadata" (list . "kv.taskSelector") | nindent 10 }}
        spec:
          {{- include "kv.pod" . | nindent 10 }}
          restartPolicy: Never
          containers:
            - name: backup
              {{- include "kv.container" . | nindent 14 }}
              args:
                - backup
                - --force
                {{- if .Values.shards }}
                - --all-shards
                {{- end }}
                - --to=/backup/{{ $key }}.backup
                {{- if eq (toString .Values.backup.withUsers) "false" }}
                - --with-users=no
                {{- else }}
                - --users-to=/backup/{{ $key }}.users
                {{- end }}
                {{- with .Values.backup.bytesPerSecond }}
                - --bytes-per-second={{ . }}
                {{- end }}
              env:
                - {name: KV_ADDR, value: {{ include "kv.ofAllShards" (list . "kv.addresses") | quote }}}
                {{- include "kv.items" (list (include "kv.accessEnv" .) 16) }}
              resources: {{- toYaml .Values.taskResources | nindent 16 }}
              terminationMessagePolicy: FallbackToLogsOnError
              volumeMounts:
                - {name: backup, mountPath: /backup}
                {{- include "kv.items" (list (include "kv.accessMounts" .) 16) }}
          volumes:
            - name: backup
              persistentVolumeClaim: {claimName: {{ quote .Values.backup.existingClaim }}}
            {{- include "kv.items" (list (include "kv.accessVolumes" (list . false)) 12) }}
{{- end }}
{{- end }}
{{- end }}
