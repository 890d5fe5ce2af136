{{- if .Values.provisioning.enabled }}
{{- $pod := include "ostraka.provisionPod" . }}
{{- /* `kubectl apply` treats a hook as an ordinary, immutable job, so there the name changes with the job's work.
       Scripts rely on the plain name wherever 0.3.0 worked: with Helm, and in syncs with their own secrets. */}}
{{- $suffix := "-provision" }}
{{- if not (or (include "ostraka.seesCluster" .) .Values.rootCredentials.existingSecret) }}
{{- $suffix = printf "%s-%s" $suffix (print $pod (include "ostraka.wanted" .) | sha256sum | trunc 8) }}
{{- end }}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "ostraka.metadata" (list $ "jobs" $suffix (include "ostraka.hook" "post-install,post-upgrade" | fromYaml)) | nindent 2 }}
spec:
  backoffLimit: 5
  # Deletes the job if Helm was interrupted before it could do so.
  ttlSecondsAfterFinished: 600
  activeDeadlineSeconds: {{ add .Values.provisioning.waitSeconds 300 }}
  template:
    {{- $pod | nindent 4 }}
{{- end }}

{{- define "ostraka.wanted" -}}
{{- pick .Values.provisioning "accounts" "groups" "users" "buckets" "ldapAttachments" | toPrettyJson -}}
{{- end -}}

{{- define "ostraka.provisionPod" -}}
{{- $name := include "ostraka.fullname" . -}}
metadata:
  labels:
    {{- include "ostraka.labels" (list $ "jobs") | nindent 4 }}
spec:
  {{- include "ostraka.jobHead" (list $ "jobs") | nindent 2 }}
  containers:
    - name: provision
      image: {{ include "ostraka.image" . }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      command: [python, /scripts/provision.py, /scripts/wanted.json]
      env:
        {{- include "ostraka.rootEnv" . | nindent 8 }}
        {{- include "ostraka.jobEnv" . | nindent 8 }}
        - name: WAIT_SECONDS
          value: {{ .Values.provisioning.waitSeconds | quote }}
        - name: ACCOUNTS_FOLDER
          value: /accounts
        - name: USERS_FOLDER
          value: /users
        {{- if .Values.provisioning.ldapSecret }}
        - name: LDAP_FOLDER
          value: /ldap
        {{- end }}
      resources:
        requests: {cpu: 50m, memory: 64Mi}
        limits: {memory: 256Mi}
      securityContext:
        {{- include "ostraka.containerSecurity" . | nindent 8 }}
      volumeMounts:
        - {name: scripts, mountPath: /scripts, readOnly: true}
        - {name: tmp, mountPath: /tmp}
        {{- if .Values.provisioning.accounts }}
        - {name: accounts, mountPath: /accounts, readOnly: true}
        {{- end }}
        {{- if .Values.provisioning.users }}
        - {name: users, mountPath: /users, readOnly: true}
        {{- end }}
        {{- if .Values.provisioning.ldapSecret }}
        - {name: ldap, mountPath: /ldap, readOnly: true}
        {{- end }}
        {{- include "ostraka.jobMounts" . | nindent 8 }}
  volumes:
    - name: scripts
      configMap:
        name: {{ $name }}-scripts
    - name: tmp
      emptyDir: {}
    {{- if .Values.provisioning.accounts }}
    - name: accounts
      projected:
        defaultMode: 288
        sources:
          {{- range .Values.provisioning.accounts }}
          - secret:
              name: {{ .existingSecret | default (printf "%s-account-%s" $name .name) }}
              items:
                - {key: access-key, path: {{ .name }}/access-key}
                - {key: secret-key, path: {{ .name }}/secret-key}
          {{- end }}
    {{- end }}
    {{- if .Values.provisioning.users }}
    - name: users
      projected:
        defaultMode: 288
        sources:
          {{- range .Values.provisioning.users }}
          {{- $folder := printf "%s/%s" (.account | default "root") .name }}
          - secret:
              name: {{ .existingSecret | default (printf "%s%s" $name (include "ostraka.userSuffix" .)) }}
              items:
                - {key: access-key, path: {{ $folder }}/access-key}
                - {key: secret-key, path: {{ $folder }}/secret-key}
          {{- end }}
    {{- end }}
    {{- with .Values.provisioning.ldapSecret }}
    - name: ldap
      secret:
        secretName: {{ . | quote }}
        defaultMode: 288
    {{- end }}
    {{- include "ostraka.jobVolumes" . | nindent 4 }}
{{- end -}}
