{{- if eq .Values.mode "cluster" }}
{{- $database := .Values.postgresql }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "ostraka.metadata" (list $ "gateway" "-gateway") | nindent 2 }}
spec:
  {{- with (include "ostraka.gatewayReplicas" .) }}
  replicas: {{ . }}
  {{- end }}
  # A new gateway must be ready before an old one stops.
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels:
      {{- include "ostraka.selector" (list $ "gateway") | nindent 6 }}
  template:
    metadata:
      {{- include "ostraka.podMetadata" (list $ "gateway" .Values.gateway true) | nindent 6 }}
    spec:
      {{- include "ostraka.podHead" (list $ "gateway" .Values.gateway) | nindent 6 }}
      terminationGracePeriodSeconds: {{ .Values.gateway.terminationGracePeriodSeconds }}
      {{- with .Values.gateway.initContainers }}
      initContainers:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: gateway
          image: {{ include "ostraka.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - gateway
            {{- include "ostraka.frontArgs" . | nindent 12 }}
            - --workers
            - {{ .Values.gateway.workers | quote }}
            # Give load balancers time to remove the pod, and clients time to reconnect elsewhere.
            - --leave-wait
            - {{ .Values.gateway.preStopSleepSeconds | quote }}
            {{- range .Values.gateway.extraArgs }}
            - {{ . | quote }}
            {{- end }}
          env:
            {{- include "ostraka.addressEnv" . | nindent 12 }}
            - name: POD_MACHINE
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            {{- include "ostraka.rootEnv" . | nindent 12 }}
            {{- include "ostraka.clusterEnv" . | nindent 12 }}
            {{- if $database.existingSecret }}
            {{- include "ostraka.databaseEnv" . | nindent 12 }}
            {{- end }}
            {{- with .Values.gateway.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            {{- include "ostraka.frontPorts" . | nindent 12 }}
          {{- include "ostraka.probes" . | nindent 10 }}
          resources:
            {{- toYaml .Values.gateway.resources | nindent 12 }}
          securityContext:
            {{- include "ostraka.containerSecurity" . | nindent 12 }}
          volumeMounts:
            {{- include "ostraka.clusterMounts" . | nindent 12 }}
            {{- if and $database.existingSecret $database.caSecret }}
            - {name: database-ca, mountPath: /etc/ostraka/database-ca, readOnly: true}
            {{- end }}
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /etc/ostraka/tls, readOnly: true}
            {{- end }}
            {{- with .Values.gateway.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        {{- with .Values.gateway.sidecars }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        {{- include "ostraka.clusterVolumes" . | nindent 8 }}
        {{- if and $database.existingSecret $database.caSecret }}
        {{- include "ostraka.databaseCaVolume" . | nindent 8 }}
        {{- end }}
        {{- if .Values.tls.enabled }}
        - name: tls
          secret:
            secretName: {{ include "ostraka.tlsSecret" . }}
            defaultMode: 288
        {{- end }}
        {{- with .Values.gateway.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
{{- if .Values.gateway.autoscaling.enabled }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  {{- include "ostraka.metadata" (list $ "gateway" "-gateway") | nindent 2 }}
spec:
  scaleTargetRef:
    apiVersion: apps/v1
    kind: Deployment
    name: {{ include "ostraka.fullname" . }}-gateway
  minReplicas: {{ .Values.gateway.autoscaling.minReplicas }}
  maxReplicas: {{ .Values.gateway.autoscaling.maxReplicas }}
  metrics:
    - type: Resource
      resource:
        name: cpu
        target:
          type: Utilization
          averageUtilization: {{ .Values.gateway.autoscaling.targetCPUUtilizationPercentage }}
  # Scale up immediately but down slowly, because stopping a gateway aborts long transfers.
  behavior:
    scaleDown:
      stabilizationWindowSeconds: 600
      policies:
        - {type: Pods, value: 1, periodSeconds: 120}
{{- end }}
{{- end }}

{{/* With autoscaling, keep the current number of replicas. If the field were omitted, Kubernetes would
     scale down to one until the autoscaler acts. */}}
{{- define "ostraka.gatewayReplicas" -}}
{{- $scaling := .Values.gateway.autoscaling -}}
{{- if not $scaling.enabled -}}
{{ .Values.gateway.replicas }}
{{- else -}}
{{- with lookup "apps/v1" "Deployment" .Release.Namespace (printf "%s-gateway" (include "ostraka.fullname" .)) -}}
{{ max (int .spec.replicas) (int $scaling.minReplicas) }}
{{- end -}}
{{- end -}}
{{- end -}}
