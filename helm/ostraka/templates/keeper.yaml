{{- if eq .Values.mode "cluster" }}
{{- $database := .Values.postgresql }}
{{- $writerTLS := and $database.existingSecret .Values.node.tls.enabled }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "ostraka.metadata" (list $ "keeper" "-keeper") | nindent 2 }}
spec:
  replicas: {{ .Values.keeper.replicas }}
  selector:
    matchLabels:
      {{- include "ostraka.selector" (list $ "keeper") | nindent 6 }}
  template:
    metadata:
      {{- include "ostraka.podMetadata" (list $ "keeper" .Values.keeper true) | nindent 6 }}
    spec:
      {{- include "ostraka.podHead" (list $ "keeper" .Values.keeper) | nindent 6 }}
      terminationGracePeriodSeconds: {{ .Values.keeper.terminationGracePeriodSeconds }}
      {{- with .Values.keeper.initContainers }}
      initContainers:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: keeper
          image: {{ include "ostraka.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - keeper
            - --bind
            - 0.0.0.0
            - --admin-port
            - "9001"
            - --grace
            - {{ .Values.keeper.graceSeconds | quote }}
            {{- include "ostraka.adminArgs" . | trim | nindent 12 }}
            {{- if $database.existingSecret }}
            - --writer-listen
            - 0.0.0.0:{{ $database.writer.port }}
            # The name is for the certificate. Clients connect to the pod of the active writer.
            - --writer-advertise
            - {{ include "ostraka.writerHost" . }}
            - --writer-advertise-ip
            - $(POD_IP)
            {{- if $writerTLS }}
            - --writer-tls-cert
            - /etc/ostraka/writer-tls/tls.crt
            - --writer-tls-key
            - /etc/ostraka/writer-tls/tls.key
            {{- end }}
            {{- if $database.singleServer }}
            - --metadata-single-server
            {{- end }}
            {{- end }}
            {{- range .Values.keeper.extraArgs }}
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
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            {{- end }}
            {{- with .Values.keeper.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: admin, containerPort: 9001}
            {{- if $database.existingSecret }}
            - {name: writer, containerPort: {{ $database.writer.port }}}
            {{- end }}
          startupProbe:
            httpGet: {path: /health/live, port: admin, scheme: {{ include "ostraka.endpointScheme" . | upper }}}
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: {path: /health/live, port: admin, scheme: {{ include "ostraka.endpointScheme" . | upper }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          resources:
            {{- toYaml .Values.keeper.resources | nindent 12 }}
          securityContext:
            {{- include "ostraka.containerSecurity" . | nindent 12 }}
          volumeMounts:
            {{- include "ostraka.clusterMounts" . | nindent 12 }}
            {{- if and $database.existingSecret $database.caSecret }}
            - {name: database-ca, mountPath: /etc/ostraka/database-ca, readOnly: true}
            {{- end }}
            {{- if $writerTLS }}
            - {name: writer-tls, mountPath: /etc/ostraka/writer-tls, readOnly: true}
            {{- end }}
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /etc/ostraka/tls, readOnly: true}
            {{- end }}
            {{- with .Values.keeper.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        {{- with .Values.keeper.sidecars }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        {{- include "ostraka.clusterVolumes" . | nindent 8 }}
        {{- if and $database.existingSecret $database.caSecret }}
        {{- include "ostraka.databaseCaVolume" . | nindent 8 }}
        {{- end }}
        {{- if $writerTLS }}
        - name: writer-tls
          secret:
            secretName: {{ include "ostraka.writerSecret" . }}
            defaultMode: 288
        {{- end }}
        {{- if .Values.tls.enabled }}
        - name: tls
          secret:
            secretName: {{ include "ostraka.tlsSecret" . }}
            defaultMode: 288
        {{- end }}
        {{- with .Values.keeper.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
{{- end }}
