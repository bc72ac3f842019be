# shellcheck shell=bash
# A Kubernetes cluster of one node, with a real kubelet. It runs in namespaces and cgroups of its own, and in the
# current directory. All its processes end with this shell.
: "${packages:?run tests/external/packages/run.sh}"

daemon() { "$@" >"logs/$1" 2>&1 & }

# Keeps the kubelet from changing the host.
isolate() {
    [[ $$ == 1 ]] || fail "not in a PID namespace of its own"
    local controller target name
    mkdir lib sysctl logs logs/node
    # Only our subtree of the cgroups is visible. The rest of /sys is read-only.
    umount --recursive --lazy /sys
    mount -t sysfs -o ro sysfs /sys
    mount -t tmpfs tmpfs /sys/fs/cgroup
    while IFS=: read -r _ controller _; do
        name=${controller#name=} target=/sys/fs/cgroup/${name:-unified}
        mkdir "$target"
        case $controller in
        "") mount -t cgroup2 cgroup2 "$target" ;;
        name=*) mount -t cgroup -o "none,$controller" cgroup "$target" ;;
        *) mount -t cgroup -o "$controller" cgroup "$target" ;;
        esac
    done </proc/self/cgroup
    # Only the sysctls of the network namespace are writable. The kubelet writes its tunables to plain files.
    mount --bind /proc/sys /proc/sys
    mount --bind /proc/sys/net /proc/sys/net
    mount -o remount,bind,ro /proc/sys
    for name in vm/{overcommit_memory,panic_on_oom} kernel/{panic,panic_on_oops,keys/root_max{keys,bytes}}; do
        cat "/proc/sys/$name" >"sysctl/${name##*/}"
        mount --bind "sysctl/${name##*/}" "/proc/sys/$name"
    done
    printf 'nameserver 10.0.0.1\nsearch quorate.svc.cluster.local\n' >resolv.conf
    mount --bind resolv.conf /etc/resolv.conf
    mount -t tmpfs tmpfs /run
    mount --bind lib /var/lib
    mount --bind logs/node /var/log
    # unshare has made all mounts private, so this shares nothing with the host.
    mount --make-rshared /
    hostname node
    ip link set lo up
    ip link add eth0 type veth peer name eth1
    ip address add 10.0.0.1/24 dev eth0
    ip link set eth0 up
    ip link set eth1 up
    ip route add default dev eth0
    unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
    export HOME=$PWD KUBECONFIG=$PWD/kubeconfig
}

# Loads an image: its tag, its configuration, and its programs as NAME=FILE.
image() {
    local dir program library
    dir=$(mktemp -d -p .)
    for program in "${@:3}"; do
        install -D "${program#*=}" "$dir/root/usr/bin/${program%%=*}"
        { ldd "${program#*=}" 2>/dev/null || true; } | { grep -o '/[^ ]*' || true; } |
            while read -r library; do install -D "$library" "$dir/root$library"; done
    done
    tar -C "$dir/root" -cf "$dir/layer.tar" .
    jq -n --arg id "sha256:$(sha256sum <"$dir/layer.tar" | cut -c-64)" --arg arch "$(dpkg --print-architecture)" \
        '{architecture: $arch, os: "linux", rootfs: {type: "layers", diff_ids: [$id]}, config: {Env: ["PATH=/usr/bin"], '"$2"'}}' >"$dir/config.json"
    jq -n --arg tag "$1" '[{Config: "config.json", RepoTags: [$tag], Layers: ["layer.tar"]}]' >"$dir/manifest.json"
    tar -C "$dir" -c manifest.json config.json layer.tar | ctr -n k8s.io images import - >/dev/null
    rm -r "$dir"
}

# Stands in for CoreDNS: the name of each Service resolves to its cluster IP.
publish_names() {
    kubectl get services --all-namespaces --watch \
        -o 'jsonpath={.spec.clusterIP} {.metadata.name}.{.metadata.namespace}.svc.cluster.local{"\n"}' |
        while read -r address name; do echo "$address $name" >"names/$name" && kill -HUP "$1"; done
}

start_node() {
    mkdir cni names
    cat >cni/pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "isDefaultGateway": true, "hairpinMode": true,
  "ipam": {"type": "host-local", "subnet": "10.244.0.0/24"}}]}
END
    cat >containerd.toml <<END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1"
restrict_oom_score_adj = true # works without CAP_SYS_RESOURCE
disable_apparmor = true
cni = { bin_dir = "/usr/lib/cni", conf_dir = "$PWD/cni" }
END
    cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: { anonymous: { enabled: true }, webhook: { enabled: false } }
authorization: { mode: AlwaysAllow }
cgroupDriver: cgroupfs
clusterDNS: [10.0.0.1]
clusterDomain: cluster.local
resolvConf: ""
failSwapOn: false
oomScoreAdj: 0
imageGCHighThresholdPercent: 100
evictionHard: { memory.available: 100Mi }
volumePluginDir: /var/lib/volume-plugins
END
    echo "secret,admin,1,system:masters" >tokens
    openssl genrsa -out accounts.key 2048 2>/dev/null
    daemon containerd --config containerd.toml
    daemon etcd --data-dir etcd --unsafe-no-fsync --listen-client-urls http://127.0.0.1:12379 --advertise-client-urls http://127.0.0.1:12379
    daemon kube-apiserver --etcd-servers http://127.0.0.1:12379 --advertise-address 10.0.0.1 --cert-dir certs \
        --token-auth-file tokens --service-cluster-ip-range 10.96.0.0/24 --kubelet-preferred-address-types InternalIP \
        --service-account-issuer https://kubernetes.default.svc --service-account-key-file accounts.key \
        --service-account-signing-key-file accounts.key
    {
        kubectl config set-cluster test --server https://127.0.0.1:6443 --insecure-skip-tls-verify
        kubectl config set-credentials admin --token secret
        kubectl config set-context test --cluster test --user admin --namespace quorate
        kubectl config use-context test
    } >/dev/null
    await "containerd serves" 60 ctr version
    local idle='User: "1000", Entrypoint: ["busybox", "sleep", "86400"]'
    image localhost/pause:1 "$idle" "busybox=$(command -v busybox)"
    image localhost/billing:1 "$idle" "busybox=$(command -v busybox)" "etcdctl=$(command -v etcdctl)"
    ctr --namespace k8s.io images import "$packages"/quorate-[0-9]*-image-*.tar >/dev/null
    await "the API server serves" 120 kubectl get --raw /readyz
    daemon kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --root-ca-file certs/apiserver.crt \
        --flex-volume-plugin-dir /var/lib/volume-plugins --pvclaimbinder-sync-period 2s
    daemon kube-scheduler --kubeconfig kubeconfig --leader-elect=false
    daemon kubelet --kubeconfig kubeconfig --config kubelet.yaml --node-ip 10.0.0.1
    # The size of the connection table is global, so kube-proxy must not set it.
    daemon kube-proxy --kubeconfig kubeconfig --cluster-cidr 10.244.0.0/24 --conntrack-max-per-core 0 --oom-score-adj 0
    daemon dnsmasq --keep-in-foreground --conf-file=/dev/null --user=root --no-resolv --no-hosts --local=/#/ --addn-hosts="$PWD/names"
    local dns=$!
    await "the node is ready" 90 kubectl wait --for condition=Ready node/node --timeout 1s
    daemon publish_names "$dns"
    kubectl create namespace quorate
    kubectl label namespace quorate pod-security.kubernetes.io/enforce=restricted
    # Like block devices, and unlike hostPath, local volumes get the pod's fsGroup. None is used twice.
    for n in {1..20}; do
        mkdir -p "volumes/v$n/lost+found"
        jq -n --arg name "v$n" --arg path "$PWD/volumes/v$n" '{apiVersion: "v1", kind: "PersistentVolume", metadata: {name: $name},
            spec: {capacity: {storage: "50Gi"}, accessModes: ["ReadWriteOnce"], local: {path: $path}, nodeAffinity: {required:
            {nodeSelectorTerms: [{matchExpressions: [{key: "kubernetes.io/hostname", operator: "In", values: ["node"]}]}]}}}}'
    done | kubectl create --filename - >/dev/null
}
