# shellcheck shell=bash
. tests/external/packages/common.sh

lintian --fail-on error "$packages"/*.deb

say "booting systemd on a throwaway copy of this host's programs"
root=$directory/root
for part in usr etc var/lib/dpkg; do
    mkdir -p "$root/$part" "$directory/upper/$part" "$directory/staging/$part"
    mount -t overlay overlay "$root/$part" \
        -o "lowerdir=/$part,upperdir=$directory/upper/$part,workdir=$directory/staging/$part"
done
for link in /bin /sbin /lib /lib64; do [[ ! -L $link ]] || cp -P "$link" "$root"; done
mkdir -p "$root"/{srv,root,var/log} && mkdir -m 1777 "$root/var/tmp"
# None of the host's services may start, and no rule for building images may stop ours.
rm -rf "$root"/etc/systemd/system/* "$root"/etc/{fstab,quorate} "$root/usr/sbin/policy-rc.d"
cp "$packages"/*.deb "$root/srv/quorate.deb"
podman run --detach --name host --network host --systemd always --cap-add SYS_ADMIN,SYS_PTRACE \
    --security-opt seccomp=unconfined --security-opt apparmor=unconfined --security-opt unmask=ALL \
    --rootfs "$root" /lib/systemd/systemd --unit=basic.target >/dev/null
as_root() { podman exec host "$@"; }
as_operator() { podman exec --workdir /etc/quorate host sh -ec "$1"; }
show_logs() { as_root journalctl --no-pager --lines 30; }
property() { as_root systemctl show --value --property "$1" "$2"; }
await "systemd has booted" 60 as_root systemctl is-active basic.target
# Credentials need this. Outside a container, systemd does it by itself.
as_root mount --make-rshared /

say "installing the package, and founding a cluster"
as_root dpkg --install /srv/quorate.deb
as_root systemd-analyze verify --man=no quorate{,-gateway,-gateway@acme-app,-ledger,-monitor,-snapshots}.service
# The other parties run outside the container.
others=(bolt cora dune)
as_operator "quorate party new acme --address localhost:7100 --dir /etc/quorate" >/dev/null
for id in 1 2 3; do
    party=${others[id - 1]}
    (cd "$directory" && "$QUORATE" party new "$party" --address "localhost:710$id" --dir "$party" >/dev/null)
    install -m 644 "$directory/$party.party" "$root/etc/quorate"
done
as_operator "quorate party assemble *.party --name trade --dir out" >/dev/null
prints "systemctl enable" as_operator "quorate party join out/cluster.toml --dir ."
for id in 1 2 3; do
    party=$directory/${others[id - 1]}
    "$QUORATE" party join "$root/etc/quorate/out/cluster.toml" --dir "$party" --admin-port "720$id" >/dev/null
    "$QUORATE" node --config "$party/config/replica.toml" >"$directory/log-$id" 2>&1 &
    pids[id]=$!
done
as_root systemctl enable --now quorate{,-gateway@acme-app,-ledger,-monitor,-snapshots}
is_ready() { curl --fail --silent 127.0.0.1:7200/readyz; }
await "the replica serves" 120 is_ready
prints "written" as_operator "quorate put acme/greeting hello --config config/client.toml"
socket=/run/quorate/acme-app/gateway.sock
etcdctl_on_socket() { etcdctl --endpoints "unix:///proc/$(podman inspect --format '{{.State.Pid}}' host)/root$socket" "$@"; }
await "the gateway serves" 60 etcdctl_on_socket put acme/etcd works
[[ ! -e $root/etc/quorate/keys/replica.key && ! -e $root/var/lib/quorate-replica/replica.key ]] ||
    fail "the first voting key must be deleted"

as_party() { "$QUORATE" "${@:2}" --config "$directory/$1/config/client.toml"; }
approve() { # PROPOSAL
    local party digest
    digest=$(as_party dune proposal show "$1" -o json | jq -r .digest)
    for party in bolt cora; do
        as_party "$party" proposal approve "$1" --digest "$digest" --admin-key "$directory/$party/keys/admin.key" >/dev/null
    done
}
await "the backups have started" 60 as_root ls /var/lib/quorate-{ledger,snapshots}/cluster.toml

say "a compromised replica reads no other key, and changes nothing that others trust"
# As the replica's user, in the host's view of the files, and in that of its unit.
escaped() { as_root runuser -u quorate -- sh -c "$1" 2>/dev/null; }
confined() { as_root nsenter --mount --target "$(property MainPID quorate)" runuser -u quorate -- sh -c "$1" 2>/dev/null; }
confined "cat /run/credentials/quorate.service/replica-tls.key /etc/quorate/config/cluster.toml" >/dev/null
escaped "touch /var/lib/quorate-replica/cluster.toml"
gateway=$(property MainPID quorate-gateway@acme-app)
for file in /etc/quorate/keys/{admin,client,client-tls,backup,acme-app}.key /var/lib/quorate-{gateway-acme-app,ledger,snapshots}/cluster.toml \
    "/proc/$gateway/root/run/credentials/quorate-gateway@acme-app.service/acme-app.key"; do
    as_root test -s "$file"
    if escaped "cat $file" || confined "cat $file"; then fail "the replica can read $file"; fi
done
ask_gateway="curl --fail --silent --noproxy '*' --unix-socket $socket localhost/version"
prints etcdserver as_root runuser -u nobody -g gw-acme-app -- sh -c "$ask_gateway"
prints "quorate_gateway_has_quorum 1" curl --silent 127.0.0.1:742/metrics
for attack in "$ask_gateway" "rm -f $socket" "mv /etc/quorate/keys /etc/quorate/moved" "mv /etc/quorate/config /etc/quorate/moved" \
    "cat /run/credentials/quorate-gateway@acme-app.service/acme-app.key" "kill $gateway" \
    "echo >>/etc/quorate/config/"{cluster,client,replica}.toml "touch /etc/quorate/"{config,keys}/new \
    "touch /var/lib/quorate-gateway-acme-app/new"; do
    if escaped "$attack" || confined "$attack"; then fail "the replica can: $attack"; fi
done
! as_root runuser -u gw-acme-app -- ls /var/lib/quorate &>/dev/null || fail "the gateway can read the replica's data"

say "the ledger and the snapshots need no script"
await "the ledger has the write" 60 prints works as_operator \
    "quorate ledger show /var/lib/quorate-ledger/ledger --key acme/etcd --config config/client.toml"
await "a valid snapshot" 120 as_operator \
    "quorate snapshot verify /var/lib/quorate-snapshots/snapshots/*.snapshot --config config/client.toml"
for port in 740 741; do prints "_time_seconds 1" curl --silent "127.0.0.1:$port/metrics"; done
takes_port() { escaped "perl -MIO::Socket::INET -e 'IO::Socket::INET->new(LocalPort => $1, Listen => 1, ReuseAddr => 1) or die'"; }
as_root systemctl stop quorate-ledger
takes_port 7400
! takes_port 740 || fail "the replica can fake the metrics of the ledger"
as_root systemctl start quorate-ledger

say "each service saves new epochs, and the replica restarts after a crash"
as_party dune member move 3 --address localhost:7113 --admin-key "$directory/dune/keys/admin.key" >/dev/null
approve dune/1
for service in replica gateway-acme-app ledger monitor snapshots; do
    await "the $service has saved the new address" 120 grep -q localhost:7113 "$root/var/lib/quorate-$service/cluster.toml"
done
! grep -q localhost:7113 "$root/etc/quorate/config/cluster.toml" || fail "a service has written the configuration"
as_root systemctl kill --signal KILL quorate
await "systemd restarts the replica" 60 prints 1 property NRestarts quorate
await "the replica serves again" 120 is_ready

say "an upgrade restarts nothing, and unusable files cause no restart"
before=$(property MainPID quorate)
prints "one replica at a time" as_root dpkg --install /srv/quorate.deb
prints "$before" property MainPID quorate
echo "unknown = 1" >>"$root/etc/quorate/config/replica.toml"
as_root systemctl restart quorate
await "the unit fails" 60 prints failed property SubState quorate
prints 7 property ExecMainStatus quorate
sed -i '$d' "$root/etc/quorate/config/replica.toml"
as_root systemctl start quorate

say "a purge stops the replica, and keeps keys and data"
prints "Kept /var/lib/quorate" as_root dpkg --purge quorate
for unit in quorate quorate-gateway@acme-app; do prints inactive property ActiveState $unit; done
[[ -s $root/etc/quorate/keys/admin.key && -s $root/var/lib/quorate/states.redb ]] || fail "keys or data are gone"
