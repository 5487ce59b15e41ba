{{- $monitor := .Values.metrics.serviceMonitor -}}
{{- if $monitor.enabled }}
{{- $name := include "kv.name" . }}
{{- $labels := merge (include "kv.labels" . | fromYaml) $monitor.labels | toYaml }}
{{- /* The alerts expect one job per Raft cluster, so each shard has its own. */}}
{{- $job := printf "kv-%s/%s" .Release.Namespace $name }}
{{- $matcher := printf (empty .Values.shards | ternary `job="%s"` `job=~"%s/shard-[0-9]+"`) $job }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "kv.selector" . | nindent 6 }}
  endpoints:
    # Only the headless Service has this port. It also lists nodes that are not ready.
    - port: http
      path: /metrics
      interval: {{ $monitor.interval }}
      {{- if or $monitor.existingSecret .Values.auth.enabled }}
      {{- $login := $monitor.existingSecret | default (printf "%s-metrics" $name) }}
      basicAuth:
        username: {name: {{ quote $login }}, key: username}
        password: {name: {{ quote $login }}, key: password}
      {{- end }}
      {{- if .Values.tls.enabled }}
      scheme: https
      tlsConfig:
        serverName: {{ $name }}
        ca:
          secret: {name: {{ include "kv.tlsSecret" . | quote }}, key: ca.crt}
        {{- if .Values.tls.clientAuth }}
        cert:
          secret: {name: {{ include "kv.metricsTlsSecret" . | quote }}, key: tls.crt}
        keySecret: {name: {{ include "kv.metricsTlsSecret" . | quote }}, key: tls.key}
        {{- end }}
      {{- end }}
      relabelings:
        {{- if .Values.shards }}
        - action: replace
          targetLabel: job
          sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_component]
          replacement: {{ $job }}/$1
        {{- else }}
        - {action: replace, targetLabel: job, replacement: {{ $job }}}
        {{- end }}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- if $monitor.alerts }}
---
{{- /* Each rule is restricted to this job, so that two releases do not report each other's problems. */}}
{{- $rules := .Files.Get "alerts.yml" | fromYaml }}
{{- range $rules.groups }}
{{- range .rules }}
{{- $expr := regexReplaceAll `\b(kv_\w+)\{?` (regexReplaceAll `\b(kv_\w+)([^\w{]|$)` .expr "${1}{}${2}") (printf `${1}{%s,` $matcher) }}
{{- $_ := set . "expr" ($expr | replace ",}" "}" | replace `job=~"kv([-/].*)?"` $matcher) }}
{{- end }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
spec: {{- toYaml $rules | nindent 2 }}
{{- end }}
{{- end }}
