# shellcheck shell=bash
# The environment of one test, which is already in its own network and mount namespaces.
: "${packages:?run tests/external/packages/run.sh}"
folder=$(mktemp -d)
# shellcheck source=tests/external/local-cluster.sh
. tests/external/local-cluster.sh
ip link set lo up
mount -t tmpfs -o mode=755 tmpfs "$folder"
touch "$folder/log-none"
for directory in /run/containers /run/netns; do mkdir -p "$directory" && mount -t tmpfs tmpfs "$directory"; done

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
    cd / && umount --lazy "$folder" && rmdir "$folder"
}
trap clean_up EXIT
trap 'exit 130' INT TERM

# These settings also work where the host is itself a container, or has both versions of cgroups.
export CONTAINERS_CONF=$folder/containers.conf CONTAINERS_STORAGE_CONF=$folder/storage.conf
cat >"$CONTAINERS_CONF" <<END
[containers]
default_ulimits = ["nofile=$(ulimit -Hn):$(ulimit -Hn)", "nproc=4096:4096"]
log_driver = "k8s-file"
http_proxy = false
[network]
network_backend = "netavark"
network_config_dir = "$folder/networks"
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
tmp_dir = "$folder/podman"
lock_type = "file"
END
printf '[storage]\ndriver = "overlay"\ngraphroot = "%s"\nrunroot = "%s"\n' "$folder/storage" "$folder/run" \
    >"$CONTAINERS_STORAGE_CONF"
unset http_proxy https_proxy HTTP_PROXY HTTPS_PROXY

mkdir "$folder/tarball"
tar --extract --file "$packages"/*.tar.gz --directory "$folder/tarball" --strip-components 1
QUORATE=$folder/tarball/bin/quorate

# Requires that a command prints a text: the text, the command.
prints() {
    local text=$1 output
    shift
    output=$("$@" 2>&1) || true
    [[ $output == *"$text"* ]] || { say "'$*' should print '$text', but printed: $output"; return 1; }
}

load_image() { podman load --quiet --input "$packages"/*-image-*.tar >/dev/null; }
