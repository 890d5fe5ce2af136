{{/* Finds values that differ from their defaults but have no effect. They cause a warning and not an error,
     because one values file may serve both modes. tests/helm/test_values.py checks that the list is complete. */}}

{{/* Maps a reason to the values that it makes ineffective, including everything below them. A reason that
     starts with the name of a value does not apply to that value. */}}
{{- define "ostraka.inactiveValues" -}}
{{- $v := .Values -}}
{{- if eq $v.mode "single" }}
mode is single:
  [gateway, node, keeper, etcd, postgresql, console.existingSecret, console.replicas, console.spread,
   console.resources, console.nodeSelector, console.tolerations, console.affinity, console.priorityClassName,
   console.podAnnotations, console.podLabels, console.extraArgs]
{{- else }}
mode is cluster: [store]
{{- if $v.gateway.autoscaling.enabled }}
gateway.autoscaling.enabled is on: [gateway.replicas]
{{- else }}
gateway.autoscaling.enabled is off: [gateway.autoscaling]
{{- end }}
node.zone.from is {{ $v.node.zone.from }}: [node.zone.{{ ternary "label" "value" (eq $v.node.zone.from "fixed") }}]
{{- if ne $v.node.spread.host "DoNotSchedule" }}
node.spread.host is ScheduleAnyway: [node.machines]
{{- end }}
{{- if and $v.etcd.bundled (ne $v.etcd.spread.host "DoNotSchedule") }}
etcd.spread.host is ScheduleAnyway: [etcd.machines]
{{- end }}
{{- if not $v.node.tls.enabled }}
node.tls.enabled is off: [node.tls, postgresql.writer.tlsSecret]
{{- end }}
{{- if not $v.postgresql.existingSecret }}
postgresql.existingSecret is empty: [postgresql]
{{- end }}
{{- if $v.etcd.bundled }}
etcd.bundled is on: [etcd.externalTLSSecret]
{{- if not $v.etcd.tls.enabled }}
etcd.tls.enabled is off: [etcd.tls]
{{- end }}
{{- else }}
etcd.bundled is off:
  [etcd.replicas, etcd.quotaBytes, etcd.compactionRetention, etcd.size, etcd.storageClass, etcd.spread,
   etcd.resources, etcd.nodeSelector, etcd.tolerations, etcd.affinity, etcd.priorityClassName,
   etcd.podAnnotations, etcd.podLabels, etcd.tls, etcd.machines, etcd.image]
{{- end }}
{{- if not $v.etcd.snapshots.enabled }}
etcd.snapshots.enabled is off: [etcd.snapshots]
{{- end }}
{{- end }}
{{- range $feature := list "tls" "tls.certManager" "websites" "websites.ingress" "websites.httpRoute" "console" "console.ingress" "console.httpRoute" "cosi" "provisioning" "monitoring.serviceMonitor" "monitoring.rules" "monitoring.dashboards" "networkPolicy" }}
{{- $values := $v }}
{{- range splitList "." $feature }}{{ $values = get $values . }}{{ end }}
{{- if not $values.enabled }}
{{ $feature }}.enabled is off:
  - {{ $feature }}
  {{- if has $feature (list "websites" "console") }}
  - networkPolicy.{{ $feature }}From
  {{- end }}
{{- end }}
{{- end }}
{{- if not $v.ingress.enabled }}
ingress.enabled is off: [ingress.annotations, ingress.hosts, ingress.tls]
{{- if not (or $v.websites.ingress.enabled $v.console.ingress.enabled) }}
no Ingress is enabled: [ingress.className]
{{- end }}
{{- end }}
{{- if not $v.httpRoute.enabled }}
httpRoute.enabled is off: [httpRoute.hostnames, httpRoute.annotations]
{{- if not (or $v.websites.httpRoute.enabled $v.console.httpRoute.enabled) }}
no HTTPRoute is enabled: [httpRoute.parentRefs]
{{- end }}
{{- end }}
{{- $isExposed := ne $v.service.type "ClusterIP" }}
{{- range list $v.websites $v.console }}
{{- $isExposed = or $isExposed (and .enabled (ne .service.type "ClusterIP")) }}
{{- end }}
{{- if not $isExposed }}
every service has the type ClusterIP: [service.externalTrafficPolicy]
{{- end }}
{{- if $v.image.digest }}
image.digest is set: [image.tag]
{{- end }}
{{- if not (and $v.tls.enabled $v.tls.existingSecret) }}
no certificate comes from tls.existingSecret: [monitoring.serviceMonitor.caFromSecret]
{{- end }}
{{- if $v.serviceAccount.create }}
serviceAccount.create is on: [serviceAccount.name]
{{- else }}
serviceAccount.create is off: [serviceAccount.annotations]
{{- end }}
{{- end -}}

{{/* Names of the values that differ from their defaults, each followed by a space. Call with (list "name." $value $default). */}}
{{- define "ostraka.changedValues" -}}
{{- $prefix := index . 0 -}}
{{- $value := index . 1 -}}
{{- $default := index . 2 -}}
{{- if ne (toJson $value) (toJson $default) -}}
  {{- if and (kindIs "map" $value) (kindIs "map" $default) -}}
    {{- $names := "" -}}
    {{- range $key, $inner := $default -}}
      {{- $names = print $names (include "ostraka.changedValues" (list (print $prefix $key ".") (index $value $key) $inner)) -}}
    {{- end -}}
    {{- range $key, $_ := $value -}}
      {{- if and (not (hasKey $default $key)) (ne $key "global") }}{{ $names = print (trimSuffix "." $prefix) " " }}{{ end -}}
    {{- end -}}
    {{- $names -}}
  {{- else -}}
    {{- print (trimSuffix "." $prefix) " " -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/* One warning for each reason. Templates cannot read values.yaml, so the defaults come from a generated copy. */}}
{{- define "ostraka.unusedValueWarnings" -}}
{{- $changed := include "ostraka.changedValues" (list "" .Values.AsMap (.Files.Get "files/defaults.json" | fromJson)) | splitList " " -}}
{{- range $reason, $inactive := include "ostraka.inactiveValues" . | fromYaml -}}
  {{- $pattern := printf "^(%s)([.]|$)" (join "|" $inactive) -}}
  {{- $unused := list -}}
  {{- range $changed -}}
    {{- if and (regexMatch $pattern .) (not (hasPrefix (print . " ") $reason)) }}{{ $unused = append $unused . }}{{ end -}}
  {{- end -}}
  {{- with $unused -}}
    {{- range . }}{{ $changed = without $changed . }}{{ end -}}
    {{- printf "\n\nWarning: %s, so these values have no effect: %s." $reason (join ", " .) -}}
  {{- end -}}
{{- end -}}
{{- end -}}
