{{/* The services that are clients of the cluster. They share no pod and no volume with the replica. */}}
{{- range $component := list "gateway" "ledger" "snapshots" "monitor" }}
{{- /* With --reuse-values, the defaults of a newer chart are missing. */}}
{{- $own := get $.Values $component | default dict }}
{{- if $own.enabled }}
{{- $name := printf "%s-%s" (include "quorate.name" $) $component }}
{{- $isGateway := eq $component "gateway" }}
{{- $isBackup := has $component (list "ledger" "snapshots") }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "quorate.labels" $ | nindent 4 }}
data:
  cluster.toml: | {{- $.Values.cluster | nindent 4 }}
  client.toml: |
    cluster = "cluster.toml"
    cluster_id = {{ quote $.Values.clusterId }}
    {{- if not (kindIs "invalid" $own.clientId) }}
    id = {{ int $own.clientId }}
    {{- end }}
    key = "/etc/quorate/keys/client.key"
    tls_key = "/etc/quorate/keys/client-tls.key"
    # The files of a Secret are links, and belong to root.
    insecure_key_permissions = true
---
# Scrape this name, so that a missing pod raises the alert.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}{{ if $isGateway }}-metrics{{ end }}
  labels: {{- include "quorate.labels" $ | nindent 4 }}
spec:
  selector:
    {{- include "quorate.selector" $ | nindent 4 }}
    app.kubernetes.io/component: {{ $component }}
  ports:
    - { name: metrics, port: 7400, targetPort: metrics }
---
apiVersion: apps/v1
kind: {{ ternary "StatefulSet" "Deployment" $isBackup }}
metadata:
  name: {{ $name }}
  labels: {{- include "quorate.labels" $ | nindent 4 }}
spec:
  replicas: {{ $own.replicas | default 1 }}
  {{- if $isBackup }}
  serviceName: {{ $name }}
  podManagementPolicy: Parallel
  {{- end }}
  selector:
    matchLabels:
      {{- include "quorate.selector" $ | nindent 6 }}
      app.kubernetes.io/component: {{ $component }}
  template:
    metadata:
      labels:
        {{- include "quorate.labels" $ | nindent 8 }}
        app.kubernetes.io/component: {{ $component }}
        {{- with $.Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations:
        checksum/config: {{ print $.Values.cluster $.Values.clusterId $own.clientId | sha256sum }}
        {{- with $.Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- include "quorate.pod" $ | nindent 6 }}
      containers:
        - name: {{ $component }}
          {{- include "quorate.container" $ | nindent 10 }}
          args:
            {{- if $isGateway }}
            - gateway
            {{- if $own.tlsSecret }}
            - {{ printf "--listen=%s:2379" $.Values.listenHost | quote }}
            - --tls-cert=/etc/quorate/tls/tls.crt
            - --tls-key=/etc/quorate/tls/tls.key
            {{- if not $own.passwordsOnly }}
            {{- if or (not $own.clientCaSecret) (eq $own.clientCaSecret $own.tlsSecret) }}
            {{- fail "every certificate of the clients' CA acts with your key: set gateway.clientCaSecret to a Secret of its own, or use gateway.passwordsOnly" }}
            {{- end }}
            - --tls-client-ca=/etc/quorate/client-ca/ca.crt
            {{- end }}
            {{- /* Clients that ask for the members keep only these URLs. The Service leads to all pods. */}}
            {{- range $own.advertise | default (list (printf "https://%s.%s.svc:2379" $name $.Release.Namespace)) }}
            - {{ printf "--advertise=%s" . | quote }}
            {{- end }}
            {{- else }}
            - --listen=127.0.0.1:2379
            {{- end }}
            {{- if $own.usersSecret }}
            - --users=/etc/quorate/users/users
            {{- end }}
            {{- else if not $isBackup }}
            - status
            - --watch
            - --every=30s
            {{- else }}
            {{- if eq $component "ledger" }}
            - ledger
            - follow
            {{- else }}
            - snapshot
            - schedule
            - {{ printf "--every=%s" $own.every | quote }}
            - {{ printf "--keep=%d" (int $own.keep) | quote }}
            {{- end }}
            - /var/lib/quorate/{{ $component }}
            {{- end }}
            - {{ printf "--metrics=%s:7400" $.Values.listenHost | quote }}
            - --state-dir=/var/lib/quorate
            {{- range $own.args }}
            - {{ quote . }}
            {{- end }}
          env:
            - { name: QUORATE_CONFIG, value: /etc/quorate/config/client.toml }
          ports:
            - { name: metrics, containerPort: 7400 }
            {{- if $isGateway }}
            - { name: etcd, containerPort: 2379 }
            {{- end }}
          {{- if $own.tlsSecret }}
          readinessProbe:
            tcpSocket: { port: etcd }
            periodSeconds: 5
          {{- end }}
          resources: {{- toYaml $own.resources | nindent 12 }}
          volumeMounts:
            - { name: config, mountPath: /etc/quorate/config, readOnly: true }
            - { name: keys, mountPath: /etc/quorate/keys, readOnly: true }
            - { name: state, mountPath: /var/lib/quorate }
            {{- if $own.tlsSecret }}
            - { name: tls, mountPath: /etc/quorate/tls, readOnly: true }
            {{- end }}
            {{- if $own.clientCaSecret }}
            - { name: client-ca, mountPath: /etc/quorate/client-ca, readOnly: true }
            {{- end }}
            {{- if $own.usersSecret }}
            - { name: users, mountPath: /etc/quorate/users, readOnly: true }
            {{- end }}
      volumes:
        - name: config
          configMap: { name: {{ $name }} }
        - name: keys
          secret:
            secretName: {{ quote $own.secret }}
            defaultMode: 288 # 0440
            items: [{ key: client.key, path: client.key }, { key: client-tls.key, path: client-tls.key }]
        {{- with $own.tlsSecret }}
        - name: tls
          secret: { secretName: {{ quote . }}, defaultMode: 288 }
        {{- end }}
        {{- with $own.clientCaSecret }}
        - name: client-ca
          secret: { secretName: {{ quote . }}, defaultMode: 288 }
        {{- end }}
        {{- with $own.usersSecret }}
        - name: users
          secret: { secretName: {{ quote . }}, defaultMode: 288 }
        {{- end }}
  {{- if not $isBackup }}
        - name: state
          emptyDir: {}
  {{- else }}
  volumeClaimTemplates:
    - {{- include "quorate.claim" (list "state" $own.persistence) | nindent 6 }}
  {{- end }}
{{- end }}
{{- end }}
