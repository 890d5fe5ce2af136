{{- if .Values.cosi.enabled }}
{{- $cosi := .Values.cosi }}
{{- $name := include "ostraka.fullname" . }}
{{- $driver := default (printf "%s.%s" $name .Release.Namespace) $cosi.driverName }}
{{- $class := default $name $cosi.className }}
{{- if gt (len $driver) 63 }}
{{- fail (printf "the COSI driver's name %s has more than 63 characters: set cosi.driverName" $driver) }}
{{- end }}
{{- if and (not .Values.serviceAccount.create) (not .Values.serviceAccount.name) }}
{{- fail "cosi.enabled needs a service account with the sidecar's permissions: set serviceAccount.name" }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "ostraka.metadata" (list $ "cosi" "-cosi") | nindent 2 }}
spec:
  replicas: 1
  # A new sidecar that finds the old one's lease waits a minute before it tries again.
  strategy: {type: Recreate}
  selector:
    matchLabels:
      {{- include "ostraka.selector" (list $ "cosi") | nindent 6 }}
  template:
    metadata:
      {{- include "ostraka.podMetadata" (list $ "cosi" $cosi false) | nindent 6 }}
    spec:
      {{- include "ostraka.podHead" (list $ "cosi" $cosi) | nindent 6 }}
      containers:
        - name: cosi
          image: {{ include "ostraka.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - cosi
            - --endpoint
            - {{ printf "%s://%s:%v" (include "ostraka.endpointScheme" .) (include "ostraka.serviceHost" .) .Values.service.port }}
            {{- with $cosi.publicEndpoint }}
            - --public-endpoint
            - {{ . | quote }}
            {{- end }}
            - --driver-name
            - {{ $driver | quote }}
            - --region
            - {{ .Values.region | quote }}
          env:
            {{- include "ostraka.rootEnv" . | nindent 12 }}
            {{- include "ostraka.rotatedEnv" . | nindent 12 }}
            {{- if .Values.tls.enabled }}
            # The public CAs are used if the secret does not contain ca.crt.
            - {name: SSL_CERT_FILE, value: /etc/ostraka/tls/ca.crt}
            {{- end }}
          readinessProbe:
            exec: {command: [test, -S, /var/lib/cosi/cosi.sock]}
            timeoutSeconds: 5
          resources:
            {{- toYaml $cosi.resources | nindent 12 }}
          securityContext:
            {{- include "ostraka.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - {name: socket, mountPath: /var/lib/cosi}
            {{- include "ostraka.jobMounts" . | nindent 12 }}
        - name: sidecar
          image: {{ printf "%s:%s" $cosi.sidecar.image.repository $cosi.sidecar.image.tag | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          env:
            - {name: POD_NAMESPACE, value: {{ .Release.Namespace | quote }}}
          resources:
            {{- toYaml $cosi.sidecar.resources | nindent 12 }}
          securityContext:
            {{- include "ostraka.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - {name: socket, mountPath: /var/lib/cosi}
            - {name: api-token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
      volumes:
        - name: socket
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
        # Mounted in the sidecar only: the driver cannot call the Kubernetes API.
        - name: api-token
          projected:
            sources:
              - serviceAccountToken: {path: token}
              - configMap:
                  name: kube-root-ca.crt
                  items:
                    - {key: ca.crt, path: ca.crt}
        {{- include "ostraka.jobVolumes" . | nindent 8 }}
---
apiVersion: objectstorage.k8s.io/v1alpha1
kind: BucketClass
metadata:
  {{- include "ostraka.cosiClusterMetadata" (list $ $class) | nindent 2 }}
driverName: {{ $driver | quote }}
deletionPolicy: {{ $cosi.deletionPolicy }}
{{- with $cosi.parameters }}
parameters:
  {{- range $key, $value := . }}
  {{ $key | quote }}: {{ ternary $value (toJson $value) (kindIs "string" $value) | quote }}
  {{- end }}
{{- end }}
{{- range $suffix, $mode := dict "" "ReadWrite" "-read-only" "ReadOnly" }}
---
apiVersion: objectstorage.k8s.io/v1alpha1
kind: BucketAccessClass
metadata:
  {{- include "ostraka.cosiClusterMetadata" (list $ (print $class $suffix)) | nindent 2 }}
driverName: {{ $driver | quote }}
authenticationType: Key
parameters:
  accessMode: {{ $mode }}
{{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "ostraka.metadata" (list $ "cosi" "-cosi") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "ostraka.selector" (list $ "cosi") | nindent 6 }}
  policyTypes: [Ingress]
  ingress: []
{{- end }}
{{- if .Values.serviceAccount.create }}
{{- $role := printf "%s-%s-cosi" .Release.Namespace $name }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "ostraka.metadata" (list $ "cosi" "-cosi" .Values.serviceAccount.annotations) | nindent 2 }}
automountServiceAccountToken: false
---
# The requests that the sidecar makes. It writes each Secret into the namespace of its BucketAccess.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  {{- include "ostraka.cosiClusterMetadata" (list $ $role) | nindent 2 }}
rules:
  - {apiGroups: [objectstorage.k8s.io], resources: [buckets], verbs: [get, list, watch, update]}
  - {apiGroups: [objectstorage.k8s.io], resources: [bucketaccesses], verbs: [list, watch, update, delete]}
  - {apiGroups: [objectstorage.k8s.io], resources: [bucketclaims], verbs: [get, update]}
  - {apiGroups: [objectstorage.k8s.io], resources: [buckets/status, bucketaccesses/status, bucketclaims/status], verbs: [update]}
  - {apiGroups: [objectstorage.k8s.io], resources: [bucketclasses, bucketaccessclasses], verbs: [get]}
  - {apiGroups: [""], resources: [secrets], verbs: [get, create, update, delete]}
  - {apiGroups: [""], resources: [events], verbs: [create, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  {{- include "ostraka.cosiClusterMetadata" (list $ $role) | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $role }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-cosi, namespace: {{ .Release.Namespace | quote }}}
---
# The sidecar's leader election.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "ostraka.metadata" (list $ "cosi" "-cosi") | nindent 2 }}
rules:
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, create, update]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "ostraka.metadata" (list $ "cosi" "-cosi") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-cosi}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-cosi, namespace: {{ .Release.Namespace | quote }}}
{{- end }}
{{- end }}

{{- /* Metadata of an object that has no namespace. Call with (list $ "name"). */ -}}
{{- define "ostraka.cosiClusterMetadata" -}}
{{- $metadata := include "ostraka.metadata" (list (index . 0) "cosi" "") | fromYaml -}}
{{- set (omit $metadata "namespace") "name" (index . 1) | toYaml -}}
{{- end }}
