# shellcheck shell=bash
. tests/external/packages/common.sh

(cd "$packages" && sha256sum --check --quiet SHA256SUMS)
prints "quorate " "$QUORATE" --version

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
start_all
umount /etc/nsswitch.conf
prints "written" "$QUORATE" put --config "$directory/cluster/config/client-0.toml" greeting hello
