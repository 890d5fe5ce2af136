{{/* Generated secrets. Pods generate them, once. A manifest neither invents a value, which every sync would
     replace, nor lists a Secret without the values that an earlier manifest had, which would remove them. */}}

{{/* Maps the name of each generated Secret to its keys. */}}
{{- define "ostraka.generatedSecrets" -}}
{{- $name := include "ostraka.fullname" . -}}
{{- if not .Values.rootCredentials.existingSecret }}
{{ $name }}-root: [access-key, secret-key]
{{- end }}
{{- if not .Values.clusterKey.existingSecret }}
{{ $name }}-cluster-key: [cluster.key]
{{- end }}
{{- if and .Values.console.enabled (eq .Values.mode "cluster") (not .Values.console.existingSecret) }}
{{ $name }}-console: [session.key]
{{- end }}
{{- if .Values.provisioning.enabled }}
{{- range .Values.provisioning.accounts }}
{{- if not .existingSecret }}
{{ $name }}-account-{{ .name }}: [access-key, secret-key]
{{- end }}
{{- end }}
{{- range .Values.provisioning.users }}
{{- if not .existingSecret }}
{{ $name }}{{ include "ostraka.userSuffix" . }}: [access-key, secret-key]
{{- end }}
{{- end }}
{{- end }}
{{- end -}}

{{/* Annotations that keep Helm and Argo CD from deleting a Secret. */}}
{{- define "ostraka.keepAnnotations" -}}
helm.sh/resource-policy: keep
argocd.argoproj.io/sync-options: Prune=false,Delete=false
{{- end -}}

{{/* Labels and annotations with which the scripts create a Secret, as JSON. */}}
{{- define "ostraka.secretMetadata" -}}
{{- $labels := merge (include "ostraka.selector" (list $ "credentials") | fromYaml) (.Values.commonLabels | default dict) -}}
{{- $unlisted := dict "argocd.argoproj.io/compare-options" "IgnoreExtraneous" -}}
{{- $annotations := merge (include "ostraka.keepAnnotations" . | fromYaml) $unlisted (.Values.commonAnnotations | default dict) -}}
{{- dict "labels" $labels "annotations" $annotations | toJson -}}
{{- end -}}

{{/* Lets a component's account reach only the named Secrets. Call with (list $ "component" "suffix" $names $annotations). */}}
{{- define "ostraka.secretsRole" -}}
{{- $root := index . 0 -}}
{{- $metadata := include "ostraka.metadata" (list $root (index . 1) (index . 2) (index . 4)) -}}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- $metadata | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: {{ index . 3 | toJson }}
    verbs: [get, create, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- $metadata | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ include "ostraka.fullname" $root }}{{ index . 2 }}
subjects:
  - kind: ServiceAccount
    name: {{ include "ostraka.serviceAccount" (list $root (index . 1)) }}
    namespace: {{ $root.Release.Namespace }}
{{- end -}}

{{/* A volume with the pod's Kubernetes token. Only the chart's scripts mount it. Call with its name. */}}
{{- define "ostraka.tokenVolume" -}}
- name: {{ . }}
  projected:
    sources:
      - serviceAccountToken: {path: token, expirationSeconds: 600}
      - configMap:
          name: kube-root-ca.crt
          items:
            - {key: ca.crt, path: ca.crt}
{{- end -}}

{{/* Non-empty if the pods with drives fill the chart's Secret with the cluster key. */}}
{{- define "ostraka.savesKey" -}}
{{- if not .Values.clusterKey.existingSecret }}true{{ end -}}
{{- end -}}

{{/* The init container that runs files/cluster_key.py. Call with (list $ numberOfDrives). */}}
{{- define "ostraka.keyContainer" -}}
{{- $root := index . 0 -}}
{{- $isSingle := eq $root.Values.mode "single" -}}
- name: cluster-key
  image: {{ include "ostraka.image" $root }}
  imagePullPolicy: {{ $root.Values.image.pullPolicy }}
  command: [python, /scripts/cluster_key.py]
  args:
    - /etc/ostraka/saved-key/cluster.key
    - /etc/ostraka/key/cluster.key
    {{- if $isSingle }}
    - /var/lib/ostraka
    {{- end }}
    {{- range $number := until (index . 1) }}
    - /drives/{{ add $number 1 }}
    {{- end }}
  env:
    - {name: NAMESPACE, value: {{ $root.Release.Namespace | quote }}}
    - {name: SECRET_NAME, value: {{ include "ostraka.keySecret" $root | quote }}}
    - {name: METADATA_FILE, value: /scripts/secret-metadata.json}
    - {name: PODS_FILE, value: /scripts/storage-pods}
    - name: POD_NAME
      valueFrom: {fieldRef: {fieldPath: metadata.name}}
    {{- if $isSingle }}
    - {name: IMMUTABLE, value: "true"}
    {{- end }}
  resources:
    requests: {cpu: 10m, memory: 32Mi}
    limits: {memory: 128Mi}
  securityContext:
    {{- include "ostraka.containerSecurity" $root | nindent 4 }}
  volumeMounts:
    - {name: key-script, mountPath: /scripts, readOnly: true}
    - {name: key-token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
    - {name: saved-key, mountPath: /etc/ostraka/saved-key, readOnly: true}
    - {name: cluster-key, mountPath: /etc/ostraka/key}
    {{- if $isSingle }}
    - {name: metadata, mountPath: /var/lib/ostraka, readOnly: true}
    {{- end }}
    {{- range $number := until (index . 1) }}
    - {name: drive{{ add $number 1 }}, mountPath: /drives/{{ add $number 1 }}, readOnly: true}
    {{- end }}
{{- end -}}

{{/* The volume with the cluster key, and those of its init container. Call with (list $ $hasKeyContainer). */}}
{{- define "ostraka.keyVolumes" -}}
{{- $root := index . 0 -}}
{{- $savesKey := include "ostraka.savesKey" $root -}}
{{- if and $savesKey (index . 1) -}}
- name: saved-key
  secret:
    secretName: {{ include "ostraka.keySecret" $root }}
    defaultMode: 288
    optional: true
- name: key-script
  configMap:
    name: {{ include "ostraka.fullname" $root }}-scripts
{{ include "ostraka.tokenVolume" "key-token" }}
# A mounted Secret shows a change up to a minute late, so the init container hands the key over.
- name: cluster-key
  emptyDir: {medium: Memory, sizeLimit: 1Mi}
{{- else -}}
- name: cluster-key
  secret:
    secretName: {{ include "ostraka.keySecret" $root }}
    defaultMode: 288
    {{- if $savesKey }}
    # The pod waits until the Secret has the key.
    items:
      - {key: cluster.key, path: cluster.key}
    {{- end }}
{{- end -}}
{{- end -}}
