{{- /*
Both directions are handled before the StatefulSet changes. A node must leave the cluster before its pod stops, or the
quorum may be lost. A new pod is not ready until it is a member, so a later hook would deadlock with --wait.

The Job sees the ConfigMap of the previous revision, which tells it whether the list changes without `lookup`. Its
volumes are optional, because Argo CD runs it before the first installation too.
*/ -}}
{{- if and .Values.membership.hook (not .Values.restore.from) (not .Values.shards) }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "kv.name" . }}-members
  labels: {{- include "kv.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  # Less than Helm's default timeout, so that no attempt runs after Helm has given up.
  activeDeadlineSeconds: {{ .Values.membership.deadlineSeconds | default 270 | int }}
  template:
    metadata: {{- include "kv.podMetadata" (list . "kv.taskSelector") | nindent 6 }}
    spec:
      {{- include "kv.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: members
          {{- include "kv.container" . | nindent 10 }}
          args: [member, set, {{ include "kv.peers" . | quote }}, --deployed, /deployed/peers]
          env:
            - {name: KV_ADDR, value: {{ include "kv.addresses" . | quote }}}
            {{- include "kv.items" (list (include "kv.accessEnv" .) 12) }}
          resources: {{- toYaml .Values.taskResources | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: deployed, mountPath: /deployed, readOnly: true}
            {{- include "kv.items" (list (include "kv.accessMounts" .) 12) }}
      volumes:
        - name: deployed
          configMap: {name: {{ include "kv.name" . }}-peers, optional: true}
        {{- include "kv.items" (list (include "kv.accessVolumes" (list . true)) 8) }}
{{- end }}
