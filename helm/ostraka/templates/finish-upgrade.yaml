{{- if include "ostraka.finishesUpgrade" . }}
{{- $pod := include "ostraka.finishPod" . }}
# The command waits until every process runs the new version. It is not a hook, because a long rollout
# would then exceed Helm's timeout, and could be rolled back while this job is still waiting.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "ostraka.metadata" (list $ "finish" (include "ostraka.jobSuffix" (list $ "finish" $pod))) | nindent 2 }}
spec:
  backoffLimit: 10
  template:
    {{- $pod | nindent 4 }}
{{- end }}

{{/* With `--reuse-values`, the values of an earlier chart lack `upgrade`. */}}
{{- define "ostraka.finishesUpgrade" -}}
{{- if (.Values.upgrade | default dict).finish }}true{{ end -}}
{{- end -}}

{{- define "ostraka.finishPod" -}}
{{- $isSingle := eq .Values.mode "single" -}}
metadata:
  labels:
    {{- include "ostraka.labels" (list $ "finish") | nindent 4 }}
spec:
  {{- include "ostraka.jobHead" (list $ "jobs") | nindent 2 }}
  containers:
    - name: finish
      image: {{ include "ostraka.image" . }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      args:
        - admin
        - upgrade
        - finish
        - --wait
        - "3600"
        {{- if $isSingle }}
        - --url
        - {{ printf "%s://%s-admin.%s.svc:9001" (include "ostraka.endpointScheme" .) (include "ostraka.fullname" .) .Release.Namespace }}
        {{- end }}
      env:
        {{- include (ternary "ostraka.rootEnv" "ostraka.clusterEnv" $isSingle) . | nindent 8 }}
        {{- if $isSingle }}
        {{- include "ostraka.rotatedEnv" . | nindent 8 }}
        {{- end }}
        {{- if and $isSingle .Values.tls.enabled }}
        # The public CAs are used if the secret does not contain ca.crt.
        - {name: SSL_CERT_FILE, value: /etc/ostraka/tls/ca.crt}
        {{- end }}
      resources:
        requests: {cpu: 50m, memory: 128Mi}
        limits: {memory: 512Mi}
      securityContext:
        {{- include "ostraka.containerSecurity" . | nindent 8 }}
      volumeMounts:
        {{- include (ternary "ostraka.jobMounts" "ostraka.clusterMounts" $isSingle) . | nindent 8 }}
  volumes:
    {{- include (ternary "ostraka.jobVolumes" "ostraka.clusterVolumes" $isSingle) $ | trim | nindent 4 }}
{{- end -}}
