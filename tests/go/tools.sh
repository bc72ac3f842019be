# Shell functions that build the Go module, for scripts that run in the root of the repository.

go_binaries=$(realpath -m "${CARGO_TARGET_DIR:-target}/go/bin")

# Runs `go build` or `go test` in the module: that command, and its arguments.
# Compiling costs more CPU time than these tests, so nothing is optimized. All builds must use the same flags, or they
# share no compiled packages.
run_go() {
    command -v go >/dev/null || { echo "Go is missing; install Go 1.26 or later" >&2; return 1; }
    CGO_ENABLED=0 GOGC=400 go -C tests/go "$1" -gcflags='all=-N -l -dwarf=false' -ldflags='-s -w' "${@:2}"
}

# Builds the etcd of go.mod, unless $ETCD names another one.
provide_etcd() {
    if [[ -z ${ETCD:-} ]]; then
        ETCD=$go_binaries/etcd
        run_go build -o "$ETCD" go.etcd.io/etcd/server/v3
    fi
    export ETCD
}

# Builds the etcdctl of go.mod, and puts it first in PATH.
provide_etcdctl() {
    run_go build -o "$go_binaries/etcdctl" go.etcd.io/etcd/etcdctl/v3
    PATH=$go_binaries:$PATH
}
