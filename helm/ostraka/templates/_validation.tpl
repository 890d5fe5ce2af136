{{/* Rejects combinations of values that the JSON schema cannot check. */}}

{{- define "ostraka.validate" -}}
{{- $v := .Values -}}
{{- $width := int (add $v.scheme.data $v.scheme.parity) -}}
{{/* Values omitted from an upgrade revert to their defaults, including names and the mode. That must not replace a running store. */}}
{{- $own := include "ostraka.storageSet" . -}}
{{- range dig "items" list (lookup "apps/v1" "StatefulSet" .Release.Namespace "") -}}
  {{- $labels := dig "metadata" "labels" dict . -}}
  {{- $drives := has (get $labels "app.kubernetes.io/component") (list "store" "node") -}}
  {{- $ours := and (eq (get $labels "app.kubernetes.io/instance") $.Release.Name) (hasPrefix (printf "%s-" $.Chart.Name) (get $labels "helm.sh/chart")) -}}
  {{- if and $drives $ours (ne .metadata.name $own) -}}
    {{- fail (printf "StatefulSet %s holds data and would be replaced by %s, which is empty. Check for an omitted value such as mode or fullnameOverride; `helm upgrade --reset-then-reuse-values` keeps earlier values. To start a new, empty store, delete the existing StatefulSet and the ConfigMap %s first" .metadata.name $own (include "ostraka.modeGuard" $)) -}}
  {{- end -}}
{{- end -}}
{{- if eq $v.mode "single" -}}
  {{- if lt (int $v.store.drives.count) $width -}}
    {{- fail (printf "store.drives.count is %d, but the scheme %d+%d needs at least %d drives" (int $v.store.drives.count) (int $v.scheme.data) (int $v.scheme.parity) $width) -}}
  {{- end -}}
{{- else -}}
  {{- if lt (int (mul $v.node.replicas $v.node.drives.count)) $width -}}
    {{- fail (printf "node.replicas × node.drives.count is %d, but the scheme %d+%d needs at least %d drives" (int (mul $v.node.replicas $v.node.drives.count)) (int $v.scheme.data) (int $v.scheme.parity) $width) -}}
  {{- end -}}
  {{- if and $v.etcd.bundled $v.etcd.externalEndpoints -}}
    {{- fail "etcd.externalEndpoints is set but etcd.bundled is on: choose one" -}}
  {{- end -}}
  {{- $members := lookup "apps/v1" "StatefulSet" .Release.Namespace (printf "%s-etcd" (include "ostraka.fullname" .)) -}}
  {{- if $v.etcd.bundled -}}
    {{- /* etcd exits when its member is removed, so only a pod whose etcd has exited may be deleted. */ -}}
    {{- range $number := untilStep (int $v.etcd.replicas) (int (dig "spec" "replicas" 0 $members)) 1 -}}
      {{- $pod := lookup "v1" "Pod" $.Release.Namespace (printf "%s-etcd-%d" (include "ostraka.fullname" $) $number) -}}
      {{- $hasExited := false -}}
      {{- range dig "status" "containerStatuses" list $pod -}}
        {{- if and (eq .name "etcd") (not .ready) (or (dig "state" "terminated" "" .) (dig "lastState" "terminated" "" .)) }}{{ $hasExited = true }}{{ end -}}
      {{- end -}}
      {{- if not $hasExited -}}
        {{- fail (printf "etcd.replicas is %d, but %d members are running. Remove a member from the etcd cluster before you remove its pod; see ops/docs/kubernetes.md#remove-etcd-members" (int $v.etcd.replicas) (int $members.spec.replicas)) -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}
  {{- if and $v.etcd.bundled (not $v.etcd.tls.enabled) (contains "/etc/etcd/tls" (toJson $members)) -}}
    {{- fail "etcd.tls.enabled is off, but etcd runs with TLS. Members with and without TLS cannot connect to each other, so keep etcd.tls.enabled on" -}}
  {{- end -}}
  {{- if and (not $v.etcd.bundled) (not $v.etcd.externalEndpoints) -}}
    {{- fail "etcd.bundled is off: list the URLs of your etcd in etcd.externalEndpoints" -}}
  {{- end -}}
  {{- if and $v.etcd.bundled $v.etcd.tls.enabled (not $v.etcd.tls.certManager) (or (not $v.etcd.tls.serverSecret) (not $v.etcd.tls.clientSecret)) -}}
    {{- fail "etcd.tls without cert-manager needs etcd.tls.serverSecret and etcd.tls.clientSecret" -}}
  {{- end -}}
  {{- if and $v.node.tls.enabled (not $v.node.tls.certManager) (not $v.node.tls.secret) -}}
    {{- fail "node.tls without cert-manager needs node.tls.secret" -}}
  {{- end -}}
  {{- if and $v.postgresql.existingSecret $v.node.tls.enabled (not $v.node.tls.certManager) (not $v.postgresql.writer.tlsSecret) -}}
    {{- fail "node.tls without cert-manager needs postgresql.writer.tlsSecret, for the metadata writer" -}}
  {{- end -}}
  {{- if and $v.postgresql.existingSecret (eq (int $v.postgresql.writer.port) 9001) -}}
    {{- fail "postgresql.writer.port is 9001, which is the keepers' admin port: choose another port" -}}
  {{- end -}}
  {{- if and $v.gateway.autoscaling.enabled (gt (int $v.gateway.autoscaling.minReplicas) (int $v.gateway.autoscaling.maxReplicas)) -}}
    {{- fail "gateway.autoscaling.minReplicas is above gateway.autoscaling.maxReplicas" -}}
  {{- end -}}
  {{- if le (int $v.gateway.terminationGracePeriodSeconds) (int (add $v.gateway.preStopSleepSeconds 30)) -}}
    {{- fail "gateway.terminationGracePeriodSeconds must leave 30 s to drain after preStopSleepSeconds" -}}
  {{- end -}}
  {{- if and (eq $v.node.zone.from "fixed") (not $v.node.zone.value) -}}
    {{- fail "node.zone.from is fixed: set node.zone.value" -}}
  {{- end -}}
  {{- if and (eq $v.node.zone.from "nodeLabel") (not $v.serviceAccount.create) (not $v.serviceAccount.name) -}}
    {{- fail "node.zone.from nodeLabel needs a service account that may get nodes: set serviceAccount.name" -}}
  {{- end -}}
{{- end -}}
{{- if and $v.tls.existingSecret $v.tls.certManager.enabled -}}
  {{- fail "tls.existingSecret and tls.certManager.enabled are both set: choose one" -}}
{{- end -}}
{{- if and $v.tls.enabled (not $v.tls.existingSecret) (not $v.tls.certManager.enabled) -}}
  {{- fail "tls.enabled needs tls.existingSecret or tls.certManager.enabled" -}}
{{- end -}}
{{- if and $v.tls.certManager.enabled (not $v.tls.enabled) -}}
  {{- fail "tls.certManager.enabled is on but tls.enabled is off: set tls.enabled" -}}
{{- end -}}
{{- if and $v.tls.certManager.enabled (not $v.tls.certManager.issuerRef.name) -}}
  {{- fail "tls.certManager needs issuerRef.name" -}}
{{- end -}}
{{- if and $v.ingress.enabled (not $v.ingress.hosts) -}}
  {{- fail "ingress.enabled needs ingress.hosts" -}}
{{- end -}}
{{- if and $v.websites.ingress.enabled (not $v.websites.ingress.hosts) -}}
  {{- fail "websites.ingress.enabled needs websites.ingress.hosts" -}}
{{- end -}}
{{- if and $v.console.ingress.enabled (not $v.console.ingress.hosts) -}}
  {{- fail "console.ingress.enabled needs console.ingress.hosts" -}}
{{- end -}}
{{- if and (or $v.httpRoute.enabled $v.websites.httpRoute.enabled $v.console.httpRoute.enabled) (not $v.httpRoute.parentRefs) -}}
  {{- fail "httpRoute.enabled, websites.httpRoute.enabled and console.httpRoute.enabled need httpRoute.parentRefs" -}}
{{- end -}}
{{- if and (or $v.console.ingress.enabled $v.console.httpRoute.enabled) (not $v.console.enabled) -}}
  {{- fail "the console has an Ingress or HTTPRoute but console.enabled is off: enable the console or disable the route" -}}
{{- end -}}
{{- range $v.console.ingress.hosts -}}
  {{- if or (and $v.ingress.enabled (has . $v.ingress.hosts)) (and $v.websites.ingress.enabled (has . $v.websites.ingress.hosts)) -}}
    {{- fail (printf "%s is in console.ingress.hosts and in another Ingress: the console needs its own host name" .) -}}
  {{- end -}}
{{- end -}}
{{- if and (or $v.websites.ingress.enabled $v.websites.httpRoute.enabled) (not $v.websites.enabled) -}}
  {{- fail "websites have an Ingress or HTTPRoute but websites.enabled is off: enable websites or disable the route" -}}
{{- end -}}
{{- range $v.websites.ingress.hosts -}}
  {{- if and $v.ingress.enabled (has . $v.ingress.hosts) -}}
    {{- fail (printf "%s is in both ingress.hosts and websites.ingress.hosts: a host can serve S3 or websites, but not both" .) -}}
  {{- end -}}
{{- end -}}
{{- $accounts := list -}}
{{- range $v.provisioning.accounts -}}{{- $accounts = append $accounts .name -}}{{- end -}}
{{- range $v.provisioning.buckets -}}
  {{- if and .account (not (has .account $accounts)) -}}
    {{- fail (printf "bucket %s names the account %s, which provisioning.accounts does not list" .name .account) -}}
  {{- end -}}
{{- end -}}
{{- $groups := list -}}
{{- range $v.provisioning.groups -}}
  {{- if and .account (not (has .account $accounts)) -}}
    {{- fail (printf "group %s names the account %s, which provisioning.accounts does not list" .name .account) -}}
  {{- end -}}
  {{- $groups = append $groups (printf "%s/%s" (.account | default "root") .name) -}}
{{- end -}}
{{- $users := list -}}
{{- range $user := $v.provisioning.users -}}
  {{- if and .account (not (has .account $accounts)) -}}
    {{- fail (printf "user %s names the account %s, which provisioning.accounts does not list" .name .account) -}}
  {{- end -}}
  {{- range .groups -}}
    {{- if not (has (printf "%s/%s" ($user.account | default "root") .) $groups) -}}
      {{- fail (printf "user %s is in the group %s, which provisioning.groups does not list for its account" $user.name .) -}}
    {{- end -}}
  {{- end -}}
  {{- $users = append $users (printf "%s/%s" (.account | default "root") .name) -}}
{{- end -}}
{{- if ne (len $users) (len (uniq $users)) -}}
  {{- fail "provisioning.users lists the same user twice in one account" -}}
{{- end -}}
{{- if ne (len $groups) (len (uniq $groups)) -}}
  {{- fail "provisioning.groups lists the same group twice in one account" -}}
{{- end -}}
{{- end -}}
