{{- if eq .Values.mode "cluster" }}
{{- $pod := include "ostraka.initPod" . }}
# Creates the first cluster map once all drives are registered, and exits if a map exists. It is not a
# hook, because with `helm install --wait` a hook would wait for gateways that wait for the map. Its name
# includes a hash of the pod spec: jobs are immutable, and `helm template` and Argo CD always use revision 1.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "ostraka.metadata" (list $ "init" (printf "-init-%d-%s" .Release.Revision (sha256sum $pod | trunc 8))) | nindent 2 }}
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
  {{- include "ostraka.podHead" (list $ "jobs" dict) | nindent 2 }}
  restartPolicy: Never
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
