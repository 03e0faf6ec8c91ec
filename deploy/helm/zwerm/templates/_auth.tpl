{{/*
The files of the authentication backends, as a JSON list. Each comes from one key of a Secret, and is the value of one
setting. `key` names the file, and also selects the key of the Secret unless the value has a `key` of its own.
*/}}
{{- define "zwerm.backendFiles" -}}
{{- $known := list
  (dict "backend" "postgres" "value" "passwordSecret" "setting" "password_file" "key" "password")
  (dict "backend" "postgres" "value" "caSecret" "setting" "ca" "key" "ca.crt")
  (dict "backend" "postgres" "value" "certificateSecret" "setting" "cert" "key" "tls.crt")
  (dict "backend" "postgres" "value" "certificateSecret" "setting" "key" "key" "tls.key")
  (dict "backend" "http" "value" "tokenSecret" "setting" "token_file" "key" "token")
  (dict "backend" "http" "value" "caSecret" "setting" "ca" "key" "ca.crt") -}}
{{- $files := list -}}
{{- range $known -}}
{{- $secret := index $.Values.auth .backend .value -}}
{{- if $secret.name -}}
{{- $files = append $files (merge (dict "path" (printf "%s-%s" .backend .key)) $secret .) -}}
{{- end -}}
{{- end -}}
{{- $files | toJson -}}
{{- end -}}

{{/* The source of the volume with the revocation lists, as JSON, or nothing. */}}
{{- define "zwerm.crlSource" -}}
{{- with .Values.tls.clients.crl -}}
{{- if or .configMap .secretName -}}
{{- $items := list (dict "key" .key "path" "ca.crl") -}}
{{- dict (ternary "secret" "configMap" (empty .configMap)) (dict "name" (or .configMap .secretName) "items" $items) | toJson -}}
{{- end -}}
{{- end -}}
{{- end -}}
