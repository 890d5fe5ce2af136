{{- if and .Values.console.enabled (eq .Values.mode "cluster") }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "ostraka.metadata" (list $ "console" "-console") | nindent 2 }}
spec:
  replicas: {{ .Values.console.replicas }}
  selector:
    matchLabels:
      {{- include "ostraka.selector" (list $ "console") | nindent 6 }}
  template:
    metadata:
      {{- include "ostraka.podMetadata" (list $ "console" .Values.console false) | nindent 6 }}
    spec:
      {{- include "ostraka.podHead" (list $ "console" .Values.console) | nindent 6 }}
      containers:
        - name: console
          image: {{ include "ostraka.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - console
            - --bind
            - 0.0.0.0
            - --port
            - "9002"
            - --endpoint
            - {{ printf "%s://%s:%v" (include "ostraka.endpointScheme" .) (include "ostraka.serviceHost" .) .Values.service.port }}
            - --admin-url
            - {{ printf "%s://%s-admin.%s.svc:9001" (include "ostraka.endpointScheme" .) (include "ostraka.fullname" .) .Release.Namespace }}
            {{- with (include "ostraka.publicEndpoint" .) }}
            - --public-endpoint
            - {{ . | quote }}
            {{- end }}
            - --region
            - {{ .Values.region | quote }}
            - --session-key-file
            - /etc/ostraka/console/session.key
            {{- if .Values.tls.enabled }}
            - --tls-cert
            - /etc/ostraka/tls/tls.crt
            - --tls-key
            - /etc/ostraka/tls/tls.key
            {{- end }}
            {{- if .Values.console.signInSecret }}
            - --sign-in
            - /etc/ostraka/sign-in/sign-in.json
            {{- end }}
            {{- range .Values.console.extraArgs }}
            - {{ . | quote }}
            {{- end }}
          env:
            {{- include "ostraka.addressEnv" . | nindent 12 }}
            {{- if .Values.tls.enabled }}
            # Trusted in addition to the public CAs. The secret does not have to contain ca.crt.
            - {name: SSL_CERT_FILE, value: /etc/ostraka/tls/ca.crt}
            {{- end }}
          ports:
            - {name: console, containerPort: 9002}
          # The console is stateless, so it is ready as soon as it responds.
          {{- range $probe, $failures := dict "startupProbe" 60 "livenessProbe" 6 "readinessProbe" 2 }}
          {{ $probe }}:
            httpGet: {path: /health/live, port: console, scheme: {{ include "ostraka.endpointScheme" $ | upper }}}
            periodSeconds: {{ ternary 2 10 (eq $probe "startupProbe") }}
            timeoutSeconds: 5
            failureThreshold: {{ $failures }}
          {{- end }}
          resources:
            {{- toYaml .Values.console.resources | nindent 12 }}
          securityContext:
            {{- include "ostraka.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - {name: session-key, mountPath: /etc/ostraka/console, readOnly: true}
            {{- if .Values.console.signInSecret }}
            - {name: sign-in, mountPath: /etc/ostraka/sign-in, readOnly: true}
            {{- end }}
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /etc/ostraka/tls, readOnly: true}
            {{- end }}
      volumes:
        - name: session-key
          secret:
            secretName: {{ include "ostraka.consoleSecret" . }}
            defaultMode: 288
        {{- with .Values.console.signInSecret }}
        - name: sign-in
          secret:
            secretName: {{ . }}
            defaultMode: 288
        {{- end }}
        {{- if .Values.tls.enabled }}
        - name: tls
          secret:
            secretName: {{ include "ostraka.tlsSecret" . }}
            defaultMode: 288
        {{- end }}
{{- end }}
