{{- /*
The hooks of a sharded release, in place of membership.yaml.

Before the StatefulSets change, NAME-members drains the shards that go, and sets the members of the others. Afterwards,
NAME-slots adds the new shards and rebalances. A new shard is ready without slots, so that works with --wait.

A rollback runs hooks that were rendered long before, and Argo CD has no `lookup`. So there is a step for each higher
number that the schema allows. Its argument is that number if the deployed ConfigMap NAME-shards has it, and otherwise
--help, which needs no cluster. The image has no shell for a loop.
*/ -}}
{{- $shardsMax := 16 -}}

{{- /* The steps run one after the other. Each connects to the shard in its `through`. */ -}}
{{- define "kv.reshardingJob" -}}
{{- $root := .root -}}
{{- $name := include "kv.name" $root -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ .name }}
  labels: {{- include "kv.labels" $root | nindent 4 }}
  annotations:
    helm.sh/hook: {{ .hooks }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: {{ .retries }}
  # Less than Helm's timeout, so that no attempt runs after Helm has given up.
  activeDeadlineSeconds: {{ $root.Values.membership.deadlineSeconds | default 270 | int }}
  template:
    metadata: {{- include "kv.podMetadata" (list $root "kv.taskSelector") | nindent 6 }}
    spec:
      {{- include "kv.pod" $root | nindent 6 }}
      restartPolicy: Never
      {{- range $field, $steps := dict "initContainers" (initial .steps) "containers" (list (last .steps)) }}
      {{ $field }}:
        {{- range $steps }}
        - name: {{ .name }}
          {{- include "kv.container" $root | nindent 10 }}
          args: {{ toJson .args }}
          {{- if .drains }}
          envFrom:
            - configMapRef: {name: {{ $name }}-absent-shards}
            - configMapRef: {name: {{ $name }}-shards, optional: true}
          {{- end }}
          env:
            - {name: KV_ADDR, value: {{ include "kv.addresses" (set (omit $root) "shard" .through) | quote }}}
            {{- include "kv.items" (list (include "kv.accessEnv" $root) 12) }}
          resources: {{- toYaml $root.Values.taskResources | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: deployed, mountPath: /deployed, readOnly: true}
            {{- include "kv.items" (list (include "kv.accessMounts" $root) 12) }}
        {{- end }}
      {{- end }}
      volumes:
        - name: deployed
          configMap: {name: {{ $name }}-peers, optional: true}
        {{- include "kv.items" (list (include "kv.accessVolumes" (list $root true)) 8) }}
{{- end }}

{{- if and .Values.shards .Values.membership.hook (not .Values.restore.from) }}
{{- $higher := untilStep $shardsMax (int .Values.shards) -1 }}
{{- $before := list }}
{{- $after := list }}
{{- $moving := ternary (list "--allow-eviction") (list) (not (empty .Values.membership.allowEviction)) }}
{{- range $higher }}
{{- $args := concat (list "shard" "remove" (printf "$(SHARD_%d)" .)) $moving }}
{{- /* An upgrade can fail before it has added its shard. */}}
{{- if not (include "kv.hasEarlierImage" $) }}
{{- $args = append $args "--if-exists" }}
{{- end }}
{{- $before = append $before (dict "name" (printf "remove-%d" .) "through" 1 "args" $args "drains" true) }}
{{- end }}
{{- range include "kv.shards" . | fromJsonArray }}
{{- $shard := set (omit $) "shard" . }}
{{- $set := list "member" "set" (include "kv.peers" $shard) }}
{{- $args := concat $set (list "--deployed" (printf "/deployed/peers-%v" .)) }}
{{- $before = append $before (dict "name" (printf "members-%v" .) "through" . "args" $args) }}
{{- /* This waits for a leader. A shard that is added and never starts could not be removed again. */}}
{{- $after = append $after (dict "name" (printf "members-%v" .) "through" . "args" $set) }}
{{- $args = list "shard" "add" (include "kv.shardPeers" $shard) }}
{{- $after = append $after (dict "name" (printf "add-%v" .) "through" 1 "args" $args) }}
{{- end }}
{{- $after = append $after (dict "name" "rebalance" "through" 1 "args" (concat (list "shard" "rebalance") $moving)) }}
{{- with $higher }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "kv.name" $ }}-absent-shards
  labels: {{- include "kv.labels" $ | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
data:
  {{- range . }}
  SHARD_{{ . }}: --help
  {{- end }}
{{- end }}
---
{{ include "kv.reshardingJob" (dict "root" . "name" "members" "hooks" "pre-upgrade,pre-rollback" "retries" 2 "steps" $before) }}
---
{{- /* Without --wait, this one starts before the new pods. */}}
{{ include "kv.reshardingJob" (dict "root" . "name" "slots" "hooks" "post-upgrade,post-rollback" "retries" 6 "steps" $after) }}
{{- end }}
