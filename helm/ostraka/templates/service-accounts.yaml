{{- $components := list "jobs" }}
{{- if eq .Values.mode "single" }}
{{- $components = append $components "store" }}
{{- else }}
{{- $components = concat $components (list "gateway" "node" "keeper") }}
{{- if .Values.etcd.bundled }}{{ $components = append $components "etcd" }}{{ end }}
{{- if .Values.console.enabled }}{{ $components = append $components "console" }}{{ end }}
{{- end }}
{{- if .Values.serviceAccount.create }}
{{- range $component := $components }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "ostraka.metadata" (list $ $component (printf "-%s" $component) $.Values.serviceAccount.annotations) | nindent 2 }}
automountServiceAccountToken: false
{{- end }}
{{- if and (eq .Values.mode "cluster") (eq .Values.node.zone.from "nodeLabel") }}
---
# Lets a storage node's init container read the zone of the Kubernetes node that it runs on.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ printf "%s-%s-zone" .Release.Namespace (include "ostraka.fullname" .) }}
  labels:
    {{- include "ostraka.labels" (list $ "node") | nindent 4 }}
  {{- with .Values.commonAnnotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
rules:
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ printf "%s-%s-zone" .Release.Namespace (include "ostraka.fullname" .) }}
  labels:
    {{- include "ostraka.labels" (list $ "node") | nindent 4 }}
  {{- with .Values.commonAnnotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ printf "%s-%s-zone" .Release.Namespace (include "ostraka.fullname" .) }}
subjects:
  - kind: ServiceAccount
    name: {{ include "ostraka.serviceAccount" (list $ "node") }}
    namespace: {{ .Release.Namespace }}
{{- end }}
{{- end }}
