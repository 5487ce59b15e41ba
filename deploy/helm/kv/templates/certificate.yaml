{{- $manager := .Values.tls.certManager -}}
{{- if $manager.enabled }}
{{- $name := include "kv.name" . }}
{{- $issuer := $manager.issuerRef | default (dict "kind" "Issuer" "name" (printf "%s-ca" $name)) }}
{{- if not $manager.issuerRef }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-self-signed
  labels: {{- include "kv.labels" . | nindent 4 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-ca
  labels: {{- include "kv.labels" . | nindent 4 }}
spec:
  secretName: {{ $name }}-ca
  isCA: true
  commonName: {{ $name }} CA
  duration: 87600h
  # A renewal keeps the key, so that nodes with the old and the new CA certificate trust each other.
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
  issuerRef: {kind: Issuer, name: {{ $name }}-self-signed}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-ca
  labels: {{- include "kv.labels" . | nindent 4 }}
spec:
  ca: {secretName: {{ $name }}-ca}
---
{{- end }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}
  labels: {{- include "kv.labels" . | nindent 4 }}
spec:
  secretName: {{ include "kv.tlsSecret" . }}
  commonName: {{ $name }}
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  issuerRef: {{- toYaml $issuer | nindent 4 }}
  dnsNames:
    - {{ $name }}
    - {{ $name }}.{{ .Release.Namespace }}
    - {{ $name }}.{{ .Release.Namespace }}.svc
    - {{ $name }}.{{ include "kv.domain" . }}
    - "*.{{ $name }}-nodes.{{ .Release.Namespace }}.svc"
    - "*.{{ $name }}-nodes.{{ include "kv.domain" . }}"
    # A wildcard needs two labels after it. All seven possible nodes are named, so that scaling needs no new certificate.
    {{- range until 7 }}
    - {{ $name }}-{{ . }}.{{ $name }}-nodes
    {{- end }}
    {{- range $manager.extraDnsNames }}
    - {{ quote . }}
    {{- end }}
{{- $monitor := .Values.metrics.serviceMonitor }}
{{- if and $monitor.enabled .Values.tls.clientAuth (not $monitor.tlsSecret) }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-metrics
  labels: {{- include "kv.labels" . | nindent 4 }}
spec:
  secretName: {{ include "kv.metricsTlsSecret" . }}
  commonName: {{ $name }}-metrics
  usages: [digital signature, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  issuerRef: {{- toYaml $issuer | nindent 4 }}
{{- end }}
{{- end }}
