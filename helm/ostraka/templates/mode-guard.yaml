# Records which StatefulSet holds the data, for tools that render the chart without seeing the cluster.
# If `mode` or the name changes, applying this fails, and the pods of the new StatefulSet cannot start.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- $metadata := include "ostraka.metadata" (list $ "mode" "" (include "ostraka.earlyWave" (list $ 2) | fromYaml)) | fromYaml }}
  {{- set $metadata "name" (include "ostraka.modeGuard" .) | toYaml | nindent 2 }}
immutable: true
data:
  {{ include "ostraka.storageSet" . }}: {{ .Values.mode }}

{{/* The name depends on no value. */}}
{{- define "ostraka.modeGuard" -}}
{{- printf "%s-%s-mode" .Release.Name .Chart.Name | lower -}}
{{- end -}}

{{- define "ostraka.modeGuardEnv" -}}
- name: RECORDED_MODE
  valueFrom:
    configMapKeyRef:
      name: {{ include "ostraka.modeGuard" . }}
      key: {{ include "ostraka.storageSet" . }}
{{- end -}}
