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
---
# Scrape this name, so that a missing pod raises the alert. The Service above may be public, so it must not have this port.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quorate.name" . }}-metrics
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  publishNotReadyAddresses: true
  selector:
    {{- include "quorate.selector" . | nindent 4 }}
    app.kubernetes.io/component: replica
  ports:
    - { name: metrics, port: 7200, targetPort: admin }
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
