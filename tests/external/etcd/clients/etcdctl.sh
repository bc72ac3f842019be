#!/usr/bin/env bash
# The commands of etcdctl, against the server in $1. Prints the same for each server that has begun empty.
export ETCDCTL_ENDPOINTS=$1
ctl() { echo "\$ $*"; timeout 20 etcdctl "$@" 2>&1 | sed 's/^{"level".*//; /^$/d'; }

ctl put a 1
ctl put a 2 --prev-kv
ctl put b 3
ctl get a
ctl get "" --prefix --keys-only
ctl get a --rev=2
ctl get a z --sort-by=KEY --order=DESCEND --limit=1
printf 'value("a") = "2"\n\nput c 4\nget a\n\nget b\n\n' | ctl txn
printf 'create("c") = "0"\n\nput c 5\n\nget c\n\n' | ctl txn
ctl watch a z --rev=2 --prev-kv >"$2/watch" &
sleep 1
ctl del b --prev-kv
lease=$(timeout 20 etcdctl lease grant 100 | cut -d' ' -f2)
ctl put d 6 --lease="$lease" | sed "s/$lease/LEASE/g"
ctl lease timetolive "$lease" --keys | sed "s/$lease/LEASE/g; s/remaining([0-9]*s)/remaining/"
ctl lease list | sed "s/$lease/LEASE/g"
ctl lease keep-alive --once "$lease" | sed "s/$lease/LEASE/g"
ctl lease revoke "$lease" | sed "s/$lease/LEASE/g"
ctl get d
ctl lock work echo locked
echo '$ elect leader me'
timeout 5 etcdctl elect leader me 2>&1 | sed 's#/[0-9a-f]*$#/LEASE#'
# These leases would end during the next comparison, and not with both servers at the same time.
timeout 20 etcdctl lease list | tail -n +2 | while read -r rest; do
    timeout 20 etcdctl lease revoke "$rest" </dev/null >/dev/null
done
ctl compaction 3
ctl get a --rev=2
ctl endpoint health | sed 's/.* is/is/; s/took = .*//'
ctl endpoint status -w fields | sed 's/ : .*//'
ctl alarm list
kill %1 2>/dev/null
wait
cat "$2/watch"
