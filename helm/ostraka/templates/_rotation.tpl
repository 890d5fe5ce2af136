{{/* Mounts of the Secrets that helm/rotate-secrets.sh creates. No manifest may list these Secrets or depend
     on whether they exist, or a rollback would undo a rotation. */}}

{{- define "ostraka.rotatedEnv" -}}
- {name: POD_ROTATED_SECRETS, value: /etc/ostraka/rotated}
{{- end -}}

{{- define "ostraka.rotatedMount" -}}
- {name: rotated-secrets, mountPath: /etc/ostraka/rotated, readOnly: true}
{{- end -}}

{{/* Call with (list $ "root" "key"), or with only the one that the pod needs. */}}
{{- define "ostraka.rotatedVolume" -}}
- name: rotated-secrets
  projected:
    defaultMode: 288
    sources:
      {{- range rest . }}
      - secret: {name: {{ include "ostraka.fullname" (first $) }}-rotated-{{ . }}, optional: true}
      {{- end }}
{{- end -}}

{{/* The source of a volume with internal TLS files. While the CA is rotated, the second Secret's ca.crt hides
     the first's, into which cert-manager puts only one CA. Call with the first Secret's projection. */}}
{{- define "ostraka.internalTlsSource" -}}
projected:
  defaultMode: 288
  sources:
    - secret: {{ toJson . }}
    - secret: {name: {{ .name }}-both-cas, optional: true}
{{- end -}}

{{- define "ostraka.etcdClientVolume" -}}
- name: etcd-tls
  {{- if .Values.etcd.bundled }}
  {{- include "ostraka.internalTlsSource" (dict "name" (include "ostraka.etcdClientSecret" .)) | nindent 2 }}
  {{- else }}
  secret:
    secretName: {{ include "ostraka.etcdClientSecret" . }}
    defaultMode: 288
  {{- end }}
{{- end -}}
