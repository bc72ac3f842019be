apiVersion: v1
kind: Service
metadata:
  name: {{ include "quorate.name" . }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  # A replica becomes ready only after its peers have reached it.
  publishNotReadyAddresses: true
  selector:
    {{- include "quorate.selector" . | nindent 4 }}
    app.kubernetes.io/component: replica
  ports:
    - { name: replica, port: {{ .Values.service.port }}, targetPort: replica }
{{- if and .Values.gateway.enabled .Values.gateway.tlsSecret }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quorate.name" . }}-gateway
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  selector:
    {{- include "quorate.selector" . | nindent 4 }}
    app.kubernetes.io/component: gateway
  ports:
    - { name: etcd, port: 2379, targetPort: etcd }
{{- end }}
