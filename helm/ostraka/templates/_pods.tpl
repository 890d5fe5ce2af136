{{/* Shared parts of pod specs. Service links are disabled because their variables could start with OSTRAKA_. */}}

{{/* Common fields of a pod spec. Call with (list $ "component" $values). */}}
{{- define "ostraka.podHead" -}}
{{- $root := index . 0 -}}
{{- $values := index . 2 -}}
serviceAccountName: {{ include "ostraka.serviceAccount" (list $root (index . 1)) }}
automountServiceAccountToken: false
enableServiceLinks: false
{{- with $root.Values.image.pullSecrets }}
imagePullSecrets:
  {{- toYaml . | nindent 2 }}
{{- end }}
securityContext:
  runAsNonRoot: true
  {{- range $field := list "runAsUser" "runAsGroup" "fsGroup" }}
  {{- with get $root.Values.podSecurity $field }}
  {{ $field }}: {{ int64 . }}
  {{- end }}
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
{{- with $values.nodeSelector }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with $values.tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with $values.affinity }}
affinity:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with $values.priorityClassName }}
priorityClassName: {{ . }}
{{- end }}
{{- if $values.spread }}
{{ include "ostraka.spread" . }}
{{- end }}
{{- end -}}

{{- define "ostraka.containerSecurity" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities:
  drop: [ALL]
{{- end -}}

{{/* Metadata of a pod template. Call with (list $ "component" $values $scraped). */}}
{{- define "ostraka.podMetadata" -}}
{{- $root := index . 0 -}}
{{- $values := index . 2 -}}
{{- $annotations := dict -}}
{{- if and (index . 3) $root.Values.monitoring.scrapeAnnotations -}}
{{- $port := ternary "2381" "9001" (eq (index . 1) "etcd") -}}
{{- $annotations = dict "prometheus.io/scrape" "true" "prometheus.io/port" $port "prometheus.io/path" "/metrics" -}}
{{- if and $root.Values.tls.enabled (not (has (index . 1) (list "node" "etcd"))) -}}
{{- $_ := set $annotations "prometheus.io/scheme" "https" -}}
{{- end -}}
{{- end -}}
{{- $annotations = merge (dict) (default (dict) $values.podAnnotations) $annotations -}}
labels:
  {{- include "ostraka.labels" (list $root (index . 1)) | nindent 2 }}
  {{- with $values.podLabels }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- with $annotations }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* Makes the ports on 0.0.0.0 accept IPv6 too, if the pod has such an address. */}}
{{- define "ostraka.addressEnv" -}}
- name: POD_ADDRESSES
  valueFrom: {fieldRef: {fieldPath: status.podIPs}}
{{- end -}}

{{- define "ostraka.rootEnv" -}}
{{- range list "OSTRAKA_ROOT_ACCESS_KEY" "POD_ROOT_ACCESS_KEY" -}}
- name: {{ . }}
  valueFrom:
    secretKeyRef:
      name: {{ include "ostraka.rootSecret" $ }}
      key: access-key
{{ end -}}
- name: OSTRAKA_ROOT_SECRET_KEY
  valueFrom:
    secretKeyRef:
      name: {{ include "ostraka.rootSecret" . }}
      key: secret-key
{{- end -}}

{{/* Probes of the component that serves S3. Its admin port uses the same certificate as S3. It is ready
     when it reaches the metadata and m + 1 drives. A gateway is live immediately, but a store is live only
     once its metadata is open. The store may first have to upgrade the metadata or rebuild it from the
     drives, and a restart would begin that work again, so its startup probe allows a day. A store whose
     start fails exits without help from the probe. */}}
{{- define "ostraka.probes" -}}
{{- $scheme := include "ostraka.endpointScheme" . | upper -}}
startupProbe:
  httpGet: {path: /health/live, port: admin, scheme: {{ $scheme }}}
  periodSeconds: 2
  failureThreshold: {{ ternary 43200 150 (eq .Values.mode "single") }}
livenessProbe:
  httpGet: {path: /health/live, port: admin, scheme: {{ $scheme }}}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: {path: /health/ready, port: admin, scheme: {{ $scheme }}}
  periodSeconds: 5
  timeoutSeconds: 5
  failureThreshold: 2
{{- end -}}

{{/* The etcd endpoints and the cluster key of a cluster process. They are environment variables so that
     `kubectl exec … ostraka admin …` in any of these pods needs no options. */}}
{{- define "ostraka.clusterEnv" -}}
- name: OSTRAKA_ETCD
  value: {{ ternary "@/etc/ostraka/etcd-members/endpoints" (join "," .Values.etcd.externalEndpoints) .Values.etcd.bundled | quote }}
{{- if and .Values.etcd.bundled .Values.etcd.tls.enabled }}
{{- /* The members share one certificate, which names their pods and not their services. */}}
- name: OSTRAKA_ETCD_SERVER_NAME
  value: {{ include "ostraka.firstEtcdPod" . }}
{{- end }}
- name: OSTRAKA_CLUSTER_KEY_FILE
  value: /etc/ostraka/key/cluster.key
{{ include "ostraka.rotatedEnv" . }}
{{- if (include "ostraka.etcdClientSecret" .) }}
- name: OSTRAKA_ETCD_CA
  value: /etc/ostraka/etcd/ca.crt
- name: OSTRAKA_ETCD_CERT
  value: /etc/ostraka/etcd/tls.crt
- name: OSTRAKA_ETCD_KEY
  value: /etc/ostraka/etcd/tls.key
{{- end }}
{{- if .Values.node.tls.enabled }}
- name: OSTRAKA_NODE_CA
  value: /etc/ostraka/node-ca/ca.crt
{{- end }}
{{- end -}}

{{- define "ostraka.clusterMounts" -}}
- name: cluster-key
  mountPath: /etc/ostraka/key
  readOnly: true
{{ include "ostraka.rotatedMount" . }}
{{- if .Values.etcd.bundled }}
- name: etcd-members
  mountPath: /etc/ostraka/etcd-members
  readOnly: true
{{- end }}
{{- if (include "ostraka.etcdClientSecret" .) }}
- name: etcd-tls
  mountPath: /etc/ostraka/etcd
  readOnly: true
{{- end }}
{{- if .Values.node.tls.enabled }}
- name: node-ca
  mountPath: /etc/ostraka/node-ca
  readOnly: true
{{- end }}
- name: tmp
  mountPath: /tmp
{{- end -}}

{{- define "ostraka.clusterVolumes" -}}
{{ include "ostraka.keyVolumes" (list $ false) }}
{{ include "ostraka.rotatedVolume" (list $ "root" "key") }}
{{ include "ostraka.connectionVolumes" . | trim }}
{{- end -}}

{{/* The volumes of "ostraka.clusterMounts" other than those with keys. */}}
{{- define "ostraka.connectionVolumes" -}}
{{- if .Values.etcd.bundled }}
- name: etcd-members
  configMap:
    name: {{ include "ostraka.fullname" . }}-etcd-members
{{- end }}
{{- if (include "ostraka.etcdClientSecret" .) }}
{{ include "ostraka.etcdClientVolume" . }}
{{- end }}
{{- if .Values.node.tls.enabled }}
- name: node-ca
  {{- $items := list (dict "key" "ca.crt" "path" "ca.crt") }}
  {{- include "ostraka.internalTlsSource" (dict "name" (include "ostraka.nodeSecret" .) "items" $items) | nindent 2 }}
{{- end }}
- name: tmp
  emptyDir: {}
{{- end -}}

{{/* The database of gateways and keepers. Other pods reach the records through the metadata writer. */}}
{{- define "ostraka.databaseEnv" -}}
- name: OSTRAKA_METADATA
  valueFrom:
    secretKeyRef:
      name: {{ .Values.postgresql.existingSecret | quote }}
      key: {{ .Values.postgresql.urlKey | quote }}
{{- if .Values.postgresql.caSecret }}
- name: OSTRAKA_METADATA_CA
  value: /etc/ostraka/database-ca/ca.crt
{{- end }}
{{- end -}}

{{/* Mounts only ca.crt, because CloudNativePG keeps the CA's private key in the same secret. */}}
{{- define "ostraka.databaseCaVolume" -}}
- name: database-ca
  secret:
    secretName: {{ .Values.postgresql.caSecret | quote }}
    defaultMode: 288
    items:
      - {key: ca.crt, path: ca.crt}
{{- end -}}

{{- define "ostraka.writerSecret" -}}
{{ default (printf "%s-writer-tls" (include "ostraka.fullname" .)) .Values.postgresql.writer.tlsSecret }}
{{- end -}}

{{- define "ostraka.writerHost" -}}
{{ include "ostraka.fullname" . }}-keeper.{{ .Release.Namespace }}.svc
{{- end -}}

{{- define "ostraka.nodeSecret" -}}
{{ default (printf "%s-node-tls" (include "ostraka.fullname" .)) .Values.node.tls.secret }}
{{- end -}}

{{- define "ostraka.firstEtcdPod" -}}
{{- $name := include "ostraka.fullname" . -}}
{{- printf "%s-etcd-0.%s-etcd.%s.svc" $name $name .Release.Namespace -}}
{{- end -}}

{{- define "ostraka.etcdClientSecret" -}}
{{- if not .Values.etcd.bundled -}}
{{ .Values.etcd.externalTLSSecret }}
{{- else if .Values.etcd.tls.enabled -}}
{{ default (printf "%s-etcd-client" (include "ostraka.fullname" .)) .Values.etcd.tls.clientSecret }}
{{- end -}}
{{- end -}}

{{- define "ostraka.etcdServerSecret" -}}
{{ default (printf "%s-etcd-server" (include "ostraka.fullname" .)) .Values.etcd.tls.serverSecret }}
{{- end -}}

{{/* Ports of the component that serves S3. */}}
{{- define "ostraka.frontPorts" -}}
- {name: s3, containerPort: 9000}
- {name: admin, containerPort: 9001}
{{- if .Values.websites.enabled }}
- {name: websites, containerPort: 9080}
{{- end }}
{{- end -}}

{{/* TLS and the audit log, for every process that serves the admin API. */}}
{{- define "ostraka.adminArgs" -}}
{{- if .Values.tls.enabled }}
- --tls-cert
- /etc/ostraka/tls/tls.crt
- --tls-key
- /etc/ostraka/tls/tls.key
{{- end }}
{{- with .Values.auditLog }}
- --audit-log
- {{ . | quote }}
{{- end }}
{{- end -}}

{{/* Arguments of the component that serves S3: domains, ports and TLS. */}}
{{- define "ostraka.frontArgs" -}}
- --bind
- 0.0.0.0
- --port
- "9000"
- --admin-port
- "9001"
{{- if .Values.websites.enabled }}
- --website-port
- "9080"
{{- end }}
- --region
- {{ .Values.region | quote }}
{{- if .Values.anyRegion }}
- --any-region
{{- end }}
{{- with .Values.defaultKeep }}
- --default-keep
- {{ . | quote }}
{{- end }}
- --access-log
- "-"
{{- include "ostraka.adminArgs" . }}
{{- range .Values.domains }}
- --domain
- {{ . | quote }}
{{- end }}
{{- range .Values.trustedProxies }}
- --trusted-proxy
- {{ . | quote }}
{{- end }}
{{- end -}}

{{/* Number of storage nodes that may be offline. It is zero if a node holds more than m shards of an object. */}}
{{- define "ostraka.toleratedNodes" -}}
{{- $width := add .Values.scheme.data .Values.scheme.parity -}}
{{- $nodes := int .Values.node.replicas -}}
{{- div .Values.scheme.parity (div (sub (add $width $nodes) 1) $nodes) -}}
{{- end -}}

{{/* Number of storage nodes that voluntary disruptions may stop at once. It leaves room for one unplanned
     failure if m allows that. With uneven zones, placement guarantees only that one node may be offline. */}}
{{- define "ostraka.maxUnavailableNodes" -}}
{{- $tolerated := include "ostraka.toleratedNodes" . -}}
{{- if ne .Values.node.maxUnavailable nil -}}
{{ .Values.node.maxUnavailable }}
{{- else if gt (int $tolerated) 1 -}}
{{ ternary (sub $tolerated 1) 1 (eq .Values.node.zone.from "fixed") }}
{{- else -}}
{{ $tolerated }}
{{- end -}}
{{- end -}}
