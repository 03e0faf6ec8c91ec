{{- if .Values.connectors.definitions -}}
{{- $https := .Values.http.certificateSecret.name -}}
# Applies `connectors.definitions`. It is retried until the cluster is ready, and kept with its log until the next run.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "zwerm.fullname" . }}-connectors
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "zwerm.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  backoffLimit: 6
  template:
    metadata:
      labels:
        # These differ from the selector labels, so that the Services do not route to this pod.
        app.kubernetes.io/name: {{ include "zwerm.name" . }}-connectors
        app.kubernetes.io/instance: {{ .Release.Name }}
      {{- with include "zwerm.nativeSidecarAnnotations" . }}
      annotations:
        {{- . | nindent 8 }}
      {{- end }}
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        {{- include "zwerm.podSecurityContext" . | nindent 8 }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ . }}
        {{- end }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: apply
          image: {{ include "zwerm.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [ctl, connector, apply, /etc/zwerm/config/connectors.toml{{ if .Values.connectors.prune }}, --prune{{ end }}]
          env:
            # The certificate for HTTPS is valid for the names of the pods, but not for that of their Service.
            - name: ZWERM_HTTP
              value: http{{ if $https }}s{{ end }}://{{ include "zwerm.fullname" . }}-0.{{ include "zwerm.podDomain" . }}:{{ int .Values.httpPort }}
            - name: ZWERM_TOKEN_FILE
              value: /etc/zwerm/token/token
            {{- if $https }}
            - name: ZWERM_CAFILE
              value: /etc/zwerm/https/ca.crt
            {{- end }}
          resources:
            requests:
              cpu: 10m
              memory: 32Mi
            limits:
              memory: 128Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: config
              mountPath: /etc/zwerm/config
              readOnly: true
            - name: token
              mountPath: /etc/zwerm/token
              readOnly: true
            {{- if $https }}
            - name: https
              mountPath: /etc/zwerm/https
              readOnly: true
            {{- end }}
      volumes:
        - name: config
          configMap:
            name: {{ include "zwerm.fullname" . }}
        - name: token
          secret:
            secretName: {{ .Values.http.tokenSecret.name }}
            defaultMode: 0440
            items:
              - key: {{ .Values.http.tokenSecret.key }}
                path: token
        {{- if $https }}
        - name: https
          secret:
            secretName: {{ $https }}
            items:
              - key: {{ .Values.http.certificateSecret.caKey }}
                path: ca.crt
        {{- end }}
{{- end }}
