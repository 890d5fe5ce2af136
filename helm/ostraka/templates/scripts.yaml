{{- $zone := and (eq .Values.mode "cluster") (eq .Values.node.zone.from "nodeLabel") }}
{{- $snapshots := and (eq .Values.mode "cluster") .Values.etcd.snapshots.enabled }}
{{- $etcd := and (eq .Values.mode "cluster") .Values.etcd.bundled }}
{{- $key := include "ostraka.savesKey" . }}
{{- $secrets := include "ostraka.generatedSecrets" . }}
{{- if or $secrets $etcd .Values.provisioning.enabled .Values.tests.enabled $zone $snapshots }}
# Scripts for jobs and init containers. They run in Ostraka's image.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "ostraka.metadata" (list $ "jobs" "-scripts" (include "ostraka.earlyWave" (list $ 1) | fromYaml)) | nindent 2 }}
data:
  {{- if or $secrets $zone }}
  kubernetes_api.py: |
    {{- .Files.Get "files/kubernetes_api.py" | nindent 4 }}
  {{- end }}
  {{- if $secrets }}
  generate_secrets.py: |
    {{- .Files.Get "files/generate_secrets.py" | nindent 4 }}
  secret-metadata.json: {{ include "ostraka.secretMetadata" . | quote }}
  {{- end }}
  {{- if $key }}
  cluster_key.py: |
    {{- .Files.Get "files/cluster_key.py" | nindent 4 }}
  storage-pods: {{ ternary 1 .Values.node.replicas (eq .Values.mode "single") | quote }}
  {{- end }}
  {{- if $zone }}
  zone.py: |
    {{- .Files.Get "files/zone.py" | nindent 4 }}
  {{- end }}
  {{- if $etcd }}
  etcd_member.py: |
    {{- .Files.Get "files/etcd_member.py" | nindent 4 }}
  etcd-members: {{ .Values.etcd.replicas | quote }}
  {{- end }}
  {{- if $snapshots }}
  snapshots.py: |
    {{- .Files.Get "files/snapshots.py" | nindent 4 }}
  {{- end }}
  {{- if .Values.tests.enabled }}
  round_trip.py: |
    {{- .Files.Get "files/round_trip.py" | nindent 4 }}
  {{- end }}
  {{- if .Values.provisioning.enabled }}
  provision.py: |
    {{- .Files.Get "files/provision.py" | nindent 4 }}
  wanted.json: |
    {{- include "ostraka.wanted" . | nindent 4 }}
  {{- end }}
{{- end }}
