{{/* The pod template of one StatefulSet. */}}
{{- define "kv.nodePod" -}}
{{- $name := include "kv.name" . -}}
{{- $archive := .Values.archive -}}
{{- $shard := .shard -}}
{{- $protection := include "kv.peerProtection" . -}}
{{- $hasKey := eq $protection "key" -}}
metadata: {{- include "kv.podMetadata" (list . "kv.selector") | nindent 2 }}
spec:
  {{- include "kv.pod" . | nindent 2 }}
  {{- with include "kv.serviceAccount" . }}
  serviceAccountName: {{ quote . }}
  {{- end }}
  # Long enough for the preStop pause, and for the node to transfer leadership and exit.
  terminationGracePeriodSeconds: 40
  {{- $affinity := deepCopy .Values.affinity }}
  {{- $apart := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "kv.selector" . | fromYaml)) }}
  {{- if hasKey $affinity "podAntiAffinity" }}
  {{- else if eq .Values.spread.machines "required" }}
  {{- $_ := set $affinity "podAntiAffinity" (dict "requiredDuringSchedulingIgnoredDuringExecution" (list $apart)) }}
  {{- else if eq .Values.spread.machines "preferred" }}
  {{- $_ := set $affinity "podAntiAffinity" (dict "preferredDuringSchedulingIgnoredDuringExecution" (list (dict "weight" 100 "podAffinityTerm" $apart))) }}
  {{- end }}
  {{- with $affinity }}
  # One pod per machine, so that a machine failure takes down only one node.
  affinity: {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- if ne .Values.spread.zones "none" }}
  topologySpreadConstraints:
    - topologyKey: topology.kubernetes.io/zone
      maxSkew: 1
      whenUnsatisfiable: {{ eq .Values.spread.zones "required" | ternary "DoNotSchedule" "ScheduleAnyway" }}
      labelSelector:
        matchLabels: {{- include "kv.selector" . | nindent 10 }}
  {{- end }}
  containers:
    - name: kv-node
      {{- include "kv.container" . | nindent 6 }}
      args: [serve]
      {{- with $archive.existingSecret }}
      envFrom:
        - secretRef: {name: {{ quote . }}}
      {{- end }}
      env:
        # The pod name matches a host in KV_PEERS, which determines the node id.
        - name: KV_ID
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        - name: KV_PEERS
          valueFrom: {configMapKeyRef: {name: {{ $name }}-peers, key: peers{{ with $shard }}-{{ . }}{{ end }}}}
        {{- if $shard }}
        - {name: KV_SHARD, value: {{ quote $shard }}}
        - name: KV_SHARD_PEERS
          valueFrom: {configMapKeyRef: {name: {{ $name }}-peers, key: shard-peers}}
        {{- end }}
        {{- include "kv.items" (list (include "kv.accessEnv" .) 8) }}
        {{- if not .Values.auth.enabled }}
        - {name: KV_PROTECTED_MODE, value: "no"}
        {{- end }}
        # The memory limit for data.
        - {name: KV_MAX_MEMORY, value: {{ include "kv.maxmemory" . | quote }}}
        - {name: KV_MAXMEMORY_POLICY, value: {{ .Values.maxmemoryPolicy }}}
        {{- with .Values.maxmemoryDatabases }}
        - {name: KV_MAXMEMORY_DATABASES, value: {{ quote . }}}
        {{- end }}
        - {name: KV_DROP_IN, value: {{ quote .Values.dropIn }}}
        {{- if .Values.reportAsPrimary }}
        - {name: KV_REPORT_AS_PRIMARY, value: "true"}
        {{- end }}
        {{- if $hasKey }}
        - {name: KV_CLUSTER_KEY_FILE, value: /run/secrets/kv-cluster/cluster.key}
        {{- else if eq $protection "open" }}
        - {name: KV_ALLOW_OPEN_PEER_PORT, value: "true"}
        {{- end }}
        {{- if .Values.tls.enabled }}
        {{- range $hasKey | ternary (list "CLIENT") (list "PEER" "CLIENT") }}
        - {name: KV_{{ . }}_CERT, value: /run/secrets/kv-tls/tls.crt}
        - {name: KV_{{ . }}_KEY, value: /run/secrets/kv-tls/tls.key}
        {{- end }}
        {{- if not $hasKey }}
        - {name: KV_PEER_AUTHORITY, value: /run/secrets/kv-tls/ca.crt}
        {{- end }}
        {{- if .Values.tls.clientAuth }}
        - {name: KV_CLIENT_AUTHORITY, value: /run/secrets/kv-tls/ca.crt}
        {{- end }}
        # For `kubectl exec`: the certificate does not name 127.0.0.1.
        - {name: KV_ADDR, value: "$(KV_ID).{{ include "kv.subdomain" . }}:7001"}
        {{- end }}
        {{- if .Values.sentinel.enabled }}
        - {name: KV_SENTINEL_LISTEN, value: {{ quote .Values.sentinel.port }}}
        - {name: KV_SENTINEL_NAME, value: {{ quote .Values.sentinel.masterName }}}
        # Sentinel clients are sent to this name, also from other namespaces.
        - {name: KV_ADVERTISE, value: "$(KV_ID).{{ $name }}-nodes.{{ include "kv.domain" . }}"}
        {{- end }}
        {{- if or $archive.url $archive.existingClaim }}
        - {name: KV_ARCHIVE, value: {{ include "kv.archiveOf" (list ($archive.url | default "/archive/kv") $shard) | quote }}}
        - {name: KV_ARCHIVE_INTERVAL, value: {{ $archive.interval }}}
        - {name: KV_ARCHIVE_COPY_INTERVAL, value: {{ $archive.copyInterval }}}
        {{- with $archive.keep }}
        - {name: KV_ARCHIVE_KEEP, value: {{ . }}}
        {{- end }}
        {{- if hasKey $archive "holdEmptyStart" }}
        - {name: KV_HOLD_EMPTY_START, value: {{ $archive.holdEmptyStart | quote }}}
        {{- end }}
        {{- include "kv.items" (list (include "kv.s3Env" .) 8) }}
        {{- end }}
        {{- range $option, $value := mergeOverwrite (dict "log-format" "json") .Values.settings }}
        - {name: KV_{{ upper $option | replace "-" "_" }}, value: {{ kindIs "string" $value | ternary $value (toJson $value) | quote }}}
        {{- end }}
        {{- with .Values.extraEnv }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      ports:
        - {name: clients, containerPort: 7001}
        - {name: peers, containerPort: 7101}
        - {name: http, containerPort: 9100}
        {{- if .Values.sentinel.enabled }}
        - {name: sentinel, containerPort: {{ .Values.sentinel.port }}}
        {{- end }}
      # The node keeps serving until the Service has stopped routing new connections to it.
      lifecycle:
        preStop: {sleep: {seconds: 5}}
      {{- $scheme := .Values.tls.enabled | ternary "HTTPS" "HTTP" }}
      livenessProbe:
        httpGet: {path: /livez, port: http, scheme: {{ $scheme }}}
        periodSeconds: 10
        timeoutSeconds: 5
        failureThreshold: 6
      readinessProbe:
        httpGet: {path: /readyz, port: http, scheme: {{ $scheme }}}
        # A new pod has a new address. No other pod may stop until the peers' DNS caches have dropped the old one.
        initialDelaySeconds: {{ hasKey .Values "readinessDelaySeconds" | ternary .Values.readinessDelaySeconds 35 | int }}
        # The Service drops a node within the two seconds after which that disconnects its clients.
        periodSeconds: 1
        timeoutSeconds: 3
        failureThreshold: 1
      resources: {{- include "kv.resources" . | nindent 8 }}
      volumeMounts:
        - {name: data, mountPath: /data}
        {{- include "kv.items" (list (include "kv.accessMounts" .) 8) }}
        {{- if $hasKey }}
        - {name: cluster-key, mountPath: /run/secrets/kv-cluster, readOnly: true}
        {{- end }}
        {{- if $archive.existingClaim }}
        - {name: archive, mountPath: /archive}
        {{- end }}
        {{- with .Values.extraVolumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  # Changes to Secrets reach the nodes within a minute or two, without a restart.
  volumes:
    {{- include "kv.items" (list (include "kv.accessVolumes" (list . false)) 4) }}
    {{- if $hasKey }}
    - name: cluster-key
      secret:
        secretName: {{ include "kv.clusterKeySecret" . | quote }}
        items: [{key: {{ include "kv.clusterKeyEntry" . | quote }}, path: cluster.key}]
        defaultMode: 0440
    {{- end }}
    {{- with $archive.existingClaim }}
    - name: archive
      persistentVolumeClaim: {claimName: {{ quote . }}}
    {{- end }}
    {{- with .Values.extraVolumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}

{{/* Changes when the pods must restart. */}}
{{- define "kv.nodePodHash" -}}
{{- include "kv.nodePod" . | fromYaml | toJson | sha256sum | trunc 16 -}}
{{- end }}

{{/* Takes a pod. Not empty if it is ready, and is not being deleted. */}}
{{- define "kv.isReady" -}}
{{- range dig "status" "conditions" list . -}}
{{- if and (eq .type "Ready") (eq .status "True") (empty $.metadata.deletionTimestamp) }}true{{ end -}}
{{- end -}}
{{- end }}

{{/*
With podManagementPolicy Parallel, the controller replaces pods from the last to the first, and waits only for those
that it has replaced. So it would stop a ready pod while an earlier one is down. Pods that are down at the end of the
list are no obstacle, and neither is a cluster without a quorum, in which no pod is ready.
*/}}
{{- define "kv.checkRestart" -}}
{{- $name := include "kv.setName" . -}}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- $changes := ne (dig "metadata" "annotations" "checksum/pod" "" $set) (include "kv.nodePodHash" .) -}}
{{- if and $set $changes (ne $set.spec.updateStrategy.type "OnDelete") -}}
{{- $down := "" -}}
{{- range until (min $set.spec.replicas .Values.replicas | int) -}}
{{- $podName := printf "%s-%d" $name . -}}
{{- if not (lookup "v1" "Pod" $.Release.Namespace $podName | include "kv.isReady") -}}
{{- $down = $podName -}}
{{- else if $down -}}
{{- fail (printf "%s is not ready, and this upgrade would stop %s too. Nothing was changed. Upgrade when it is ready, or see \"Repair a pod\" in docs/kubernetes.md" $down $podName) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end }}
