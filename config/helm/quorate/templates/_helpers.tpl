{{/* Leaves room for the suffixes of the pod's revision label and of the services' names. */}}
{{- define "quorate.name" -}}
{{ .Release.Name | trunc 42 | trimSuffix "-" }}
{{- end }}

{{- define "quorate.selector" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The replicas of all releases for one cluster. */}}
{{- define "quorate.group" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/component: replica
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
{{- if not (contains "admin_allowed_hosts" .Values.replica.config) }}
{{- $name := printf "%s-metrics" (include "quorate.name" .) }}
{{- $qualified := printf "%s.%s" $name .Release.Namespace }}
admin_allowed_hosts = {{ list $name $qualified (print $qualified ".svc") (print $qualified ".svc.cluster.local") | toJson }}
{{- end }}
{{ .Values.replica.config }}
{{- end }}

{{/* What all pods share. */}}
{{- define "quorate.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* A volume claim: its name, and its `persistence`. */}}
{{- define "quorate.claim" -}}
{{- $persistence := index . 1 -}}
metadata:
  name: {{ index . 0 }}
spec:
  accessModes: [ReadWriteOnce]
  {{- with $persistence.storageClass }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources:
    requests: { storage: {{ quote $persistence.size }} }
{{- end }}
