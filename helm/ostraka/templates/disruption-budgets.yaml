{{- if eq .Values.mode "single" }}
# Evicting the only pod would stop the store, so by default a drain waits for an operator.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "ostraka.metadata" (list $ "store" "-store") | nindent 2 }}
spec:
  maxUnavailable: {{ .Values.store.maxUnavailable | default 0 }}
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "ostraka.selector" (list $ "store") | nindent 6 }}
{{- else }}
# Sized from m: {{ .Values.scheme.data }}+{{ .Values.scheme.parity }} on {{ .Values.node.replicas }} nodes.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "ostraka.metadata" (list $ "node" "-node") | nindent 2 }}
spec:
  maxUnavailable: {{ include "ostraka.maxUnavailableNodes" . }}
  # An unready node may still serve shards that the cluster needs.
  unhealthyPodEvictionPolicy: IfHealthyBudget
  selector:
    matchLabels:
      {{- include "ostraka.selector" (list $ "node") | nindent 6 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "ostraka.metadata" (list $ "gateway" "-gateway") | nindent 2 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "ostraka.selector" (list $ "gateway") | nindent 6 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "ostraka.metadata" (list $ "keeper" "-keeper") | nindent 2 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "ostraka.selector" (list $ "keeper") | nindent 6 }}
{{- if .Values.etcd.bundled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "ostraka.metadata" (list $ "etcd" "-etcd") | nindent 2 }}
spec:
  # Always leave a quorum.
  maxUnavailable: {{ div (sub (int .Values.etcd.replicas) 1) 2 }}
  # An unready member may still vote.
  unhealthyPodEvictionPolicy: IfHealthyBudget
  selector:
    matchLabels:
      {{- include "ostraka.selector" (list $ "etcd") | nindent 6 }}
{{- end }}
{{- end }}
