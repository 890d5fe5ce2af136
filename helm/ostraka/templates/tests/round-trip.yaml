{{- if .Values.tests.enabled }}
{{- $spec := include "ostraka.testPod" . }}
{{- /* `kubectl apply` cannot change a pod, so there the name changes with its spec. */}}
{{- $suffix := include "ostraka.seesCluster" . | empty | ternary (printf "-test-%s" (sha256sum $spec | trunc 8)) "-test" }}
apiVersion: v1
kind: Pod
metadata:
  {{- include "ostraka.metadata" (list $ "jobs" $suffix (include "ostraka.hook" "test" | fromYaml)) | nindent 2 }}
{{ $spec }}
{{- end }}

{{- define "ostraka.testPod" -}}
spec:
  {{- include "ostraka.jobHead" (list $ "jobs") | nindent 2 }}
  containers:
    - name: round-trip
      image: {{ include "ostraka.image" . }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      command: [python, /scripts/round_trip.py]
      env:
        {{- include "ostraka.rootEnv" . | nindent 8 }}
        {{- include "ostraka.jobEnv" . | nindent 8 }}
      resources:
        requests: {cpu: 50m, memory: 64Mi}
        limits: {memory: 256Mi}
      securityContext:
        {{- include "ostraka.containerSecurity" . | nindent 8 }}
      volumeMounts:
        - {name: scripts, mountPath: /scripts, readOnly: true}
        - {name: tmp, mountPath: /tmp}
        {{- include "ostraka.jobMounts" . | nindent 8 }}
  volumes:
    - name: scripts
      configMap:
        name: {{ include "ostraka.fullname" . }}-scripts
    - name: tmp
      emptyDir: {}
    {{- include "ostraka.jobVolumes" . | nindent 4 }}
{{- end -}}
