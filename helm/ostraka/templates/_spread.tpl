{{/* Spreading over machines. `maxSkew` only evens out pods over the Nodes that exist, so a pod would move in with
     another while its machine is being replaced. With `minDomains`, it waits for the new machine. */}}

{{/* Call with (list $ "component" $values). */}}
{{- define "ostraka.spread" -}}
{{- $values := index . 2 -}}
topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: kubernetes.io/hostname
    whenUnsatisfiable: {{ $values.spread.host }}
    # An empty machine that the pods may not use, such as a control plane, must not limit the others.
    # Without a number of machines, a cordoned one must still count, or its pod would move in with another.
    nodeTaintsPolicy: {{ ternary "Ignore" "Honor" (eq (include "ostraka.machineCount" .) "0") }}
    {{- with include "ostraka.minDomains" . }}
    minDomains: {{ . }}
    {{- end }}
    labelSelector:
      matchLabels:
        {{- include "ostraka.selector" . | nindent 8 }}
  - maxSkew: 1
    topologyKey: topology.kubernetes.io/zone
    whenUnsatisfiable: {{ $values.spread.zone }}
    labelSelector:
      matchLabels:
        {{- include "ostraka.selector" . | nindent 8 }}
{{- end -}}

{{/* The number of machines below which pods do not share one, or empty. Call with (list $ "component" $values). */}}
{{- define "ostraka.minDomains" -}}
{{- $machines := include "ostraka.machineCount" . | int -}}
{{- if gt $machines 1 }}{{ $machines }}{{ end -}}
{{- end -}}

{{/* The number of machines, 0 if it is unknown, or empty if the pods may share one. Call like "ostraka.minDomains". */}}
{{- define "ostraka.machineCount" -}}
{{- $root := index . 0 -}}
{{- $values := index . 2 -}}
{{- if and (has (index . 1) (list "node" "etcd")) (eq $values.spread.host "DoNotSchedule") -}}
  {{- $name := printf "%s-%s" (include "ostraka.fullname" $root) (index . 1) -}}
  {{- $running := lookup "apps/v1" "StatefulSet" $root.Release.Namespace $name -}}
  {{- /* A guess could leave a pod Pending, so there is no minimum where the cluster cannot be seen. */ -}}
  {{- $machines := 0 -}}
  {{- if $values.machines -}}
    {{- $machines = $values.machines -}}
  {{- else if or $running $root.Release.IsUpgrade -}}
    {{- /* To expand volumes, an operator deletes the StatefulSet and leaves its pods. */ -}}
    {{- $machines = include "ostraka.machinesInUse" (list $root $name ($running | default (dict "spec" (pick $values "replicas")))) -}}
  {{- else if and $root.Values.serviceAccount.create (eq $root.Values.node.zone.from "nodeLabel") -}}
    {{- /* Only then must the installer be allowed to read Nodes anyway. */ -}}
    {{- with dig "items" list (lookup "v1" "Node" "" "") -}}
      {{- /* Affinity rules are not evaluated, so with them the count may be too high. */ -}}
      {{- $needed := ternary (include "ostraka.machinesNeeded" $root) 3 (eq (index $ 1) "node") -}}
      {{- $limit := ternary (max $values.replicas $needed) (int64 $needed) (empty $values.affinity) -}}
      {{- $machines = min $limit (include "ostraka.machinesUsable" (list . $values)) -}}
    {{- end -}}
  {{- end -}}
  {{- int $machines -}}
{{- end -}}
{{- end -}}

{{/* The fewest machines on which the storage nodes survive the loss of one, or 1 if no number suffices. */}}
{{- define "ostraka.machinesNeeded" -}}
{{- $tolerated := include "ostraka.toleratedNodes" . | int -}}
{{- if $tolerated }}{{ div (add .Values.node.replicas $tolerated -1) $tolerated }}{{ else }}1{{ end -}}
{{- end -}}

{{/* The machines that a StatefulSet's pods use, or its earlier number if one is missing now. Call with (list $ "name" $set). */}}
{{- define "ostraka.machinesInUse" -}}
{{- $set := index . 2 -}}
{{- $used := list -}}
{{- range $number := until (dig "spec" "replicas" 0 $set | int) -}}
  {{- $pod := lookup "v1" "Pod" (index $ 0).Release.Namespace (printf "%s-%d" (index $ 1) $number) -}}
  {{- $used = append $used (dig "spec" "nodeName" "" $pod) -}}
{{- end -}}
{{- $machines := $used | compact | uniq | len -}}
{{- range dig "spec" "template" "spec" "topologySpreadConstraints" list $set -}}
  {{- $machines = max $machines (.minDomains | default 0) -}}
{{- end -}}
{{- $machines -}}
{{- end -}}

{{/* The number of Nodes that match a component's node selector and tolerations. Call with (list $nodes $values). */}}
{{- define "ostraka.machinesUsable" -}}
{{- $values := index . 1 -}}
{{- $count := 0 -}}
{{- range $node := index . 0 -}}
  {{- $isUsable := true -}}
  {{- range $label, $value := $values.nodeSelector -}}
    {{- if ne (dig "metadata" "labels" $label "" $node) (toString $value) }}{{ $isUsable = false }}{{ end -}}
  {{- end -}}
  {{- range $taint := dig "spec" "taints" list $node -}}
    {{- $isTolerated := eq $taint.effect "PreferNoSchedule" -}}
    {{- range $values.tolerations -}}
      {{- $hasValue := or (eq (.operator | default "") "Exists") (eq (.value | default "") ($taint.value | default "")) -}}
      {{- if and $hasValue (eq (.key | default $taint.key) $taint.key) (eq (.effect | default $taint.effect) $taint.effect) }}{{ $isTolerated = true }}{{ end -}}
    {{- end -}}
    {{- $isUsable = and $isUsable $isTolerated -}}
  {{- end -}}
  {{- if $isUsable }}{{ $count = add1 $count }}{{ end -}}
{{- end -}}
{{- $count -}}
{{- end -}}
