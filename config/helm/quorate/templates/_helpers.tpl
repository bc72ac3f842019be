{{/* Leaves room for the suffixes of the pod's revision label and of the gateway's Service. */}}
{{- define "quorate.name" -}}
{{ .Release.Name | trunc 52 | trimSuffix "-" }}
{{- end }}

{{- define "quorate.selector" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "quorate.group" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/part-of: {{ .Values.group | quote }}
{{- end }}

{{- define "quorate.labels" -}}
{{ include "quorate.selector" . }}
app.kubernetes.io/part-of: {{ .Values.group | quote }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* What all containers share. */}}
{{- define "quorate.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{- define "quorate.replicaConfig" -}}
cluster = "/var/lib/quorate/config/cluster.toml"
cluster_id = {{ quote .Values.clusterId }}
id = {{ int .Values.replica.id }}
{{- with .Values.replica.address }}
address = {{ quote . }}
{{- end }}
key = "/var/lib/quorate/keys/replica.key"
tls_key = "/etc/quorate/keys/replica-tls.key"
# The files of a Secret are links, and belong to root.
insecure_key_permissions = true
data = "/var/lib/quorate/data"
listen = "{{ .Values.listenHost }}:7100"
admin = "{{ .Values.listenHost }}:7200"
{{ .Values.replica.config }}
{{- end }}

{{- define "quorate.clientConfig" -}}
cluster = "/var/lib/quorate/config/cluster.toml"
cluster_id = {{ quote .Values.clusterId }}
id = {{ int .Values.gateway.clientId }}
key = "/etc/quorate/keys/client.key"
tls_key = "/etc/quorate/keys/client-tls.key"
insecure_key_permissions = true
{{- end }}
