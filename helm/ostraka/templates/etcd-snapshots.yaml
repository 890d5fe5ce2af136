{{- if and (eq .Values.mode "cluster") .Values.etcd.snapshots.enabled }}
{{- $name := printf "%s-etcd-snapshots" (include "ostraka.fullname" .) }}
{{- $endpoints := .Values.etcd.externalEndpoints | default list }}
{{- if .Values.etcd.bundled }}
{{- $etcd := printf "%s-etcd" (include "ostraka.fullname" .) }}
{{- range $number := until (int .Values.etcd.replicas) }}
{{- $endpoints = append $endpoints (printf "%s://%s-%d.%s.%s.svc:2379" (ternary "https" "http" $.Values.etcd.tls.enabled) $etcd $number $etcd $.Release.Namespace) }}
{{- end }}
{{- end }}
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
  {{- include "ostraka.metadata" (list $ "etcd-snapshots" (include "ostraka.snapshotsSuffix" .)) | nindent 2 }}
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
          containers:
            - name: save
              image: {{ include "ostraka.image" . }}
              imagePullPolicy: {{ .Values.image.pullPolicy }}
              command: [python, /scripts/snapshots.py]
              args: {{ concat (list "/snapshots" (toString .Values.etcd.snapshots.keep)) $endpoints | toJson }}
              {{- if (include "ostraka.etcdClientSecret" .) }}
              env:
                - {name: TLS_FOLDER, value: /etc/ostraka/etcd}
              {{- end }}
              resources:
                requests: {cpu: 50m, memory: 64Mi}
                limits: {memory: 512Mi}
              securityContext:
                {{- include "ostraka.containerSecurity" . | nindent 16 }}
              volumeMounts:
                - {name: snapshots, mountPath: /snapshots}
                - {name: scripts, mountPath: /scripts, readOnly: true}
                {{- if (include "ostraka.etcdClientSecret" .) }}
                - {name: etcd-tls, mountPath: /etc/ostraka/etcd, readOnly: true}
                {{- end }}
          volumes:
            - name: snapshots
              persistentVolumeClaim:
                claimName: {{ $name }}
            - name: scripts
              configMap:
                name: {{ include "ostraka.fullname" . }}-scripts
            {{- if (include "ostraka.etcdClientSecret" .) }}
            {{- include "ostraka.etcdClientVolume" . | nindent 12 }}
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

{{/* A CronJob's name is limited to 52 characters. */}}
{{- define "ostraka.snapshotsSuffix" -}}
{{- "-etcd-snapshots" | trunc (int (sub 52 (len (include "ostraka.fullname" .)))) | trimSuffix "-" -}}
{{- end -}}
