{{/* Names and labels. */}}

{{- define "zwerm.name" -}}
{{- default .Chart.Name .Values.nameOverride | trunc 50 | trimSuffix "-" -}}
{{- end -}}

{{/* The base name of all objects. The limit of 50 characters leaves room for suffixes within a 63-character label. */}}
{{- define "zwerm.fullname" -}}
{{- if .Values.fullnameOverride -}}
{{- .Values.fullnameOverride | trunc 50 | trimSuffix "-" -}}
{{- else -}}
{{- $name := include "zwerm.name" . -}}
{{- if contains $name .Release.Name -}}
{{- .Release.Name | trunc 50 | trimSuffix "-" -}}
{{- else -}}
{{- printf "%s-%s" .Release.Name $name | trunc 50 | trimSuffix "-" -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- define "zwerm.headless" -}}
{{- include "zwerm.fullname" . }}-headless
{{- end -}}

{{/*
The number of pods. If `replicas` is null, the current number is kept. Omitting the field instead would reset a release that
previously set it to the Kubernetes default of one pod.
*/}}
{{- define "zwerm.replicas" -}}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "zwerm.fullname" .) -}}
{{- if .Values.replicas -}}
{{- int .Values.replicas -}}
{{- else if $set -}}
{{- int $set.spec.replicas -}}
{{- else -}}
{{- int (.Values.cluster.bootstrapExpect | default 3) -}}
{{- end -}}
{{- end -}}

{{/* The DNS suffix of the pods: each is reachable at <pod>.<suffix>. */}}
{{- define "zwerm.podDomain" -}}
{{- printf "%s.%s.svc.%s" (include "zwerm.headless" .) .Release.Namespace .Values.cluster.domain -}}
{{- end -}}

{{- define "zwerm.serviceAccount" -}}
{{- .Values.serviceAccount.name | default (ternary (include "zwerm.fullname" .) "default" .Values.serviceAccount.create) -}}
{{- end -}}

{{- define "zwerm.image" -}}
{{- with .Values.image -}}
{{- if .digest -}}
{{- printf "%s@%s" .repository .digest | quote -}}
{{- else -}}
{{- printf "%s:%s" .repository (.tag | default $.Chart.AppVersion) | quote -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The selector labels, which must never change. */}}
{{- define "zwerm.selector" -}}
app.kubernetes.io/name: {{ include "zwerm.name" . }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{- define "zwerm.labels" -}}
{{ include "zwerm.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end -}}

{{/*
The entries of podAnnotations that make a mesh's sidecar end with its pod, or nothing. The pods of hooks get only these, because
others could inject a sidecar that never ends.
*/}}
{{- define "zwerm.nativeSidecarAnnotations" -}}
{{- with pick (.Values.podAnnotations | default dict) "sidecar.istio.io/nativeSidecar" "config.alpha.linkerd.io/proxy-enable-native-sidecar" "config.beta.linkerd.io/proxy-enable-native-sidecar" -}}
{{- toYaml . -}}
{{- end -}}
{{- end -}}

{{/* The kinds of the enabled listeners, in a fixed order. */}}
{{- define "zwerm.listening" -}}
{{- $on := list -}}
{{- range $kind := list "mqtt" "mqtts" "ws" "wss" -}}
{{- if (index $.Values.listeners $kind).enabled -}}{{- $on = append $on $kind -}}{{- end -}}
{{- end -}}
{{- $on | toJson -}}
{{- end -}}
