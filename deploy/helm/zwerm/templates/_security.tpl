{{/* The security context of every pod. After `helm upgrade --reuse-values`, the value may be absent. */}}
{{- define "zwerm.podSecurityContext" -}}
{{- $given := .Values.podSecurityContext -}}
{{- if kindIs "invalid" $given -}}
{{- $given = dict "runAsUser" 10001 "runAsGroup" 10001 "fsGroup" 10001 -}}
{{- end -}}
{{- $context := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") -}}
{{- range $key, $value := $given -}}
{{- if not (kindIs "invalid" $value) }}{{ $_ := set $context $key $value }}{{ end -}}
{{- end -}}
{{- toYaml $context -}}
{{- end -}}
