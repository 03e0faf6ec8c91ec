{{- include "zwerm.check" . -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "zwerm.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "zwerm.labels" . | nindent 4 }}
data:
  zwerm.toml: |
    # node.name and cluster.advertise come from the environment of each pod.
    {{- include "zwerm.config" . | nindent 4 }}
{{/* Separates the two parts with a blank line. */}}
    {{- include "zwerm.formation" . | nindent 4 }}
  {{- with .Values.connectors.definitions }}
  connectors.toml: {{ . | toJson }}
  {{- end }}
