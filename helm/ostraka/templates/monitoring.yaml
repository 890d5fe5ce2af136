{{- $front := include "ostraka.front" . }}
{{- if .Values.monitoring.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "ostraka.metadata" (list $ $front "" dict .Values.monitoring.serviceMonitor.labels) | nindent 2 }}
spec:
  jobLabel: app.kubernetes.io/instance
  namespaceSelector:
    matchNames: [{{ .Release.Namespace }}]
  selector:
    matchLabels:
      {{- include "ostraka.selector" (list $ $front) | nindent 6 }}
  endpoints:
    - port: admin
      path: /metrics
      interval: {{ .Values.monitoring.serviceMonitor.interval }}
      {{- if .Values.tls.enabled }}
      {{- include "ostraka.scrapeTLS" . | nindent 6 }}
      {{- end }}
{{- if eq .Values.mode "cluster" }}
{{- range $component := list "keeper" "node" }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "ostraka.metadata" (list $ $component (printf "-%s" $component) dict $.Values.monitoring.serviceMonitor.labels) | nindent 2 }}
spec:
  jobLabel: app.kubernetes.io/instance
  namespaceSelector:
    matchNames: [{{ $.Release.Namespace }}]
  selector:
    matchLabels:
      {{- include "ostraka.selector" (list $ $component) | nindent 6 }}
  endpoints:
    - port: admin
      path: /metrics
      interval: {{ $.Values.monitoring.serviceMonitor.interval }}
      {{- if and $.Values.tls.enabled (eq $component "keeper") }}
      {{- include "ostraka.scrapeTLS" $ | nindent 6 }}
      {{- end }}
{{- end }}
{{- end }}
{{- if and (eq .Values.mode "cluster") .Values.etcd.bundled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "ostraka.metadata" (list $ "etcd" "-etcd" dict .Values.monitoring.serviceMonitor.labels) | nindent 2 }}
spec:
  jobLabel: app.kubernetes.io/instance
  namespaceSelector:
    matchNames: [{{ .Release.Namespace }}]
  selector:
    matchLabels:
      {{- include "ostraka.selector" (list $ "etcd") | nindent 6 }}
  endpoints:
    - port: metrics
      path: /metrics
      interval: {{ .Values.monitoring.serviceMonitor.interval }}
{{- end }}
{{- end }}
{{- if .Values.monitoring.rules.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "ostraka.metadata" (list $ $front "" dict .Values.monitoring.rules.labels) | nindent 2 }}
spec:
  {{- $base := .Values.monitoring.rules.runbookUrl | default "ops/runbooks" }}
  {{- .Files.Get "files/alerts.yaml" | replace "runbook_url: ops/runbooks/" (printf "runbook_url: %s/" $base) | trim | nindent 2 }}
    {{- if and (eq .Values.mode "cluster") .Values.etcd.snapshots.enabled }}
    {{- $cronJob := print (include "ostraka.fullname" .) (include "ostraka.snapshotsSuffix" .) }}
    {{- $own := printf "{namespace=%q, cronjob=%q}" .Release.Namespace $cronJob }}
    - name: ostraka-kubernetes
      rules:
        # The last scheduled job has not succeeded, the next is overdue, or the CronJob is suspended.
        - alert: OstrakaEtcdSnapshotsFail
          expr: >-
            group by (namespace, cronjob) (
            (kube_cronjob_status_last_schedule_time{{ $own }}
            unless kube_cronjob_status_last_successful_time{{ $own }} >= kube_cronjob_status_last_schedule_time{{ $own }})
            or kube_cronjob_next_schedule_time{{ $own }} < time()
            or kube_cronjob_spec_suspend{{ $own }} == 1)
          for: 90m
          labels: {severity: warning}
          annotations:
            summary: "{{ $cronJob }}: no etcd snapshots are being saved"
            runbook_url: {{ printf "%s/etcd-snapshot-job.md" $base | quote }}
    {{- end }}
{{- end }}
{{- if .Values.monitoring.dashboards.enabled }}
{{- range $path, $content := .Files.Glob "files/dashboards/*.json" }}
{{- $page := base $path | trimSuffix ".json" }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "ostraka.metadata" (list $ "dashboards" (printf "-dashboard-%s" ($page | trimPrefix "ostraka-")) $.Values.monitoring.dashboards.annotations $.Values.monitoring.dashboards.labels) | nindent 2 }}
data:
  {{ base $path }}: |-
    {{- $content | toString | trim | nindent 4 }}
{{- end }}
{{- end }}

{{/* TLS settings with which Prometheus verifies an admin port. Gateways and keepers share one certificate. */}}
{{- define "ostraka.scrapeTLS" -}}
scheme: https
tlsConfig:
  serverName: {{ include "ostraka.fullname" . }}-admin.{{ .Release.Namespace }}.svc
  {{- if or .Values.tls.certManager.enabled .Values.monitoring.serviceMonitor.caFromSecret }}
  ca:
    secret:
      name: {{ include "ostraka.tlsSecret" . }}
      key: ca.crt
  {{- end }}
{{- end -}}
