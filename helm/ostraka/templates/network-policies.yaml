{{- if .Values.networkPolicy.enabled }}
{{- $front := include "ostraka.front" . }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "ostraka.metadata" (list $ $front (printf "-%s" $front)) | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "ostraka.selector" (list $ $front) | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {port: s3, protocol: TCP}
      {{- with .Values.networkPolicy.s3From }}
      from:
        {{- toYaml . | nindent 8 }}
        {{- range $own := concat (list "jobs" "console") (ternary (list "cosi") list $.Values.cosi.enabled) }}
        - podSelector:
            matchLabels:
              {{- include "ostraka.selector" (list $ $own) | nindent 14 }}
        {{- end }}
      {{- end }}
    {{- if .Values.websites.enabled }}
    - ports:
        - {port: websites, protocol: TCP}
      {{- with .Values.networkPolicy.websitesFrom }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- end }}
    {{- if and .Values.console.enabled (eq .Values.mode "single") }}
    - ports:
        - {port: console, protocol: TCP}
      {{- with .Values.networkPolicy.consoleFrom }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- end }}
    - ports:
        - {port: admin, protocol: TCP}
      from:
        {{- include "ostraka.adminPeers" . | nindent 8 }}
{{- if eq .Values.mode "cluster" }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "ostraka.metadata" (list $ "node" "-node") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "ostraka.selector" (list $ "node") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {port: node, protocol: TCP}
      from:
        {{- range $peer := list "gateway" "keeper" "node" "init" "finish" }}
        - podSelector:
            matchLabels:
              {{- include "ostraka.selector" (list $ $peer) | nindent 14 }}
        {{- end }}
    - ports:
        - {port: admin, protocol: TCP}
      from:
        {{- include "ostraka.adminPeers" . | nindent 8 }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "ostraka.metadata" (list $ "keeper" "-keeper") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "ostraka.selector" (list $ "keeper") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {port: admin, protocol: TCP}
      from:
        {{- include "ostraka.adminPeers" . | nindent 8 }}
    {{- if .Values.postgresql.existingSecret }}
    - ports:
        - {port: writer, protocol: TCP}
      from:
        {{- range $peer := list "gateway" "keeper" "node" "init" "finish" }}
        - podSelector:
            matchLabels:
              {{- include "ostraka.selector" (list $ $peer) | nindent 14 }}
        {{- end }}
    {{- end }}
{{- if .Values.console.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "ostraka.metadata" (list $ "console" "-console") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "ostraka.selector" (list $ "console") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {port: console, protocol: TCP}
      {{- with .Values.networkPolicy.consoleFrom }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
{{- if .Values.etcd.bundled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "ostraka.metadata" (list $ "etcd" "-etcd") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "ostraka.selector" (list $ "etcd") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {port: client, protocol: TCP}
      from:
        {{- range $peer := list "gateway" "keeper" "node" "etcd" "etcd-snapshots" "init" "finish" }}
        - podSelector:
            matchLabels:
              {{- include "ostraka.selector" (list $ $peer) | nindent 14 }}
        {{- end }}
    - ports:
        - {port: peer, protocol: TCP}
      from:
        - podSelector:
            matchLabels:
              {{- include "ostraka.selector" (list $ "etcd") | nindent 14 }}
    - ports:
        - {port: metrics, protocol: TCP}
      from:
        {{- include "ostraka.adminPeers" . | nindent 8 }}
{{- end }}
{{- end }}
{{- end }}

{{/* Peers that may reach the ports with metrics. A NetworkPolicy cannot tell /metrics from the admin API,
     so from other namespaces only Prometheus is admitted, and only if the chart asks to be scraped. */}}
{{- define "ostraka.adminPeers" -}}
- podSelector: {}
{{- if .Values.networkPolicy.adminFrom }}
{{ toYaml .Values.networkPolicy.adminFrom }}
{{- else if include "ostraka.isScraped" . }}
- namespaceSelector: {}
  podSelector:
    matchExpressions:
      - {key: app.kubernetes.io/name, operator: In, values: [prometheus, prometheus-agent]}
{{- end }}
{{- end -}}

{{- define "ostraka.isScraped" -}}
{{- if or .Values.monitoring.scrapeAnnotations .Values.monitoring.serviceMonitor.enabled }}true{{ end -}}
{{- end -}}
