{{/* Common fields of a job's pod spec. Call with (list $ "component of the service account"). */}}
{{- define "ostraka.jobHead" -}}
{{- $root := index . 0 -}}
{{- $storage := get $root.Values (include "ostraka.storage" $root) -}}
{{- $values := deepCopy ($root.Values.jobs | default dict) -}}
{{- $_ := set $values "tolerations" ($values.tolerations | default $storage.tolerations) -}}
{{ include "ostraka.podHead" (list $root (index . 1) $values) }}
restartPolicy: Never
{{- end -}}

{{/* Suffix of the name of a job that runs once per revision. Call with (list $ "name" $pod). It includes a hash
     of the pod, because jobs are immutable, and `helm template` and Argo CD always use revision 1. */}}
{{- define "ostraka.jobSuffix" -}}
{{- printf "-%s-%d-%s" (index . 1) (index . 0).Release.Revision (index . 2 | sha256sum | trunc 8) -}}
{{- end -}}

{{/* Non-empty if Helm installs the manifests itself. `helm template` finds nothing, not even an empty list. */}}
{{- define "ostraka.seesCluster" -}}
{{- if lookup "apps/v1" "StatefulSet" .Release.Namespace "" }}true{{ end -}}
{{- end -}}

{{/* Makes Argo CD finish with a resource before it applies or prunes the others. Call with (list $ wavesEarlier). */}}
{{- define "ostraka.earlyWave" -}}
{{- $wave := "argocd.argoproj.io/sync-wave" -}}
{{ $wave }}: {{ sub (get ((index . 0).Values.commonAnnotations | default dict) $wave | int) (index . 1) | quote }}
{{- end -}}

{{/* Settings with which jobs reach the store: its endpoints and, with TLS, the CA certificate. */}}

{{- define "ostraka.jobEnv" -}}
{{ include "ostraka.rotatedEnv" . }}
- name: S3_ENDPOINT
  value: {{ printf "%s://%s:%v" (include "ostraka.endpointScheme" .) (include "ostraka.serviceHost" .) .Values.service.port }}
- name: ADMIN_ENDPOINT
  value: {{ printf "%s://%s-admin.%s.svc:9001" (include "ostraka.endpointScheme" .) (include "ostraka.fullname" .) .Release.Namespace }}
- name: REGION
  value: {{ .Values.region | quote }}
{{- if .Values.tls.enabled }}
- name: CA_FILE
  value: /etc/ostraka/tls/ca.crt
{{- end }}
{{- end -}}

{{/* Annotations of a hook. Call with its events. `helm uninstall` does not delete hooks, so each hook is
     deleted when it ends. Helm 3.18 and later first print the log of a hook that has failed. */}}
{{- define "ostraka.hook" -}}
helm.sh/hook: {{ . }}
helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
helm.sh/hook-output-log-policy: hook-failed
{{- end -}}

{{/* Suffix of the name of a provisioned user's secret. A dot separates the account from the user. */}}
{{- define "ostraka.userSuffix" -}}
{{- printf "-user-%s%s" (.account | empty | ternary "" (printf "%s." .account)) .name -}}
{{- end -}}

{{- define "ostraka.jobMounts" -}}
{{ include "ostraka.rotatedMount" . }}
{{- if .Values.tls.enabled }}
- {name: tls, mountPath: /etc/ostraka/tls, readOnly: true}
{{- end }}
{{- end -}}

{{/* Mounts only ca.crt, never the private key. It is optional because a secret from a public CA has none. */}}
{{- define "ostraka.jobVolumes" -}}
{{ include "ostraka.rotatedVolume" (list $ "root") }}
{{- if .Values.tls.enabled }}
- name: tls
  secret:
    secretName: {{ include "ostraka.tlsSecret" . }}
    defaultMode: 288
    optional: true
    items:
      - {key: ca.crt, path: ca.crt}
{{- end }}
{{- end -}}
