{{- if .Values.ingress.enabled }}
{{- include "ostraka.ingress" (list $ "" "s3" .Values.ingress) }}
{{- end }}
{{- if and .Values.websites.enabled .Values.websites.ingress.enabled }}
{{- include "ostraka.ingress" (list $ "-websites" "websites" .Values.websites.ingress) }}
{{- end }}
{{- if and .Values.console.enabled .Values.console.ingress.enabled }}
{{- include "ostraka.ingress" (list $ "-console" "console" .Values.console.ingress) }}
{{- end }}
{{- if .Values.httpRoute.enabled }}
{{- include "ostraka.httpRoute" (list $ "" .Values.service.port .Values.httpRoute) }}
{{- end }}
{{- if and .Values.websites.enabled .Values.websites.httpRoute.enabled }}
{{- include "ostraka.httpRoute" (list $ "-websites" .Values.websites.service.port .Values.websites.httpRoute) }}
{{- end }}
{{- if and .Values.console.enabled .Values.console.httpRoute.enabled }}
{{- include "ostraka.httpRoute" (list $ "-console" .Values.console.service.port .Values.console.httpRoute) }}
{{- end }}

{{/* Call with (list $ "suffix" "port" $values). ingress-nginx needs an annotation if the port uses TLS. */}}
{{- define "ostraka.ingress" }}
{{- $root := index . 0 }}
{{- $suffix := index . 1 }}
{{- $port := index . 2 }}
{{- $values := index . 3 }}
{{- $annotations := $values.annotations }}
{{- if $root.Values.tls.enabled }}
{{- $annotations = merge (dict) $annotations (dict "nginx.ingress.kubernetes.io/backend-protocol" "HTTPS") }}
{{- end }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  {{- include "ostraka.metadata" (list $root (include "ostraka.front" $root) $suffix $annotations) | nindent 2 }}
spec:
  {{- with $root.Values.ingress.className }}
  ingressClassName: {{ . }}
  {{- end }}
  {{- with $values.tls }}
  tls:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  rules:
    {{- range $values.hosts }}
    - host: {{ . | quote }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service:
                name: {{ include "ostraka.fullname" $root }}{{ $suffix }}
                port: {name: {{ $port }}}
    {{- end }}
{{- end }}

{{/* Call with (list $ "suffix" port $values). */}}
{{- define "ostraka.httpRoute" }}
{{- $root := index . 0 }}
{{- $suffix := index . 1 }}
{{- $values := index . 3 }}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  {{- include "ostraka.metadata" (list $root (include "ostraka.front" $root) $suffix $values.annotations) | nindent 2 }}
spec:
  parentRefs:
    {{- toYaml $root.Values.httpRoute.parentRefs | nindent 4 }}
  {{- with $values.hostnames }}
  hostnames:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  rules:
    - backendRefs:
        - name: {{ include "ostraka.fullname" $root }}{{ $suffix }}
          port: {{ index . 2 }}
{{- end }}
