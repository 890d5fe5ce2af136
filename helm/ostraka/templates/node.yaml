{{- if eq .Values.mode "cluster" }}
{{- $drives := int .Values.node.drives.count }}
{{- $name := include "ostraka.fullname" . }}
{{- $ask := eq .Values.node.zone.from "nodeLabel" }}
{{- $savesKey := include "ostraka.savesKey" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "ostraka.metadata" (list $ "node" "-node") | nindent 2 }}
spec:
  replicas: {{ .Values.node.replicas }}
  serviceName: {{ $name }}-node
  # Start all pods together, which a stopped cluster needs to regain its quorum. Updates still go one by one.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels:
      {{- include "ostraka.selector" (list $ "node") | nindent 6 }}
  template:
    metadata:
      {{- include "ostraka.podMetadata" (list $ "node" .Values.node true) | nindent 6 }}
    spec:
      {{- include "ostraka.podHead" (list $ "node" .Values.node) | nindent 6 }}
      terminationGracePeriodSeconds: {{ .Values.node.terminationGracePeriodSeconds }}
      {{- if or $ask $savesKey .Values.node.initContainers }}
      initContainers:
        {{- if $ask }}
        - name: zone
          image: {{ include "ostraka.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [python, /scripts/zone.py]
          args:
            - {{ .Values.node.zone.label | quote }}
            - /run/zone/zone
          env:
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
          resources:
            requests: {cpu: 10m, memory: 32Mi}
            limits: {memory: 128Mi}
          securityContext:
            {{- include "ostraka.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - {name: scripts, mountPath: /scripts, readOnly: true}
            - {name: zone, mountPath: /run/zone}
            - {name: api-token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
        {{- end }}
        {{- if $savesKey }}
        {{- include "ostraka.keyContainer" (list $ $drives) | nindent 8 }}
        {{- end }}
        {{- with .Values.node.initContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- end }}
      containers:
        - name: node
          image: {{ include "ostraka.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          {{- if $ask }}
          command: [/bin/sh, -ec, 'exec ostraka "$@" --zone "$(cat /run/zone/zone)"', ostraka]
          {{- end }}
          args:
            - node
            {{- range $number := until $drives }}
            - --drive
            - /drives/{{ add $number 1 }}
            {{- end }}
            - --listen
            - 0.0.0.0:{{ .Values.node.port }}
            - --advertise
            - $(POD_NAME).{{ $name }}-node.{{ .Release.Namespace }}.svc
            # After a restart, DNS caches return the previous pod's address for a while.
            - --advertise-ip
            - $(POD_IP)
            # Kubernetes may stop a pod while another is restarting. The last 30 s are for closing.
            - --stop-wait
            - {{ max 0 (sub .Values.node.terminationGracePeriodSeconds (add .Values.node.preStopSleepSeconds 30)) | quote }}
            # Use the pod's name because it stays the same when the pod moves.
            - --host-label
            - $(POD_NAME)
            # Gateways may run on the same machine, but cannot see the drives' mounts.
            - --wire-only
            - --bind
            - 0.0.0.0
            - --admin-port
            - "9001"
            {{- if .Values.node.tls.enabled }}
            - --tls-cert
            - /etc/ostraka/node-tls/tls.crt
            - --tls-key
            - /etc/ostraka/node-tls/tls.key
            {{- end }}
            {{- if eq .Values.node.zone.from "podLabel" }}
            - --zone
            - $(ZONE)
            {{- else if eq .Values.node.zone.from "fixed" }}
            - --zone
            - {{ .Values.node.zone.value | quote }}
            {{- end }}
            {{- range .Values.node.extraArgs }}
            - {{ . | quote }}
            {{- end }}
          env:
            {{- include "ostraka.addressEnv" . | nindent 12 }}
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_MACHINE
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            {{- include "ostraka.modeGuardEnv" . | nindent 12 }}
            {{- include "ostraka.clusterEnv" . | nindent 12 }}
            {{- if eq .Values.node.zone.from "podLabel" }}
            - name: ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['{{ .Values.node.zone.label }}']"}}
            {{- end }}
            {{- with .Values.node.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: node, containerPort: {{ .Values.node.port }}}
            - {name: admin, containerPort: 9001}
          startupProbe:
            httpGet: {path: /health/live, port: admin}
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: {path: /health/live, port: admin}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Readiness routes no traffic here. It holds rolling updates and evictions until the next
          # node can be stopped.
          readinessProbe:
            httpGet: {path: "/health/ready?settled=true", port: admin}
            periodSeconds: 2
            timeoutSeconds: 5
          lifecycle:
            preStop:
              exec:
                command: [sleep, {{ .Values.node.preStopSleepSeconds | quote }}]
          resources:
            {{- toYaml .Values.node.resources | nindent 12 }}
          securityContext:
            {{- include "ostraka.containerSecurity" . | nindent 12 }}
          volumeMounts:
            {{- range $number := until $drives }}
            - {name: drive{{ add $number 1 }}, mountPath: /drives/{{ add $number 1 }}}
            {{- end }}
            {{- include "ostraka.clusterMounts" . | nindent 12 }}
            {{- if .Values.node.tls.enabled }}
            - {name: node-tls, mountPath: /etc/ostraka/node-tls, readOnly: true}
            {{- end }}
            {{- if $ask }}
            - {name: zone, mountPath: /run/zone, readOnly: true}
            {{- end }}
            {{- with .Values.node.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        {{- with .Values.node.sidecars }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        {{- include "ostraka.keyVolumes" (list $ true) | nindent 8 }}
        {{- include "ostraka.rotatedVolume" (list $ "key") | nindent 8 }}
        {{- include "ostraka.connectionVolumes" . | trim | nindent 8 }}
        {{- if .Values.node.tls.enabled }}
        - name: node-tls
          secret:
            secretName: {{ include "ostraka.nodeSecret" . }}
            defaultMode: 288
        {{- end }}
        {{- if $ask }}
        - name: zone
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
        - name: scripts
          configMap:
            name: {{ $name }}-scripts
        {{- include "ostraka.tokenVolume" "api-token" | nindent 8 }}
        {{- end }}
        {{- with .Values.node.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    {{- range $number := until $drives }}
    - metadata:
        name: drive{{ add $number 1 }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $.Values.node.drives.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ $.Values.node.drives.size }}
    {{- end }}
{{- end }}
