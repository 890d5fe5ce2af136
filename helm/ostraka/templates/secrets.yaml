{{- include "ostraka.validate" . -}}
{{- $name := include "ostraka.fullname" . }}
{{- $keep := include "ostraka.keepAnnotations" . | fromYaml }}
{{- $early := include "ostraka.earlyWave" (list $ 1) | fromYaml }}
{{- /* The Secrets that are not known to be complete. Without access to the cluster, these are all. */}}
{{- $pending := dict }}
{{- range $secret, $keys := include "ostraka.generatedSecrets" . | fromYaml }}
{{- $found := lookup "v1" "Secret" $.Release.Namespace $secret | default dict }}
{{- $data := dict }}
{{- range $key := $keys }}
{{- with dig "data" $key "" $found }}{{ $_ := set $data $key . }}{{ else }}{{ $_ := set $pending $secret $keys }}{{ end }}
{{- end }}
{{- $suffix := trimPrefix $name $secret }}
{{- $annotations := dig "metadata" "annotations" dict $found }}
{{- if and (eq $suffix "-cluster-key") (eq $.Values.mode "single") }}
---
# No manifest of mode `single` has ever contained the key, so listing the Secret removes nothing and
# keeps it from being pruned. It becomes immutable when it is filled, so that no tool can replace it.
apiVersion: v1
kind: Secret
metadata:
  {{- include "ostraka.metadata" (list $ "credentials" $suffix $keep) | nindent 2 }}
type: Opaque
{{- else if and $data (eq (get $annotations "meta.helm.sh/release-name") $.Release.Name) }}
{{- /* Charts up to 0.3.0 rendered this Secret. It stays in the manifest, unchanged, if Helm would otherwise
       delete it, or could not roll back: before 4.2, Helm may refuse to restore an unlisted resource that exists. */}}
{{- $isConsole := eq $suffix "-console" }}
{{- $isKept := eq (get $annotations "helm.sh/resource-policy") "keep" }}
{{- if or $isConsole (not $isKept) (include "ostraka.rollbackNeedsSecrets" $) }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "ostraka.metadata" (list $ (ternary "console" "credentials" $isConsole) $suffix $keep) | nindent 2 }}
type: Opaque
data:
  {{- toYaml $data | nindent 2 }}
{{- end }}
{{- end }}
{{- end }}
{{- $key := printf "%s-cluster-key" $name }}
{{- if hasKey $pending $key }}
---
{{ include "ostraka.secretsRole" (list $ (include "ostraka.storage" .) "-cluster-key" (list $key) dict) }}
{{- end }}
{{- if eq .Values.mode "single" }}{{ $_ := unset $pending $key }}{{ end }}
{{- if $pending }}
{{- $pod := include "ostraka.secretsPod" (list $ $pending) }}
{{- if .Values.serviceAccount.create }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "ostraka.metadata" (list $ "secrets" "-secrets" (merge dict $early .Values.serviceAccount.annotations)) | nindent 2 }}
automountServiceAccountToken: false
{{- end }}
---
{{ include "ostraka.secretsRole" (list $ "secrets" "-secrets" (keys $pending | sortAlpha) $early) }}
---
# This is not a hook, so that it also runs with `kubectl apply` and `--no-hooks`.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "ostraka.metadata" (list $ "secrets" (include "ostraka.jobSuffix" (list $ "secrets" $pod)) $early) | nindent 2 }}
spec:
  backoffLimit: 10
  template:
    {{- $pod | nindent 4 }}
{{- end }}

{{- define "ostraka.rollbackNeedsSecrets" -}}
{{- if and (semverCompare "<4.2.0-0" .Capabilities.HelmVersion.Version) (not (include "ostraka.finishesUpgrade" .)) }}true{{ end -}}
{{- end -}}

{{/* Call with (list $ $secrets), where $secrets maps names to keys. */}}
{{- define "ostraka.secretsPod" -}}
{{- $root := index . 0 -}}
metadata:
  labels:
    {{- include "ostraka.labels" (list $root "secrets") | nindent 4 }}
spec:
  {{- include "ostraka.jobHead" (list $root "secrets") | nindent 2 }}
  containers:
    - name: secrets
      image: {{ include "ostraka.image" $root }}
      imagePullPolicy: {{ $root.Values.image.pullPolicy }}
      command: [python, /scripts/generate_secrets.py]
      args:
        {{- range $secret, $keys := index . 1 }}
        - {{ printf "%s=%s" $secret (join "," $keys) | quote }}
        {{- end }}
      env:
        - {name: NAMESPACE, value: {{ $root.Release.Namespace | quote }}}
        - {name: METADATA_FILE, value: /scripts/secret-metadata.json}
      resources:
        requests: {cpu: 10m, memory: 32Mi}
        limits: {memory: 128Mi}
      securityContext:
        {{- include "ostraka.containerSecurity" $root | nindent 8 }}
      volumeMounts:
        - {name: scripts, mountPath: /scripts, readOnly: true}
        - {name: api-token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
  volumes:
    - name: scripts
      configMap:
        name: {{ include "ostraka.fullname" $root }}-scripts
    {{- include "ostraka.tokenVolume" "api-token" | nindent 4 }}
{{- end -}}
