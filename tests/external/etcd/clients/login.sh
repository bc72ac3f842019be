#!/usr/bin/env bash
# Logs in as the user `app` over TLS, writes a key, and prints the value that a watch reports.
#
# Usage: login.sh CLIENTS go|python|node|java ADDRESS CA PASSWORD      CLIENTS is where run.sh has installed them
set -euo pipefail
here=$(dirname "$0")
clients=$1
language=$2
shift 2

case $language in
    go)
        export ETCDCTL_ENDPOINTS=https://$1 ETCDCTL_CACERT=$2 ETCDCTL_USER=app:$3
        revision=$(etcdctl put go works --write-out fields | sed -n 's/^"Revision" : //p')
        # A failing command is the only way to end a watch of etcdctl.
        etcdctl watch go --rev "$revision" -- false 2>/dev/null | sed -n 3p || true
        ;;
    python) PYTHONPATH=$clients/py python3 "$here/login.py" "$@" ;;
    node) node "$clients/js/login.mjs" "$@" ;;
    java) java -cp "$clients/java/*" "$here/java/Login.java" "$@" ;;
esac
