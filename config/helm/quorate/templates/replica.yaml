apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "quorate.name" . }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  # Never more: a second pod with the same key would be a faulty replica.
  replicas: 1
  serviceName: {{ include "quorate.name" . }}
  # Lets an upgrade replace a pod that is not ready, such as one that waits for its first key.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "quorate.selector" . | nindent 6 }}
      app.kubernetes.io/component: replica
  template:
    metadata:
      labels:
        {{- include "quorate.labels" . | nindent 8 }}
        app.kubernetes.io/component: replica
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations:
        kubectl.kubernetes.io/default-container: replica
        checksum/config: {{ print (include "quorate.replicaConfig" .) .Values.cluster | sha256sum }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      # A primary hands over before it stops, which takes at most one view-change timeout.
      terminationGracePeriodSeconds: 60
      affinity:
        {{- with .Values.affinity }}
        {{- toYaml . | nindent 8 }}
        {{- else }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "quorate.group" $ | nindent 20 }}
        {{- end }}
      initContainers:
        # With an empty volume, this waits until an operator sends the first voting key or permits a recovery.
        - name: prepare
          {{- include "quorate.container" . | nindent 10 }}
          args: [volume, prepare, --cluster, /etc/quorate/config/cluster.toml]
          {{- if not .Values.replica.address }}
          env:
            - { name: QUORATE_FOUNDER, value: {{ int .Values.replica.id | quote }} }
          {{- end }}
          resources: {{- toYaml .Values.replica.resources | nindent 12 }}
          volumeMounts:
            - { name: config, mountPath: /etc/quorate/config, readOnly: true }
            - { name: data, mountPath: /var/lib/quorate }
      containers:
        - name: replica
          {{- include "quorate.container" . | nindent 10 }}
          args: [node, --config, /etc/quorate/config/replica.toml]
          ports:
            - { name: replica, containerPort: 7100 }
            - { name: admin, containerPort: 7200 }
          # /livez depends only on this process: a restart would not repair the cluster. A large state takes long to load.
          startupProbe:
            httpGet: { path: /livez, port: admin }
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 720
          livenessProbe:
            httpGet: { path: /livez, port: admin }
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: admin }
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {{- toYaml .Values.replica.resources | nindent 12 }}
          volumeMounts:
            - { name: config, mountPath: /etc/quorate/config, readOnly: true }
            - { name: replica-keys, mountPath: /etc/quorate/keys, readOnly: true }
            - { name: data, mountPath: /var/lib/quorate }
      volumes:
        - name: config
          configMap: { name: {{ include "quorate.name" . }} }
        - name: replica-keys
          secret:
            secretName: {{ quote .Values.replica.secret }}
            defaultMode: 288 # 0440
            items: [{ key: replica-tls.key, path: replica-tls.key }]
  volumeClaimTemplates:
    - {{- include "quorate.claim" (list "data" .Values.persistence) | nindent 6 }}
