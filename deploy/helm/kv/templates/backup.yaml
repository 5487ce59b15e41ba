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
          {{- /* One shard after the other. --all-shards cannot replace an earlier backup. */}}
          {{- range $index, $shard := include "kv.shards" . | fromJsonArray }}
          {{- with set (omit $) "shard" $shard }}
          {{- $isLast := eq (int $shard) (int .Values.shards) }}
          {{- if $isLast }}
          containers:
          {{- else if not $index }}
          initContainers:
          {{- end }}
            - name: backup{{ with $shard }}-{{ . }}{{ end }}
              {{- include "kv.container" . | nindent 14 }}
              args:
                - backup
                - --force
                - --to=/backup/{{ $key }}{{ with $shard }}.shard-{{ . }}{{ end }}.backup
                {{- if $isLast }}
                - --users-to=/backup/{{ $key }}.users
                {{- end }}
                {{- with .Values.backup.bytesPerSecond }}
                - --bytes-per-second={{ . }}
                {{- end }}
              env:
                - {name: KV_ADDR, value: {{ include "kv.addresses" . | quote }}}
                {{- include "kv.items" (list (include "kv.accessEnv" .) 16) }}
              resources: {{- toYaml .Values.taskResources | nindent 16 }}
              terminationMessagePolicy: FallbackToLogsOnError
              volumeMounts:
                - {name: backup, mountPath: /backup}
                {{- include "kv.items" (list (include "kv.accessMounts" .) 16) }}
          {{- end }}
          {{- end }}
          volumes:
            - name: backup
              persistentVolumeClaim: {claimName: {{ quote .Values.backup.existingClaim }}}
            {{- include "kv.items" (list (include "kv.accessVolumes" (list . false)) 12) }}
{{- end }}
{{- end }}
{{- end }}
