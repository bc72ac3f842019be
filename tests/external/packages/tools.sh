# shellcheck shell=bash
# Functions that install the tools for the tests with containers, unless they are there.
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
export PATH=$target/tools/packaging/bin:$PATH:/usr/sbin

# Each argument is PROGRAM:PACKAGE.
missing() {
    local tool
    for tool in "$@"; do command -v "${tool%:*}" >/dev/null || echo "${tool#*:}"; done
}

from_debian() {
    local names
    mapfile -t names < <(missing "$@")
    ((${#names[@]} > 0)) || return 0
    # Another script may be installing, too.
    local apt=(apt-get -qq -o DPkg::Lock::Timeout=300)
    ((EUID == 0)) || apt=(sudo "${apt[@]}")
    "${apt[@]}" update || true
    DEBIAN_FRONTEND=noninteractive "${apt[@]}" install -y --no-install-recommends "${names[@]}" >/dev/null
}

from_conda() {
    local names prefix=$target/tools/packaging
    mapfile -t names < <(missing "$@")
    ((${#names[@]} > 0)) || return 0
    # `micromamba create` would refuse a directory in which Debian's tools are already unpacked.
    mkdir -p "$prefix/conda-meta"
    micromamba install --quiet --yes --prefix "$prefix" --channel conda-forge "${names[@]}"
}

# Debian's packages of these tools would install and start services, so they are only unpacked.
unpack_from_debian() {
    local package=$1 program directory=$target/tools/packaging
    ! command -v "$2" >/dev/null || return 0
    mkdir -p "$directory/bin" "$directory/$package"
    (cd "$directory/$package" &&
        { apt-get -qq download "$package" || { apt-get -qq update && apt-get -qq download "$package"; }; } &&
        dpkg-deb --extract ./*.deb . && for program in "${@:2}"; do ln -s "$PWD/usr/bin/$program" ../bin/; done)
}
