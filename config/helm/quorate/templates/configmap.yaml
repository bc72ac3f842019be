apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "quorate.name" . }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
data:
  cluster.toml: | {{- .Values.cluster | nindent 4 }}
  replica.toml: | {{- include "quorate.replicaConfig" . | nindent 4 }}
