# shellcheck shell=bash
. tests/external/packages/common.sh

(cd "$packages" && sha256sum --check --quiet SHA256SUMS)
prints "quorate " "$QUORATE" --version

say "the build names its binary and its dependencies, and has no path of its machine"
digest=$(sha256sum <"$QUORATE" | cut -d ' ' -f 1)
grep --quiet --line-regexp "bin/quorate: $digest" "$packages/BUILD-INFO"
jq --exit-status --arg digest "$digest" '.metadata.component.hashes[0].content == $digest
    and any(.components[]; .name == "ed25519-dalek")' "$packages"/quorate-[0-9]*.cdx.json >/dev/null
! grep --quiet --fixed-strings -e "$PWD" -e /registry/src/ "$QUORATE" || fail "the binary has a path of this machine"

say "only the edition for tests can misbehave"
for command in demo dev byzantine-node; do prints "unrecognized subcommand" "$QUORATE" "$command"; done
mkdir "$directory/dev"
tar --extract --file "$packages"/quorate-dev-*.tar.gz --directory "$directory/dev" --strip-components 1
prints "nothing was lost" "$directory/dev/bin/quorate" demo --once --dir "$directory/demo"

say "its image serves through published ports, as docs/reference/dev.md says"
load_image quorate-dev
# shellcheck disable=SC2046
podman run $(sed -n '/^docker run/,/[^\\]$/{s/^docker run//; s/\\$//; p}' docs/reference/dev.md) >/dev/null
await "it prints its addresses" 60 prints '"gateway"' podman logs quorate
etcdctl put greeting hello
token=$(podman logs quorate | jq --raw-output .token)
prints '"liars":[]' curl --silent --header "Authorization: Bearer $token" localhost:7080/api/liars
podman stop quorate >/dev/null

say "each command has a man page"
commands=$("$QUORATE" -h | sed -n 's/^  \([a-z][a-z-]*\)  .*/\1/p')
[[ -n $commands ]] || fail "the help lists no commands"
for command in $commands; do
    prints "quorate-$command" man --manpath "$directory/tarball/share/man" "quorate-$command"
done
prints "-F _quorate" bash -c ". '$directory/tarball/share/bash-completion/completions/quorate' && complete -p quorate"

say "host names resolve without the sources in nsswitch.conf"
echo "hosts: other" >"$directory/nsswitch.conf"
echo "127.0.0.1 replica.test" >"$directory/hosts"
mount --bind "$directory/nsswitch.conf" /etc/nsswitch.conf
mount --bind "$directory/hosts" /etc/hosts
"$QUORATE" init --dir "$directory/cluster" --host replica.test --base-port "$base_port" >/dev/null
for id in 0 1 2 3; do
    "$QUORATE" node --config "$directory/cluster/config/replica-$id.toml" >"$directory/log-$id" 2>&1 &
    pids[id]=$!
done
for id in 0 1 2 3; do await "replica $id serves" 120 ready "127.0.0.1:$((base_port + 100 + id))"; done
umount /etc/nsswitch.conf
prints "written" "$QUORATE" put --config "$directory/cluster/config/client-0.toml" greeting hello

say "the wheel installs without a compiler, names its licences, and reads from that cluster"
pip3 install --quiet --no-index --target "$directory/python" "$packages"/quorate_client-*.whl
grep --quiet --recursive '^pyo3 v' "$directory"/python/quorate_client-*.dist-info/licenses
python3 -m zipfile --extract "$packages"/quorate_client-*.whl "$directory/wheel"
! grep --recursive --files-with-matches --fixed-strings -e "$PWD" -e /registry/src/ "$directory/wheel" ||
    fail "these files of the wheel have a path of this machine"
prints "hello" env PYTHONPATH="$directory/python" QUORATE_CONFIG="$directory/cluster/config/client-0.toml" \
    python3 -c 'from quorate_client import Client; print(Client().get("greeting").text)'
