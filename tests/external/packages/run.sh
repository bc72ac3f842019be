#!/usr/bin/env bash
# Tests the packages by running them.
#
# Usage: tests/external/packages/run.sh install     installs the missing tools for `cargo xtask dist` and for the tests
#        tests/external/packages/run.sh lint        checks alerts, chart, units and workflows; needs no packages
#        tests/external/packages/run.sh install-for-lint   installs only the tools for that
#        tests/external/packages/run.sh [TEST...]   tests what `cargo xtask dist` has built; needs root
#
# Tests: tarball   checksums, the edition for tests and its image, man pages, completions, host names without the host's libraries,
#                  and the Python wheel
#        debian    lintian; founds a cluster with the package under a real systemd; attacks, upgrades and purges it
#        compose   starts the Compose file; checks the alerts and the dashboard with a real Prometheus
#        helm      runs the chart on a real kubelet: drains, restarts and a lost volume under load; needs cgroup v1
#
# The tests run in their own network and mount namespaces, with their own container storage.
# Tools come from Debian and conda-forge.
set -euo pipefail
cd "$(dirname "$0")/../../.."
# shellcheck source=tests/external/packages/tools.sh
. tests/external/packages/tools.sh
packages=$target/packages script=tests/external/packages/run.sh

install_for_lint() {
    from_conda helm:kubernetes-helm actionlint:actionlint shellcheck:shellcheck &&
        unpack_from_debian prometheus promtool && from_debian systemd-analyze:systemd
}

install_all() {
    install_for_lint && unpack_from_debian prometheus prometheus &&
        from_conda docker-compose:docker-compose kube-apiserver:kubernetes-server=1.34.3 kubectl:kubernetes-client=1.34.3 \
            kubelet:kubernetes-node=1.34.3 etcd:etcd maturin:maturin &&
        unpack_from_debian containerd containerd ctr containerd-shim-runc-v2 &&
        from_debian podman:podman runc:runc /usr/lib/podman/netavark:netavark /usr/lib/podman/aardvark-dns:aardvark-dns \
            iptables:iptables ip:iproute2 lintian:lintian man:man-db jq:jq curl:curl openssl:openssl \
            etcdctl:etcd-client strip:binutils /usr/lib/cni/bridge:containernetworking-plugins dnsmasq:dnsmasq-base \
            busybox:busybox-static pip3:python3-pip
}

unavailable() {
    echo "cannot install the tools for the packages" >&2
    exit 1
}

lint() {
    local unit version chart=(config/helm/quorate --set-file cluster=config/examples/cluster.toml
        --set-string "clusterId=$(sed -n 's/^cluster_id = "\(.*\)"/\1/p' config/examples/replica-0.toml)"
        --set "image.repository=quorate,replica.id=0,replica.secret=keys")
    promtool check config <(sed "s|ALERTS|$PWD/config/prometheus/alerts.yml|" config/prometheus/prometheus.yml)
    promtool test rules config/prometheus/alerts.test.yml
    PYTHONPATH=tests/external python3 -B tests/external/operators/story.py --coverage
    helm lint --strict --quiet "${chart[@]}"
    helm lint --strict --quiet "${chart[@]}" --set monitor.enabled=true,monitor.secret=keys,podDisruptionBudget.enabled=true,podDisruptionBudget.minAvailable=3 \
        --set ledger.enabled=true,ledger.secret=keys,snapshots.enabled=true,snapshots.clientId=0,snapshots.secret=keys \
        --set gateway.enabled=true,gateway.clientId=0,gateway.secret=keys,gateway.tlsSecret=tls,gateway.usersSecret=users \
        --set gateway.clientCaSecret=clients
    if helm template "${chart[@]}" --set gateway.enabled=true,gateway.clientId=0,gateway.secret=keys,gateway.tlsSecret=tls &>/dev/null; then
        echo "the chart must require a CA that is only for the gateway's clients" >&2
        exit 1
    fi
    for unit in config/systemd/*.service; do
        # This one only runs systemd-sysusers.
        [[ $unit == *-user@.service ]] || systemd-analyze security --offline=true --threshold=29 "$unit" | tail -n 1
    done
    actionlint .github/workflows/*.yml
    shellcheck --external-sources tests/external/{packages,operators}/*.sh config/debian/{postinst,prerm,postrm}
    version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
    if grep -E 'localhost/quorate:|^(appV|v)ersion:' config/container/compose.yaml config/helm/sidecar.yaml \
        config/helm/quorate/Chart.yaml | grep -vF "$version"; then
        echo "these lines must name version $version, as Cargo.toml does" >&2
        exit 1
    fi
}

# Runs a command for at most half an hour, in a new child of each cgroup of this process.
in_own_cgroups() {
    local controller path group groups=() status=0
    while IFS=: read -r _ controller path; do
        controller=${controller#name=}
        group=/sys/fs/cgroup/${controller:-unified}$path/quorate-test-$$
        mkdir "$group" && groups+=("$group")
        [[ $controller != cpuset ]] || cp "$group"/../cpuset.{cpus,mems} "$group"
    done </proc/self/cgroup
    (
        for group in "${groups[@]}"; do echo "$BASHPID" >"$group/cgroup.procs"; done
        exec timeout --foreground --signal KILL 30m "$@"
    ) || status=$?
    # The kernel needs a moment to end the processes of a namespace.
    for _ in {1..30}; do
        [[ -z $(find "${groups[@]}" -depth -type d ! -delete -print 2>/dev/null) ]] && break
        sleep 1
    done
    return "$status"
}

case ${1:-} in
    install) install_all || unavailable; exit ;;
    install-for-lint) install_for_lint || unavailable; exit ;;
    lint) install_for_lint || unavailable; lint; exit ;;
    tarball | debian | compose | helm) ;;
    '') set -- tarball debian compose helm ;;
    *) sed -n '/^# Usage/,/^set/{/^#/s/^# \{0,1\}//p}' "$0" >&2; exit 2 ;;
esac

if [[ -z ${QUORATE_IS_ISOLATED:-} ]]; then
    [[ -e $packages/SHA256SUMS ]] || { echo "no packages: run 'cargo xtask dist' first" >&2; exit 1; }
    ((EUID == 0)) || { echo "the tests need root, for namespaces and containers" >&2; exit 1; }
    install_all || unavailable
    export QUORATE_IS_ISOLATED=1
    for test in "$@"; do
        if [[ $test != helm ]]; then
            unshare --net --mount "$script" "$test"
        elif [[ -d /sys/fs/cgroup/memory ]]; then
            in_own_cgroups unshare --net --mount --pid --cgroup --uts --ipc --kill-child --mount-proc "$script" helm
        else
            # These tests may skip nothing else.
            echo "SKIPPED helm: its kubelet is confined by cgroup v1, and this host has only v2" >&2
        fi
    done
    exit
fi
# shellcheck source=/dev/null
. "tests/external/packages/$1.sh"
say "$1: passed"
