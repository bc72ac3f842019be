# shellcheck shell=bash
# Gives a test a temporary $directory and a podman of its own, and removes both at the end.
# The test must be in its own network and mount namespaces.
directory=$(mktemp -d)
# shellcheck source=tests/external/support.sh
. tests/external/support.sh
ip link set lo up
mount -t tmpfs -o mode=755 tmpfs "$directory"
touch "$directory/log-none"
for private in /run/containers /run/netns; do mkdir -p "$private" && mount -t tmpfs tmpfs "$private"; done

show_logs() {
    local container
    for container in $(podman ps --all --format '{{.Names}}'); do
        echo "== $container"
        podman logs --tail 10 "$container"
    done
}

clean_up() {
    (($? == 0)) || show_logs >&2 || true
    podman kill --all >/dev/null || true
    podman rm --all --depend --force --time 0 &>/dev/null || true
    end_all
    # When a container has ended, its monitor runs podman once more, which would create its files again below the mount.
    for _ in {1..300}; do
        # shellcheck disable=SC2062 # The pattern comes from a pipe, so that grep does not find its own command line.
        grep --quiet --no-messages --fixed-strings --file=<(echo "$directory/storage") /proc/[0-9]*/cmdline || break
        sleep 0.1
    done
    cd / && umount --lazy "$directory" && rmdir "$directory"
}
trap clean_up EXIT
trap 'exit 130' INT TERM

# These settings also work where the host is itself a container, or has both versions of cgroups.
export CONTAINERS_CONF=$directory/containers.conf CONTAINERS_STORAGE_CONF=$directory/storage.conf
cat >"$CONTAINERS_CONF" <<END
[containers]
default_ulimits = ["nofile=$(ulimit -Hn):$(ulimit -Hn)", "nproc=4096:4096"]
log_driver = "k8s-file"
http_proxy = false
[network]
network_backend = "netavark"
network_config_dir = "$directory/networks"
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
tmp_dir = "$directory/podman"
lock_type = "file"
END
printf '[storage]\ndriver = "overlay"\ngraphroot = "%s"\nrunroot = "%s"\n' "$directory/storage" "$directory/run" \
    >"$CONTAINERS_STORAGE_CONF"
unset http_proxy https_proxy HTTP_PROXY HTTPS_PROXY
