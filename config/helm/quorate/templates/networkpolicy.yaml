{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "quorate.name" . }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "quorate.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # The replica and the gateway authenticate their callers themselves.
    - ports: [{ port: 7100 }, { port: 2379 }]
    {{- with .Values.networkPolicy.metricsFrom }}
    - ports: [{ port: 7200 }, { port: 7400 }]
      from: {{- toYaml . | nindent 8 }}
    {{- end }}
{{- end }}
