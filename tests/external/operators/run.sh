#!/usr/bin/env bash
# Follows the operators' guides on containers with systemd, under load and watched by Prometheus. Needs root.
#
# Usage: tests/external/operators/run.sh [--hold] [CHAPTER...]                 with what `cargo xtask dist` has built
#        tests/external/operators/run.sh --binary FILE [--hold] [CHAPTER...]   with this binary and the units in config
#        tests/external/operators/run.sh --install                             only installs the tools
#
# By default, the packages get the whole story, and a binary the part that CI runs. The chapter `all` stands for the whole
# story, and a wrong name lists the others. Each of them can run alone. The chapter `upgrade` is a story of its own,
# in which the previous release founds the cluster, and it needs the packages.
# With --hold, the hosts keep running after the story has ended or failed, so that you can look around.
# story.py tells the story, and guide.py explains how a page marks its commands.
set -euo pipefail
cd "$(dirname "$0")/../../.."
# shellcheck source=tests/external/packages/tools.sh
. tests/external/packages/tools.sh

if [[ -z ${QUORATE_IS_ISOLATED:-} ]]; then
    ((EUID == 0)) || { echo "the story needs root, for namespaces and containers" >&2; exit 1; }
    # Unlike OpenSSH's server, these packages start no service on this machine.
    from_debian dropbear:dropbear-bin /usr/lib/sftp-server:openssh-sftp-server scp:openssh-client rsync:rsync \
        podman:podman runc:runc /usr/lib/podman/netavark:netavark ip:iproute2 systemd-analyze:systemd \
        curl:curl jq:jq etcdctl:etcd-client faketime:faketime
    unpack_from_debian prometheus promtool
    unpack_from_debian prometheus-alertmanager amtool
    [[ ${1:-} != --install ]] || exit 0
    if [[ " $* " != *" --binary "* ]]; then
        [[ -e $target/packages/SHA256SUMS ]] || { echo "no packages: run 'cargo xtask dist' first" >&2; exit 1; }
        cargo build --quiet --locked --package quorate
        set -- --packages "$target/packages" --dynamic "$target/debug/quorate" --previous "$(tests/external/previous-release.sh)" "$@"
    fi
    QUORATE_IS_ISOLATED=1 exec unshare --net --mount tests/external/operators/run.sh "$@"
fi

# shellcheck source=tests/external/packages/podman.sh
. tests/external/packages/podman.sh
# The story prints the logs of its services by itself.
show_logs() { true; }
PYTHONPATH=tests/external python3 -B -u tests/external/operators/story.py \
    --directory "$directory" --tools "$target/tools/packaging" "$@"
