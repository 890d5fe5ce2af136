{{- $front := include "ostraka.front" . }}
{{- $scheme := include "ostraka.endpointScheme" . }}
apiVersion: v1
kind: Service
metadata:
  {{- include "ostraka.metadata" (list $ $front "" .Values.service.annotations) | nindent 2 }}
spec:
  type: {{ .Values.service.type }}
  {{- with .Values.service.ipFamilyPolicy }}
  ipFamilyPolicy: {{ . }}
  {{- end }}
  {{- if ne .Values.service.type "ClusterIP" }}
  externalTrafficPolicy: {{ .Values.service.externalTrafficPolicy }}
  {{- end }}
  {{- with .Values.service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  selector:
    {{- include "ostraka.selector" (list $ $front) | nindent 4 }}
  ports:
    - name: s3
      port: {{ .Values.service.port }}
      targetPort: s3
      appProtocol: {{ $scheme }}
      {{- with .Values.service.nodePort }}
      nodePort: {{ . }}
      {{- end }}
{{- if .Values.websites.enabled }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "ostraka.metadata" (list $ $front "-websites" .Values.websites.service.annotations) | nindent 2 }}
spec:
  type: {{ .Values.websites.service.type }}
  {{- with .Values.service.ipFamilyPolicy }}
  ipFamilyPolicy: {{ . }}
  {{- end }}
  {{- if ne .Values.websites.service.type "ClusterIP" }}
  externalTrafficPolicy: {{ .Values.service.externalTrafficPolicy }}
  {{- end }}
  selector:
    {{- include "ostraka.selector" (list $ $front) | nindent 4 }}
  ports:
    - name: websites
      port: {{ .Values.websites.service.port }}
      targetPort: websites
      appProtocol: {{ $scheme }}
      {{- with .Values.websites.service.nodePort }}
      nodePort: {{ . }}
      {{- end }}
{{- end }}
{{- if .Values.console.enabled }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "ostraka.metadata" (list $ (include "ostraka.consoleComponent" .) "-console" .Values.console.service.annotations) | nindent 2 }}
spec:
  type: {{ .Values.console.service.type }}
  {{- with .Values.service.ipFamilyPolicy }}
  ipFamilyPolicy: {{ . }}
  {{- end }}
  {{- if ne .Values.console.service.type "ClusterIP" }}
  externalTrafficPolicy: {{ .Values.service.externalTrafficPolicy }}
  {{- end }}
  selector:
    {{- include "ostraka.selector" (list $ (include "ostraka.consoleComponent" .)) | nindent 4 }}
  ports:
    - name: console
      port: {{ .Values.console.service.port }}
      targetPort: console
      appProtocol: {{ $scheme }}
      {{- with .Values.console.service.nodePort }}
      nodePort: {{ . }}
      {{- end }}
{{- end }}
---
# Health checks, metrics and the signed admin API. This service is never exposed through the Ingress.
apiVersion: v1
kind: Service
metadata:
  {{- include "ostraka.metadata" (list $ $front "-admin") | nindent 2 }}
spec:
  selector:
    {{- include "ostraka.selector" (list $ $front) | nindent 4 }}
  ports:
    - name: admin
      port: 9001
      targetPort: admin
{{- if eq .Values.mode "single" }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "ostraka.metadata" (list $ "store" "-store") | nindent 2 }}
spec:
  clusterIP: None
  selector:
    {{- include "ostraka.selector" (list $ "store") | nindent 4 }}
  ports:
    - name: s3
      port: 9000
      targetPort: s3
{{- else }}
---
# DNS names of the storage nodes. Unready nodes are included, because they must be reachable to become ready.
apiVersion: v1
kind: Service
metadata:
  {{- include "ostraka.metadata" (list $ "node" "-node") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "ostraka.selector" (list $ "node") | nindent 4 }}
  ports:
    - name: node
      port: {{ .Values.node.port }}
      targetPort: node
    - name: admin
      port: 9001
      targetPort: admin
---
apiVersion: v1
kind: Service
metadata:
  {{- include "ostraka.metadata" (list $ "keeper" "-keeper") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "ostraka.selector" (list $ "keeper") | nindent 4 }}
  ports:
    - name: admin
      port: 9001
      targetPort: admin
    {{- if .Values.postgresql.existingSecret }}
    - name: writer
      port: {{ .Values.postgresql.writer.port }}
      targetPort: writer
    {{- end }}
{{- end }}
