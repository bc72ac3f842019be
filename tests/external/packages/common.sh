# shellcheck shell=bash
# The environment of one test, which is already in its own network and mount namespaces.
: "${packages:?run tests/external/packages/run.sh}"
# shellcheck source=tests/external/packages/podman.sh
. tests/external/packages/podman.sh

mkdir "$directory/tarball"
tar --extract --file "$packages"/quorate-[0-9]*.tar.gz --directory "$directory/tarball" --strip-components 1
QUORATE=$directory/tarball/bin/quorate

# Requires that a command prints a text: the text, the command.
prints() {
    local text=$1 output
    shift
    output=$("$@" 2>&1) || true
    [[ $output == *"$text"* ]] || { say "'$*' should print '$text', but printed: $output"; return 1; }
}

load_image() { podman load --quiet --input "$packages/${1:-quorate}"-[0-9]*-image-*.tar >/dev/null; }
