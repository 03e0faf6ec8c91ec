{{- if .Values.serviceMonitor.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "zwerm.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "zwerm.labels" . | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  # Select the headless Service, so that pods that are not ready are scraped too.
  selector:
    matchLabels:
      {{- include "zwerm.selector" . | nindent 6 }}
      app.kubernetes.io/component: headless
  endpoints:
    - port: http
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval }}
      {{- if .Values.http.certificateSecret.name }}
      scheme: https
      tlsConfig:
        # Prometheus connects to the IP addresses of the pods, which all have the same wildcard certificate.
        serverName: {{ include "zwerm.fullname" . }}-0.{{ include "zwerm.podDomain" . }}
        ca:
          secret:
            name: {{ .Values.http.certificateSecret.name }}
            key: {{ .Values.http.certificateSecret.caKey }}
      {{- end }}
{{- end }}
