{{- if eq .Values.mode "cluster" }}
{{- $pod := include "ostraka.initPod" . }}
# Creates the first cluster map once all drives are registered, and exits if a map exists. It is not a
# hook, because with `helm install --wait` a hook would wait for gateways that wait for the map.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "ostraka.metadata" (list $ "init" (include "ostraka.jobSuffix" (list $ "init" $pod))) | nindent 2 }}
spec:
  backoffLimit: 10
  template:
    {{- $pod | nindent 4 }}
{{- end }}

{{- define "ostraka.initPod" -}}
metadata:
  labels:
    {{- include "ostraka.labels" (list $ "init") | nindent 4 }}
spec:
  {{- include "ostraka.jobHead" (list $ "jobs") | nindent 2 }}
  containers:
    - name: init
      image: {{ include "ostraka.image" . }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      command:
        - /bin/sh
        - -ec
        - 'ostraka admin map show --json >/dev/null || exec ostraka "$@"'
        - ostraka
      args:
        - admin
        - init
        - --scheme
        - {{ printf "%d+%d" (int .Values.scheme.data) (int .Values.scheme.parity) | quote }}
        - --drives
        - {{ mul .Values.node.replicas .Values.node.drives.count | quote }}
        - --wait
        - "600"
      env:
        {{- include "ostraka.rootEnv" . | nindent 8 }}
        {{- include "ostraka.clusterEnv" . | nindent 8 }}
      resources:
        requests: {cpu: 50m, memory: 128Mi}
        limits: {memory: 512Mi}
      securityContext:
        {{- include "ostraka.containerSecurity" . | nindent 8 }}
      volumeMounts:
        {{- include "ostraka.clusterMounts" . | nindent 8 }}
  volumes:
    {{- include "ostraka.clusterVolumes" . | nindent 4 }}
{{- end -}}
