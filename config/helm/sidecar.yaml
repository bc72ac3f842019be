# The gateway as a sidecar of an application, which finds etcd at 127.0.0.1:2379. See config/helm/README.md.
# Replace the images, the id of the cluster, and the names of the Secret and the ConfigMap, which you create with:
#
#   kubectl create secret generic billing-quorate --from-file=client.key=keys/acme-billing.key \
#       --from-file=client-tls.key=keys/acme-billing-tls.key
#   kubectl create configmap quorate-cluster --from-file=config/cluster.toml
apiVersion: v1
kind: ConfigMap
metadata:
  name: billing-quorate
data:
  client.toml: |
    cluster = "cluster.toml"
    cluster_id = "ef3617f105dd9024ac30facbd0fc0015aa88926f1065f62caf1848ac386d8d3f"
    key = "../keys/client.key"
    tls_key = "../keys/client-tls.key"
    # The files of a Secret are links, and belong to root.
    insecure_key_permissions = true
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: billing
spec:
  replicas: 2
  selector:
    matchLabels: { app: billing }
  template:
    metadata:
      labels: { app: billing }
    spec:
      securityContext:
        runAsNonRoot: true
        fsGroup: 65532
        seccompProfile: { type: RuntimeDefault }
      initContainers:
        # A sidecar starts before the application, and stops after it. It has no probes: the kubelet cannot reach
        # the pod's loopback, and restarting the gateway would not repair the cluster.
        - name: gateway
          restartPolicy: Always
          image: localhost/quorate:0.9.0
          args:
            - gateway
            - --listen=127.0.0.1:2379
            - --config=/etc/quorate/config/client.toml
            - --state-dir=/var/lib/quorate
            - --advertise=http://127.0.0.1:2379
          resources:
            requests: { cpu: 100m, memory: 512Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: quorate-config, mountPath: /etc/quorate/config, readOnly: true }
            - { name: quorate-keys, mountPath: /etc/quorate/keys, readOnly: true }
            - { name: quorate-state, mountPath: /var/lib/quorate }
      containers:
        - name: billing
          image: localhost/billing
          env:
            - { name: ETCD_ENDPOINTS, value: "http://127.0.0.1:2379" }
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
      volumes:
        - name: quorate-config
          projected:
            sources:
              - configMap: { name: billing-quorate }
              - configMap: { name: quorate-cluster }
        - name: quorate-keys
          secret: { secretName: billing-quorate, defaultMode: 288 } # 0440
        - name: quorate-state
          emptyDir: {}
