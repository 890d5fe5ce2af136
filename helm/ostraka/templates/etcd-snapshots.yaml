{{- if and (eq .Values.mode "cluster") .Values.etcd.snapshots.enabled }}
{{- $name := printf "%s-etcd-snapshots" (include "ostraka.fullname" .) }}
{{- $bundled := printf "%s://%s:2379" (ternary "https" "http" .Values.etcd.tls.enabled) (include "ostraka.firstEtcdPod" .) }}
{{- $endpoint := first .Values.etcd.externalEndpoints | default $bundled }}
{{- /* A CronJob's name is limited to 52 characters. */}}
{{- $suffix := "-etcd-snapshots" | trunc (int (sub 52 (len (include "ostraka.fullname" .)))) | trimSuffix "-" }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- include "ostraka.metadata" (list $ "etcd-snapshots" "-etcd-snapshots" (dict "helm.sh/resource-policy" "keep")) | nindent 2 }}
spec:
  accessModes: [ReadWriteOnce]
  {{- with .Values.etcd.snapshots.storageClass }}
  storageClassName: {{ . }}
  {{- end }}
  resources:
    requests:
      storage: {{ .Values.etcd.snapshots.size }}
{{- include "ostraka.snapshotsClaim" . }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "ostraka.metadata" (list $ "etcd-snapshots" $suffix) | nindent 2 }}
spec:
  schedule: {{ .Values.etcd.snapshots.schedule | quote }}
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 600
  successfulJobsHistoryLimit: 1
  failedJobsHistoryLimit: 3
  jobTemplate:
    spec:
      backoffLimit: 2
      activeDeadlineSeconds: 1800
      template:
        metadata:
          labels:
            {{- include "ostraka.labels" (list $ "etcd-snapshots") | nindent 12 }}
        spec:
          {{- include "ostraka.jobHead" (list $ "jobs") | nindent 10 }}
          # etcd's image has no shell, so it only writes the snapshot. The other containers rotate the files.
          initContainers:
            - name: room
              {{- include "ostraka.snapshotsScript" (list $ (list "/snapshots")) | nindent 14 }}
            - name: save
              image: {{ printf "%s:%s" .Values.etcd.image.repository .Values.etcd.image.tag | quote }}
              imagePullPolicy: {{ .Values.etcd.image.pullPolicy }}
              command: [etcdctl]
              args:
                - --endpoints={{ $endpoint }}
                {{- if (include "ostraka.etcdClientSecret" .) }}
                - --cacert=/etc/ostraka/etcd/ca.crt
                - --cert=/etc/ostraka/etcd/tls.crt
                - --key=/etc/ostraka/etcd/tls.key
                {{- end }}
                - snapshot
                - save
                - /snapshots/new.db
              resources:
                requests: {cpu: 50m, memory: 64Mi}
                limits: {memory: 512Mi}
              securityContext:
                {{- include "ostraka.containerSecurity" . | nindent 16 }}
              volumeMounts:
                - {name: snapshots, mountPath: /snapshots}
                {{- if (include "ostraka.etcdClientSecret" .) }}
                - {name: etcd-tls, mountPath: /etc/ostraka/etcd, readOnly: true}
                {{- end }}
          containers:
            - name: file
              {{- include "ostraka.snapshotsScript" (list $ (list "/snapshots" (toString .Values.etcd.snapshots.keep))) | nindent 14 }}
          volumes:
            - name: snapshots
              persistentVolumeClaim:
                claimName: {{ $name }}
            - name: scripts
              configMap:
                name: {{ include "ostraka.fullname" . }}-scripts
            {{- with (include "ostraka.etcdClientSecret" .) }}
            - name: etcd-tls
              secret:
                secretName: {{ . }}
                defaultMode: 288
            {{- end }}
{{- end }}

{{/* A job that mounts the snapshot volume once. Many storage classes create a volume only when a pod uses
     it, so `helm install --wait` would otherwise wait up to an hour for the first snapshot. */}}
{{- define "ostraka.snapshotsClaim" }}
{{- $name := printf "%s-etcd-snapshots" (include "ostraka.fullname" .) }}
{{- $claim := lookup "v1" "PersistentVolumeClaim" .Release.Namespace $name | default dict }}
{{- if ne (dig "status" "phase" "" $claim) "Bound" }}
{{- $pod := include "ostraka.snapshotsClaimPod" (list $ $name) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "ostraka.metadata" (list $ "etcd-snapshots" (printf "-snapshots-%s" (sha256sum $pod | trunc 8))) | nindent 2 }}
spec:
  template:
    {{- $pod | nindent 4 }}
{{- end }}
{{- end }}

{{/* Call with (list $ "claim"). */}}
{{- define "ostraka.snapshotsClaimPod" -}}
{{- $root := index . 0 -}}
metadata:
  labels:
    {{- include "ostraka.labels" (list $root "etcd-snapshots") | nindent 4 }}
spec:
  {{- include "ostraka.jobHead" (list $root "jobs") | nindent 2 }}
  containers:
    - name: claim
      image: {{ include "ostraka.image" $root }}
      imagePullPolicy: {{ $root.Values.image.pullPolicy }}
      command: [test, -d, /snapshots]
      resources:
        requests: {cpu: 10m, memory: 32Mi}
        limits: {memory: 128Mi}
      securityContext:
        {{- include "ostraka.containerSecurity" $root | nindent 8 }}
      volumeMounts:
        - {name: snapshots, mountPath: /snapshots}
  volumes:
    - name: snapshots
      persistentVolumeClaim:
        claimName: {{ index . 1 }}
{{- end -}}

{{/* Remaining fields of a container that runs snapshots.py. Call with (list $ arguments). */}}
{{- define "ostraka.snapshotsScript" -}}
{{- $root := index . 0 -}}
image: {{ include "ostraka.image" $root }}
imagePullPolicy: {{ $root.Values.image.pullPolicy }}
command: [python, /scripts/snapshots.py]
args: {{ index . 1 | toJson }}
resources:
  requests: {cpu: 10m, memory: 32Mi}
  limits: {memory: 128Mi}
securityContext:
  {{- include "ostraka.containerSecurity" $root | nindent 2 }}
volumeMounts:
  - {name: snapshots, mountPath: /snapshots}
  - {name: scripts, mountPath: /scripts, readOnly: true}
{{- end -}}
