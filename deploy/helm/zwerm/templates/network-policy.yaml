{{- if .Values.networkPolicy.enabled -}}
# Only nodes may reach the cluster port. It carries Raft traffic and forwarded messages, and is unauthenticated in
# plaintext mode.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "zwerm.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "zwerm.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "zwerm.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        {{- range include "zwerm.listening" . | fromJsonArray }}
        - port: {{ . }}
        {{- end }}
      {{- with .Values.networkPolicy.clients }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    - ports:
        - port: http
      {{- with .Values.networkPolicy.http }}
      from:
        {{- toYaml . | nindent 8 }}
        {{- if $.Values.connectors.definitions }}
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: {{ include "zwerm.name" $ }}-connectors
              app.kubernetes.io/instance: {{ $.Release.Name }}
        {{- end }}
      {{- end }}
    - ports:
        - port: cluster
      from:
        - podSelector:
            matchLabels:
              {{- include "zwerm.selector" . | nindent 14 }}
    {{- with .Values.networkPolicy.extraIngress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- if kindIs "slice" .Values.networkPolicy.egress }}
---
# Egress rules for the nodes, the `helm test` pod and the hook for connectors.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "zwerm.fullname" . }}-egress
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "zwerm.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/instance: {{ .Release.Name }}
    matchExpressions:
      - key: app.kubernetes.io/name
        operator: In
        values: [{{ include "zwerm.name" . }}, {{ include "zwerm.name" . }}-test, {{ include "zwerm.name" . }}-connectors]
  policyTypes: [Egress]
  egress:
    - ports:
        - port: 53
          protocol: UDP
        - port: 53
          protocol: TCP
    - to:
        - podSelector:
            matchLabels:
              {{- include "zwerm.selector" . | nindent 14 }}
    {{- if or .Values.serviceAccount.readsStatefulSet .Values.serviceAccount.readsNodes }}
    - ports:
        - port: 443
        - port: 6443
    {{- end }}
    {{- with .Values.networkPolicy.egress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}
{{- end }}
