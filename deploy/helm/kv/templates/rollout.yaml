{{- /*
Restarts one shard after the other. Kubernetes cannot order StatefulSets, so two Jobs run kubectl.

Before the StatefulSets change, NAME-hold raises their partition, so that the controller replaces no pod. Afterwards,
NAME-rollout lowers it for one at a time. The StatefulSets' manifests have no partition, so Helm and Argo CD leave it
alone. If the rollout fails, the remaining shards stay on their earlier pod template.

kubectl cannot skip a StatefulSet that does not exist. So, as in resharding.yaml, an argument is --help unless the
deployed ConfigMap NAME-sets has its name. `lookup` fills in for a release that does not have this ConfigMap yet.

The ConfigMap NAME-unfinished exempts a shard whose restart has not ended. It may have a pod that cannot start, and if
that were held, --wait would never get to the Job that releases it.
*/ -}}
{{- define "kv.rolloutHook" -}}
name: {{ include "kv.name" .root }}-{{ .name }}
labels: {{- include "kv.labels" .root | nindent 2 }}
annotations:
  helm.sh/hook: {{ .hooks }}
  helm.sh/hook-weight: {{ quote .weight }}
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}

{{- define "kv.rolloutJob" -}}
{{- $root := .root -}}
{{- $name := include "kv.name" $root -}}
{{- $version := regexFind "^v[0-9]+\\.[0-9]+\\.[0-9]+" $root.Capabilities.KubeVersion.Version -}}
{{- $image := ($root.Values.rollout).image | default (printf "registry.k8s.io/kubectl:%s" $version) -}}
apiVersion: batch/v1
kind: Job
metadata: {{- include "kv.rolloutHook" . | nindent 2 }}
spec:
  backoffLimit: 6
  activeDeadlineSeconds: {{ .seconds }}
  template:
    metadata: {{- include "kv.podMetadata" (list $root "kv.taskSelector") | nindent 6 }}
    spec:
      {{- $account := dict "serviceAccountName" (printf "%s-rollout" $name) "automountServiceAccountToken" true }}
      {{- mergeOverwrite (include "kv.pod" $root | fromYaml) $account | toYaml | nindent 6 }}
      restartPolicy: Never
      {{- range $field, $steps := dict "initContainers" (initial .steps) "containers" (list (last .steps)) }}
      {{ $field }}:
        {{- range $steps }}
        - name: {{ .name }}
          image: {{ quote $image }}
          securityContext: {{- toYaml $root.Values.securityContext | nindent 12 }}
          command: [kubectl]
          args: {{ toJson .args }}
          {{- if .holds }}
          envFrom:
            - configMapRef: {name: {{ $name }}-found-sets}
            - configMapRef: {name: {{ $name }}-sets, optional: true}
            - configMapRef: {name: {{ $name }}-unfinished, optional: true}
          {{- end }}
          resources: {{- toYaml $root.Values.taskResources | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
        {{- end }}
      {{- end }}
{{- end }}

{{- $mode := (.Values.rollout).hook | default "auto" }}
{{- if and (or (eq $mode "always") (and (eq $mode "auto") .Values.shards)) (not .Values.restore.from) }}
{{- $name := include "kv.name" . }}
{{- $seconds := (.Values.rollout).deadlineSeconds | default 3600 | int }}
{{- $timeout := printf "--timeout=%ds" $seconds }}
{{- $patch := `--patch={"spec":{"updateStrategy":{"type":"RollingUpdate","rollingUpdate":{"partition":%s}}}}` }}
{{- $found := dict }}
{{- $sets := list }}
{{- $pods := list }}
{{- $restarts := false }}
{{- /* Helm may have given up on the Job of an earlier upgrade, which would release the shards again. */}}
{{- $before := list (dict "name" "cancel" "args" (list "delete" "job" (printf "%s-rollout" $name) "--ignore-not-found" "--cascade=foreground")) }}
{{- $after := list }}
{{- range include "kv.shards" . | fromJsonArray }}
{{- $shard := set (omit $) "shard" . }}
{{- $set := include "kv.setName" $shard }}
{{- $sets = append $sets $set }}
{{- $live := lookup "apps/v1" "StatefulSet" $.Release.Namespace $set }}
{{- $_ := set $found (printf "SET_%v" .) (empty $live | ternary "--help" $set) }}
{{- if $live }}
{{- $_ := set $found "REPLICAS" (toString $live.spec.replicas) }}
{{- $changes := ne (dig "metadata" "annotations" "checksum/pod" "" $live) (include "kv.nodePodHash" $shard) }}
{{- $restarts = or $restarts $changes (dig "spec" "updateStrategy" "rollingUpdate" "partition" 0 $live) }}
{{- end }}
{{- $args := list "patch" "statefulset" (printf "$(SET_%v)" .) (printf $patch "$(REPLICAS)") }}
{{- $before = append $before (dict "name" (printf "hold-%v" .) "args" $args "holds" true) }}
{{- /* The last pod is replaced first, so it may be down. That lets a rollback replace a pod that does not start. */}}
{{- $others := list }}
{{- range until (sub $.Values.replicas 1 | int) }}
{{- $pods = append $pods (printf "%s-%d" $set .) }}
{{- $others = append $others (printf "pod/%s-%d" $set .) }}
{{- end }}
{{- if $others }}
{{- $after = append $after (dict "name" (printf "check-%v" .) "args" (concat (list "wait" "--for=condition=Ready" $timeout) $others)) }}
{{- end }}
{{- $mark := printf `--patch={"data":{"SET_%v":%%s}}` . }}
{{- $unfinished := printf "configmap/%s-unfinished" $name }}
{{- $after = append $after (dict "name" (printf "begin-%v" .) "args" (list "patch" $unfinished (printf $mark `"--help"`))) }}
{{- $after = append $after (dict "name" (printf "release-%v" .) "args" (list "patch" "statefulset" $set (printf $patch "0"))) }}
{{- $after = append $after (dict "name" (printf "await-%v" .) "args" (list "rollout" "status" "statefulset" $set $timeout)) }}
{{- $after = append $after (dict "name" (printf "end-%v" .) "args" (list "patch" $unfinished (printf $mark "null"))) }}
{{- end }}
{{- /* An upgrade that is known to restart no pod needs no hooks, but a rollback to its revision may. */}}
{{- $isIdle := and (hasKey $found "REPLICAS") (not $restarts) }}
{{- $pre := $isIdle | ternary "pre-rollback" "pre-upgrade,pre-rollback" }}
{{- $post := replace "pre-" "post-" $pre }}
{{- $access := include "kv.rolloutHook" (dict "root" . "name" "rollout" "hooks" (printf "%s,%s" $pre $post) "weight" -3) }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-sets
  labels: {{- include "kv.labels" . | nindent 4 }}
data:
  REPLICAS: {{ quote .Values.replicas }}
  {{- range until 17 }}
  {{- $set := include "kv.setName" (set (omit $) "shard" .) }}
  SET_{{ . }}: {{ has $set $sets | ternary $set "--help" }}
  {{- end }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-unfinished
  labels: {{- include "kv.labels" . | nindent 4 }}
---
apiVersion: v1
kind: ConfigMap
metadata: {{- include "kv.rolloutHook" (dict "root" . "name" "found-sets" "hooks" $pre "weight" -3) | nindent 2 }}
data: {{- toYaml $found | nindent 2 }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- $access | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- $access | nindent 2 }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: {{ toJson $sets }}, verbs: [get, list, watch, patch]}
  - {apiGroups: [batch], resources: [jobs], resourceNames: [{{ $name }}-rollout], verbs: [get, list, watch, delete]}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ $name }}-unfinished], verbs: [get, patch]}
  {{- with $pods }}
  - {apiGroups: [""], resources: [pods], resourceNames: {{ toJson . }}, verbs: [get, list, watch]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "kv.rolloutHook" (dict "root" . "name" "rollout" "hooks" (printf "%s,%s" $pre $post) "weight" -2) | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-rollout}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-rollout, namespace: {{ quote .Release.Namespace }}}
---
{{- /* This runs after NAME-members, so that nothing stays held if that refuses the upgrade. */}}
{{ include "kv.rolloutJob" (dict "root" . "name" "hold" "hooks" $pre "weight" 1 "steps" $before "seconds" 270) }}
---
{{- /* This runs before NAME-slots, so that slots move between shards of one release. */}}
{{ include "kv.rolloutJob" (dict "root" . "name" "rollout" "hooks" $post "weight" -1 "steps" $after "seconds" $seconds) }}
{{- end }}
