{{- if eq .Values.mode "single" }}
{{- $drives := int .Values.store.drives.count }}
{{- $savesKey := include "ostraka.savesKey" . }}
# The whole store in one pod. There is always one replica, because a second would be a separate store.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "ostraka.metadata" (list $ "store" "-store") | nindent 2 }}
spec:
  replicas: 1
  serviceName: {{ include "ostraka.fullname" . }}-store
  selector:
    matchLabels:
      {{- include "ostraka.selector" (list $ "store") | nindent 6 }}
  template:
    metadata:
      {{- include "ostraka.podMetadata" (list $ "store" .Values.store true) | nindent 6 }}
    spec:
      {{- include "ostraka.podHead" (list $ "store" .Values.store) | nindent 6 }}
      terminationGracePeriodSeconds: {{ .Values.store.terminationGracePeriodSeconds }}
      {{- if or $savesKey .Values.store.initContainers }}
      initContainers:
        {{- with .Values.store.initContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- if $savesKey }}
        {{- include "ostraka.keyContainer" (list $ $drives) | nindent 8 }}
        {{- end }}
      {{- end }}
      containers:
        - name: store
          image: {{ include "ostraka.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - serve
            - /var/lib/ostraka
            {{- include "ostraka.frontArgs" . | nindent 12 }}
            - --scheme
            - {{ printf "%d+%d" (int .Values.scheme.data) (int .Values.scheme.parity) | quote }}
            {{- with .Values.store.workers }}
            - --workers
            - {{ . | quote }}
            {{- end }}
            {{- range $number := until $drives }}
            - --drive
            - /drives/{{ add $number 1 }}
            {{- end }}
            {{- if .Values.console.enabled }}
            - --console-port
            - "9002"
            {{- with (include "ostraka.publicEndpoint" .) }}
            - --public-endpoint
            - {{ . | quote }}
            {{- end }}
            {{- if .Values.console.signInSecret }}
            - --sign-in
            - /etc/ostraka/sign-in/sign-in.json
            {{- end }}
            {{- end }}
            {{- range .Values.store.extraArgs }}
            - {{ . | quote }}
            {{- end }}
          env:
            {{- include "ostraka.addressEnv" . | nindent 12 }}
            {{- include "ostraka.rootEnv" . | nindent 12 }}
            {{- include "ostraka.rotatedEnv" . | nindent 12 }}
            {{- include "ostraka.modeGuardEnv" . | nindent 12 }}
            - {name: OSTRAKA_CLUSTER_KEY_FILE, value: /etc/ostraka/key/cluster.key}
            {{- with .Values.store.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            {{- include "ostraka.frontPorts" . | nindent 12 }}
            {{- if .Values.console.enabled }}
            - {name: console, containerPort: 9002}
            {{- end }}
          {{- include "ostraka.probes" . | nindent 10 }}
          lifecycle:
            preStop:
              exec:
                command: [sleep, "5"]
          resources:
            {{- toYaml .Values.store.resources | nindent 12 }}
          securityContext:
            {{- include "ostraka.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - {name: metadata, mountPath: /var/lib/ostraka}
            {{- range $number := until $drives }}
            - {name: drive{{ add $number 1 }}, mountPath: /drives/{{ add $number 1 }}}
            {{- end }}
            - {name: cluster-key, mountPath: /etc/ostraka/key, readOnly: true}
            {{- include "ostraka.rotatedMount" . | nindent 12 }}
            - {name: tmp, mountPath: /tmp}
            {{- if and .Values.console.enabled .Values.console.signInSecret }}
            - {name: sign-in, mountPath: /etc/ostraka/sign-in, readOnly: true}
            {{- end }}
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /etc/ostraka/tls, readOnly: true}
            {{- end }}
            {{- with .Values.store.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        {{- with .Values.store.sidecars }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        - name: tmp
          emptyDir: {}
        {{- include "ostraka.keyVolumes" (list $ true) | nindent 8 }}
        {{- include "ostraka.rotatedVolume" (list $ "root" "key") | nindent 8 }}
        {{- if and .Values.console.enabled .Values.console.signInSecret }}
        - name: sign-in
          secret:
            secretName: {{ .Values.console.signInSecret }}
            defaultMode: 288
        {{- end }}
        {{- if .Values.tls.enabled }}
        - name: tls
          secret:
            secretName: {{ include "ostraka.tlsSecret" . }}
            defaultMode: 288
        {{- end }}
        {{- with .Values.store.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: metadata
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.store.metadata.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.store.metadata.size }}
    {{- range $number := until $drives }}
    - metadata:
        name: drive{{ add $number 1 }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $.Values.store.drives.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ $.Values.store.drives.size }}
    {{- end }}
{{- end }}

{{/* Kubernetes does not replace a StatefulSet's pod that never became ready, even after the cause is fixed. */}}
{{- define "ostraka.stuckStore" -}}
{{- if eq .Values.mode "single" -}}
{{- $name := printf "%s-store" (include "ostraka.fullname" .) -}}
{{- $store := lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- if and $store (not (dig "status" "readyReplicas" 0 $store)) -}}
Warning: the store was not ready before this upgrade, and Kubernetes does not replace an unready pod. If the pod cannot start, delete it:

  kubectl -n {{ .Release.Namespace }} delete pod {{ $name }}-0
{{- end -}}
{{- end -}}
{{- end -}}
