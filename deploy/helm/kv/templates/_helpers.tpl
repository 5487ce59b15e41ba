{{/* At most 36 characters, so that the name of a CronJob stays within 52. */}}
{{- define "kv.name" -}}
{{- $name := contains "kv" .Release.Name | ternary .Release.Name (printf "%s-kv" .Release.Name) -}}
{{- $name = .Values.fullnameOverride | default $name -}}
{{- if gt (len $name) 36 -}}
{{- $name = printf "%s-%s" (trunc 27 $name) (sha256sum $name | trunc 8) -}}
{{- end -}}
{{- if not (regexMatch "^[a-z][-a-z0-9]*$" $name) -}}
{{- fail (printf "%s is not a valid name for a Service: set fullnameOverride" $name) -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{/*
The shards' numbers as a JSON list, or only 0 without shards. The helpers describe one shard if they are given the root
with such a number in `shard`.
*/}}
{{- define "kv.shards" -}}
{{- untilStep (min 1 (int .Values.shards) | int) (add1 (int .Values.shards) | int) 1 | toJson -}}
{{- end }}

{{/* The name of the StatefulSet. */}}
{{- define "kv.setName" -}}
{{ include "kv.name" . }}{{ with .shard }}-shard-{{ . }}{{ end }}
{{- end }}

{{- define "kv.selector" -}}
{{ with .shard -}}
app.kubernetes.io/component: shard-{{ . }}
{{ end -}}
app.kubernetes.io/instance: {{ include "kv.name" . | quote }}
app.kubernetes.io/name: kv-node
{{- end }}

{{/* Pods that are not nodes. The Services and the disruption budget must not select them. */}}
{{- define "kv.taskSelector" -}}
app.kubernetes.io/instance: {{ include "kv.name" . | quote }}
app.kubernetes.io/name: kv-task
{{- end }}

{{- define "kv.labels" -}}
{{- toYaml (merge (include "kv.selector" . | fromYaml) .Values.commonLabels) -}}
{{- end }}

{{/* Takes the root and the name of a selector. */}}
{{- define "kv.podMetadata" -}}
{{- $root := index . 0 -}}
labels: {{- toYaml (merge (include (index . 1) $root | fromYaml) $root.Values.podLabels) | nindent 2 }}
{{- with $root.Values.podAnnotations }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* What follows a pod's name in its host name. With shards it is the full name, to which clients are redirected. */}}
{{- define "kv.subdomain" -}}
{{ include "kv.name" . }}-nodes{{ if .Values.shards }}.{{ include "kv.domain" . }}{{ end }}
{{- end }}

{{/* The value of --peers. */}}
{{- define "kv.peers" -}}
{{- $name := include "kv.setName" . -}}
{{- $subdomain := include "kv.subdomain" . -}}
{{- range $ordinal := until (int .Values.replicas) -}}
{{ if $ordinal }},{{ end }}{{ add1 $ordinal }}={{ $name }}-{{ $ordinal }}.{{ $subdomain }}:7101
{{- end -}}
{{- end }}

{{/* One shard's part of --shard-peers. */}}
{{- define "kv.shardPeers" -}}
{{- regexReplaceAll "[0-9]=" (include "kv.peers" .) (printf "%v=" .shard) -}}
{{- end }}

{{/* The client addresses of the nodes in --peers. */}}
{{- define "kv.addresses" -}}
{{- regexReplaceAll "[0-9]=" (include "kv.peers" .) "" | replace ":7101" ":7001" -}}
{{- end }}

{{/* A helper's text for each shard, joined with commas. Takes the root and the helper's name. */}}
{{- define "kv.ofAllShards" -}}
{{- $root := index . 0 -}}
{{- range $index, $shard := include "kv.shards" $root | fromJsonArray -}}
{{ if $index }},{{ end }}{{ include (index $ 1) (set (omit $root) "shard" $shard) }}
{{- end -}}
{{- end }}

{{/* Takes the address of the release's archive, and the number of a shard. */}}
{{- define "kv.archiveOf" -}}
{{- if index . 1 }}{{ index . 0 | trimSuffix "/" }}/shard-{{ index . 1 }}{{ else }}{{ index . 0 }}{{ end -}}
{{- end }}

{{- define "kv.servicePort" -}}
{{ .Values.service.port | default 7001 }}
{{- end }}

{{- define "kv.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* A given password has a Secret of its own, because that of a generated one is immutable. */}}
{{- define "kv.passwordSecret" -}}
{{- .Values.auth.existingSecret | default (printf "%s-%s" (include "kv.name" .) (empty .Values.auth.password | ternary "password" "auth")) -}}
{{- end }}

{{- define "kv.passwordKey" -}}
{{- empty .Values.auth.existingSecret | ternary "password" .Values.auth.existingSecretKey -}}
{{- end }}

{{- define "kv.tlsSecret" -}}
{{- .Values.tls.existingSecret | default (printf "%s-tls" (include "kv.name" .)) -}}
{{- end }}

{{/* The client certificate of Prometheus. It is not that of the nodes, whose key would let it pass for one. */}}
{{- define "kv.metricsTlsSecret" -}}
{{- .Values.metrics.serviceMonitor.tlsSecret | default (.Values.tls.certManager.enabled | ternary (printf "%s-metrics-tls" (include "kv.name" .)) "") -}}
{{- end }}

{{- define "kv.serviceAccount" -}}
{{- .Values.serviceAccount.name | default (.Values.serviceAccount.create | ternary (include "kv.name" .) "") -}}
{{- end }}

{{/* A quantity of Kubernetes, such as 1.5Gi or 2e9, in whole MiB. */}}
{{- define "kv.mi" -}}
{{- $unit := regexFind "[a-zA-Z]*$" (toString .) -}}
{{- $bytes := dict "" 1 "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "E" 1e18 -}}
{{- $factor := 1 -}}
{{- range list "Ki" "Mi" "Gi" "Ti" "Pi" "Ei" -}}
{{- $factor = mul $factor 1024 -}}
{{- $_ := set $bytes . $factor -}}
{{- end -}}
{{- divf (mulf (toString . | trimSuffix $unit) (get $bytes $unit)) 1048576 | int64 -}}
{{- end }}

{{/* The memory limit of a node, in MiB. */}}
{{- define "kv.memoryMi" -}}
{{- include "kv.mi" ((.Values.resources.limits).memory | default .Values.memory) -}}
{{- end }}

{{- define "kv.maxmemory" -}}
{{- toString .Values.maxmemory | default (printf "%dmb" (div (include "kv.memoryMi" .) 2)) -}}
{{- end }}

{{/* The disk space for a node that is full, in MiB: three checkpoints, and the log while a follower catches up. */}}
{{- define "kv.diskMi" -}}
{{- $size := include "kv.maxmemory" . | upper | replace " " "" -}}
{{- $size = regexReplaceAll "I?B$|I$" $size "i" | replace "K" "k" | replace "ki" "Ki" -}}
{{- $data := include "kv.mi" $size | int64 | default (div (include "kv.memoryMi" .) 2) -}}
{{- add (mul 3 $data) (max 704 (mul 2 $data)) -}}
{{- end }}

{{- define "kv.resources" -}}
{{- $request := .Values.memory -}}
{{- /* Kubernetes refuses a request above the limit. */ -}}
{{- if lt (include "kv.memoryMi" . | atoi) (include "kv.mi" $request | atoi) -}}
{{- $request = .Values.resources.limits.memory -}}
{{- end -}}
{{- $memory := dict "requests" (dict "memory" $request) "limits" (dict "memory" .Values.memory) -}}
{{- toYaml (mergeOverwrite $memory .Values.resources) -}}
{{- end }}

{{- define "kv.claimSpec" -}}
accessModes: [ReadWriteOnce]
{{- with .Values.storage.className }}
storageClassName: {{ quote . }}
{{- end }}
resources: {requests: {storage: {{ quote .Values.storage.size }}}}
{{- end }}

{{/* What all pods have in common. */}}
{{- define "kv.pod" -}}
# Service links would set environment variables such as KV_PORT, which look like settings.
enableServiceLinks: false
automountServiceAccountToken: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- range $field, $value := pick .Values "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ toYaml (dict $field $value) }}
{{- end }}
{{- end }}
{{- end }}

{{/* What all containers have in common. */}}
{{- define "kv.container" -}}
{{- $image := .Values.image -}}
{{- $version := empty $image.digest | ternary (printf ":%v" ($image.tag | default .Chart.AppVersion)) (printf "@%s" $image.digest) -}}
image: {{ print $image.repository $version | quote }}
imagePullPolicy: {{ $image.pullPolicy }}
securityContext: {{- toYaml .Values.securityContext | nindent 2 }}
{{- end }}

{{/* The variables, mounts and volumes with which commands log in. Each item begins with a newline. */}}
{{- define "kv.accessEnv" -}}
{{- if .Values.auth.enabled }}
- {name: KV_PASSWORD_FILE, value: /run/secrets/kv/password}
{{- end }}
{{- if .Values.tls.enabled }}
- {name: KV_TLS_AUTHORITY, value: /run/secrets/kv-tls/ca.crt}
{{- if .Values.tls.clientAuth }}
- {name: KV_TLS_CERT, value: /run/secrets/kv-tls/tls.crt}
- {name: KV_TLS_KEY, value: /run/secrets/kv-tls/tls.key}
{{- end }}
{{- end }}
{{- end }}

{{- define "kv.accessMounts" -}}
{{- if .Values.auth.enabled }}
- {name: password, mountPath: /run/secrets/kv, readOnly: true}
{{- end }}
{{- if .Values.tls.enabled }}
- {name: tls, mountPath: /run/secrets/kv-tls, readOnly: true}
{{- end }}
{{- end }}

{{/* Takes the root, and whether the Secrets are optional. */}}
{{- define "kv.accessVolumes" -}}
{{- $optional := index . 1 -}}
{{- with index . 0 -}}
{{- if .Values.auth.enabled }}
- name: password
  secret:
    secretName: {{ include "kv.passwordSecret" . | quote }}
    items: [{key: {{ empty .Values.auth.password | ternary (include "kv.passwordKey" .) "accepted" | quote }}, path: password}]
    defaultMode: 0440
    optional: {{ $optional }}
{{- end }}
{{- if .Values.tls.enabled }}
- name: tls
  secret:
    secretName: {{ include "kv.tlsSecret" . | quote }}
    defaultMode: 0440
    optional: {{ $optional }}
{{- end }}
{{- end }}
{{- end }}

{{/* Indents the items of one of these lists. Takes the text and the number of spaces. */}}
{{- define "kv.items" -}}
{{- with trim (index . 0) }}{{ nindent (index $ 1) . }}{{ end -}}
{{- end }}

{{- define "kv.s3Env" -}}
{{- with .Values.archive.region }}
- {name: AWS_REGION, value: {{ quote . }}}
{{- end }}
{{- with .Values.archive.endpoint }}
- {name: AWS_ENDPOINT_URL, value: {{ quote . }}}
{{- end }}
{{- end }}

{{/* The rules between values, whose messages would be unreadable in the schema. */}}
{{- define "kv.check" -}}
{{- $v := .Values -}}
{{- $name := include "kv.name" . -}}
{{- $unsharded := and (or $v.shards $v.restore.from) (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) -}}
{{- $sharded := lookup "apps/v1" "StatefulSet" .Release.Namespace (printf "%s-shard-1" $name) -}}
{{- if lt (include "kv.mi" $v.memory | atoi) 512 -}}
{{- fail "memory: a node needs at least 512Mi" -}}
{{- else if and $v.auth.existingSecret $v.auth.password -}}
{{- fail "set only one of auth.existingSecret and auth.password" -}}
{{- else if and $v.auth.previousPassword (not $v.auth.password) -}}
{{- fail "auth.previousPassword needs auth.password" -}}
{{- else if and (not $v.tls.enabled) (or $v.tls.existingSecret $v.tls.certManager.enabled $v.tls.clientAuth) -}}
{{- fail "the other tls values need tls.enabled" -}}
{{- else if and $v.tls.enabled (eq (empty $v.tls.existingSecret) (not $v.tls.certManager.enabled)) -}}
{{- fail "tls.enabled needs exactly one of tls.existingSecret and tls.certManager.enabled" -}}
{{- else if and $v.metrics.serviceMonitor.enabled $v.tls.clientAuth (not (include "kv.metricsTlsSecret" .)) -}}
{{- fail "with tls.clientAuth, Prometheus needs a client certificate: name its Secret in metrics.serviceMonitor.tlsSecret" -}}
{{- else if and $v.archive.url $v.archive.existingClaim -}}
{{- fail "set only one of archive.url and archive.existingClaim" -}}
{{- else if and $v.archive.required (not (or $v.archive.url $v.archive.existingClaim)) -}}
{{- fail "set archive.url or archive.existingClaim. To run without an archive, set archive.required=false" -}}
{{- else if and $v.backup.enabled (not $v.backup.existingClaim) -}}
{{- fail "backup.enabled needs backup.existingClaim" -}}
{{- else if and (hasPrefix "/backup/" $v.restore.from) (not $v.backup.existingClaim) -}}
{{- fail "restore.from: /backup needs backup.existingClaim" -}}
{{- else if and (hasPrefix "/archive/" $v.restore.from) (not $v.archive.existingClaim) -}}
{{- fail "restore.from: /archive needs archive.existingClaim" -}}
{{- else if and (eq (toString $v.restore.withUsers) "false") (regexMatch "--(with-users|users-from)" (join " " $v.restore.args)) -}}
{{- fail "restore.withUsers=false cannot be used with --with-users or --users-from in restore.args" -}}
{{- else if and $v.sentinel.enabled (eq (include "kv.servicePort" . | atoi) (int $v.sentinel.port)) -}}
{{- fail "service.port and sentinel.port must differ" -}}
{{- else if and $v.shards $v.sentinel.enabled -}}
{{- fail "set only one of shards and sentinel.enabled: a sharded cluster needs Redis Cluster clients" -}}
{{- else if and $v.reportAsPrimary (or $v.shards (eq (get $v.settings "follower-mode" | toString) "redirect")) -}}
{{- fail "reportAsPrimary cannot be used with shards or follower-mode redirect: Redis Cluster clients need the true roles" -}}
{{- else if and $v.shards $unsharded -}}
{{- fail "shards: an unsharded release cannot become sharded. Install another release, and copy the keys" -}}
{{- else if and (not $v.shards) $sharded -}}
{{- fail "shards: a sharded release cannot become unsharded. Set shards to 1 or more" -}}
{{- else if and $v.restore.from (or $unsharded $sharded) -}}
{{- fail "restore.from would stop the running cluster: uninstall it and delete its volume claims first" -}}
{{- else if and $v.shards .Release.IsUpgrade -}}
{{- include "kv.checkReturningShards" . -}}
{{- end -}}
{{- include "kv.checkPeers" . -}}
{{- end }}

{{/* The volumes of a removed shard remember its members, and it may have no quorum with another number of pods. */}}
{{- define "kv.checkReturningShards" -}}
{{- $name := include "kv.name" . -}}
{{- with (lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-shards" $name)).data -}}
{{- range $shard := untilStep (add1 (len .) | int) (add1 $.Values.shards | int) 1 -}}
{{- $claims := list -}}
{{- range until 7 -}}
{{- $claim := printf "data-%s-shard-%d-%d" $name $shard . -}}
{{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace $claim }}{{ $claims = append $claims $claim }}{{ end -}}
{{- end -}}
{{- if and $claims (ne (len $claims) (int $.Values.replicas)) -}}
{{- fail (printf "shard %d was removed with another number of replicas: delete its volume claims first (%s)" $shard (join " " $claims)) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end }}

{{- /* Not empty if the image is pinned to a release before 0.1.5, which lacks some flags. */}}
{{- define "kv.hasEarlierImage" -}}
{{- regexFind "^v?0\\.1\\.[0-4]\\b" .Values.image.tag -}}
{{- end }}
