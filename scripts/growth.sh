#!/bin/bash
# Measures on this machine how the cost of requests grows with the number of replicas, the size of
# values, the number of keys and the number of clients, and the effect of each byzantine primary.
# Writes the tables to docs/growth.md, with charts beside it.
#
# Usage: scripts/growth.sh [FOLDER]     default: docs
#
# Environment variables with their defaults: REPLICAS "4 7 10 13", BYTES "16 256 4096 65536 1048576",
# KEYS "10000 100000 1000000" (10000000 needs 16 GiB of memory), CLIENTS 1,4,16,64,256,1000,2000,
# BEHAVIOURS (all), PARTS "replicas values keys clients behaviours", SECONDS_EACH 10, WARM_UP 3,
# LOAD "--clients 16 --in-flight 4", BASE_PORT 24100, QUORATE (the program; default: build it),
# TMPDIR. QUICK=1 tests the script in a few minutes; its figures mean nothing.
#
# All processes use loopback addresses, and the script stops all that it started.
set -euo pipefail
cd "$(dirname "$0")/.."

if [[ -n ${QUICK:-} ]]; then
    REPLICAS=${REPLICAS:-4 7} BYTES=${BYTES:-16 65536} KEYS=${KEYS:-1000 20000}
    CLIENTS=${CLIENTS:-1,16,64} BEHAVIOURS=${BEHAVIOURS:-equivocating slow-primary}
    SECONDS_EACH=${SECONDS_EACH:-2} WARM_UP=${WARM_UP:-1}
fi
read -ra replicas <<<"${REPLICAS:-4 7 10 13}"
read -ra sizes <<<"${BYTES:-16 256 4096 65536 1048576}"
read -ra states <<<"${KEYS:-10000 100000 1000000}"
read -ra parts <<<"${PARTS:-replicas values keys clients behaviours}"
read -ra load <<<"${LOAD:---clients 16 --in-flight 4}"
clients=${CLIENTS:-1,4,16,64,256,1000,2000}
seconds=${SECONDS_EACH:-10}
warm_up=${WARM_UP:-3}
max_wait=3600

out=${1:-docs}
folder=$(mktemp -d)
# shellcheck source=scripts/local-cluster.sh
source scripts/local-cluster.sh
running=
stop_bench() { if [[ -n $running ]]; then kill "$running" 2>/dev/null || true; wait "$running" 2>/dev/null || true; fi; }
trap 'stop_bench; end_all; rm -rf "$folder"' EXIT
trap 'exit 130' INT TERM

# Runs 'quorate bench'. A signal to this script stops it and its replicas.
bench() {
    TMPDIR=$folder "$QUORATE" bench --seconds "$seconds" --warm-up "$warm_up" -o json "$@" \
        >"$folder/result" &
    running=$!
    if ! wait "$running"; then running=; return 1; fi
    running=
    result=$(<"$folder/result")
}

# Prints a field of the last run, by its path, as a whole number.
of() { jq -r "(.runs[0] | $1) // 0 | floor" <<<"$result"; }
per_s() { of .throughput; }
p50() { jq -r '.runs[0].latency_us.p50 / 1000' <<<"$result"; }
p99() { jq -r '.runs[0].latency_us.p99 / 1000' <<<"$result"; }
longest() { jq -r '.runs[0].latency_us.max / 1000' <<<"$result"; }
pause() { jq -r '.runs[0].longest_pause_us / 1000' <<<"$result"; }
# Totals of all replicas for each request: processor time in microseconds, bytes sent, bytes written.
cpu() { of '[.replicas[].cpu_us_per_operation] | add'; }
sent() { of .sent_bytes_per_operation; }
written() { of '[.replicas[].written_bytes_per_operation] | add'; }
peak() { of '[.replicas[].peak_memory_bytes] | max / 1048576'; }

write() { printf '%s\n' "$@" >>"$out/growth.md"; }
row() {
    local line='|' cell
    for cell in "$@"; do line+=" $cell |"; done
    write "$line"
}
point() { local file=$1 IFS=$'\t'; shift; printf '%s\n' "$*" >>"$folder/$file"; }

# Draws a chart from a file of points. Arguments: name, title, x axis, y axis, names of the lines.
draw() {
    awk -v title="$2" -v x_name="$3" -v y_name="$4" -v names="$5" -f scripts/plot.awk \
        "$folder/$1" >"$out/growth-$1.svg"
    write "" "![$2](growth-$1.svg)"
}

with_replicas() {
    write "" "## Replicas" "" "Puts of 100 bytes, \`quorate bench --replicas N ${load[*]}\`." ""
    row replicas "faults tolerated" "requests/s" "p50 ms" "p99 ms" "CPU µs, total" "per replica" "bytes sent, total" "per replica"
    row --- --- --- --- --- --- --- --- ---
    local n
    for n in "${replicas[@]}"; do
        say "$n replicas"
        bench --replicas "$n" "${load[@]}"
        row "$n" $(((n - 1) / 3)) "$(per_s)" "$(p50)" "$(p99)" "$(cpu)" $(($(cpu) / n)) "$(sent)" \
            $(($(sent) / n))
        point replicas "$n" "$(per_s)" "$(cpu)" "$(sent)"
    done
    draw replicas "Cost of a request by number of replicas" replicas "" \
        "requests/s,CPU µs,bytes sent"
}

with_values() {
    write "" "## Size of values" "" "\`quorate bench --value-bytes B ${load[*]}\`. The bytes written are those that" \
        "the system counts for the processes. If its page cache uses large pages, this is many times the bytes that reach" \
        "the disk." ""
    row bytes "requests/s" "MB/s" "p50 ms" "p99 ms" "CPU µs, total" "bytes sent, total" "bytes written, total"
    row --- --- --- --- --- --- --- ---
    local bytes
    for bytes in "${sizes[@]}"; do
        say "values of $bytes bytes"
        # Large values get fewer keys, so that they fit into memory.
        local keys=$((256000000 / (bytes + 1000)))
        bench --value-bytes "$bytes" --keys $((keys < 10000 ? keys : 10000)) "${load[@]}"
        row "$bytes" "$(per_s)" "$(awk "BEGIN { printf \"%.1f\", $(per_s) * $bytes / 1e6 }")" \
            "$(p50)" "$(p99)" "$(cpu)" "$(sent)" "$(written)"
        point values "$bytes" "$(per_s)" "$(cpu)" "$(sent)"
    done
    draw values "Cost of a request by size of its value" bytes "" \
        "requests/s,CPU µs,bytes sent"
}

with_keys() {
    write "" "## Keys in the state" "" \
        "Values of 100 bytes. All keys are written first. Then puts to random keys are measured, in a closed" \
        "loop and at 1,000 requests per second by 16 clients. A pause is the longest time without any answer;" \
        "it shows whether checkpoints block requests. Afterwards, one replica is killed and restarted." ""
    row keys "requests/s" "p50 ms" "p99 ms" "pause ms" "at 1,000/s: p99 ms" "pause ms" "restart s" \
        "of which disk" "memory MiB"
    row --- --- --- --- --- --- --- --- --- ---
    local keys began again closed
    for keys in "${states[@]}"; do
        say "$keys keys"
        rm -rf "$folder/cluster"
        make_cluster 16
        start_all
        bench --cluster "$folder/cluster" --keys "$keys" --fill "${load[@]}"
        closed=("$(per_s)" "$(p50)" "$(p99)" "$(pause)")
        bench --cluster "$folder/cluster" --keys "$keys" --clients 16 --rate 1000
        await "replica 3 has all" "$max_wait" has_all 3
        local memory
        memory=$(memory 3)
        end 3 KILL
        began=$(now)
        start 3
        await "replica 3 serves" "$max_wait" ready 3
        again=$(seconds_between "$began" "$(now)")
        row "$keys" "${closed[@]}" "$(p99)" "$(pause)" "$again" \
            "$(sed -n 's/.*took_ms=\([0-9]*\).*/\1/p' "$folder/log-3") ms" "$memory"
        point keys "$keys" "${closed[0]}" "$(pause)" "$(awk "BEGIN { print $again * 1000 }")" "$memory"
        end_all
    done
    draw keys "Effect of the number of keys" keys "" \
        "puts/s,longest pause at 1000/s ms,restart ms,memory MiB"
}

with_clients() {
    write "" "## Clients" "" "Puts of 100 bytes, \`quorate bench --clients $clients\`, one request per" \
        "client in flight." ""
    row clients "requests/s" "p50 ms" "p99 ms" "max ms" "CPU µs, total" "memory MiB"
    row --- --- --- --- --- --- ---
    say "clients: $clients"
    bench --clients "$clients"
    local all=$result each
    while IFS= read -r each; do
        result=$each
        row "$(of .clients)" "$(per_s)" "$(p50)" "$(p99)" "$(longest)" "$(cpu)" "$(peak)"
        point clients "$(of .clients)" "$(per_s)" "$(p50)" "$(p99)"
    done < <(jq -c '.runs[] | {runs: [.]}' <<<"$all")
    draw clients "Throughput and latency" clients "" "requests/s,p50 ms,p99 ms"
}

with_behaviours() {
    write "" "## Byzantine primary" "" \
        "Replica 0, the primary of view 0, runs each byzantine behaviour in turn, under the same load. The slowest" \
        "is first. \`none\` is a correct primary." ""
    row behaviour "requests/s" "p50 ms" "p99 ms" "max ms" "errors"
    row --- --- --- --- --- ---
    local behaviours behaviour
    behaviours=${BEHAVIOURS:-$("$QUORATE" byzantine-node --list | awk 'NR > 1 { print $1 }')}
    : >"$folder/behaviours"
    for behaviour in none $behaviours; do
        say "behaviour: $behaviour"
        local byzantine=()
        [[ $behaviour == none ]] || byzantine=(--byzantine "0=$behaviour")
        if bench "${load[@]}" "${byzantine[@]}"; then
            point behaviours "$behaviour" "$(per_s)" "$(p50)" "$(p99)" "$(longest)" \
                "$(of '[.errors[]] | add')"
        else
            point behaviours "$behaviour" 0 - - - "no answers"
        fi
    done
    local fields
    while IFS=$'\t' read -ra fields; do row "${fields[@]}"; done \
        < <(sort -t $'\t' -k 2,2n "$folder/behaviours")
}

command -v jq >/dev/null || fail "needs jq: apt-get install jq"
provide_quorate
ulimit -n "$(ulimit -H -n)"
mkdir -p "$out"
{
    echo "# Growth"
    echo
    echo "Measured on $(git rev-parse --short HEAD), with $(nproc) cores ($(sed -n 's/^model name\s*: //p' /proc/cpuinfo | head -1)) for all"
    echo "replicas and clients together, by \`SECONDS_EACH=$seconds WARM_UP=$warm_up PARTS=\"${parts[*]}\" scripts/growth.sh\`."
    echo "Compare by ratio within one run."
} >"$out/growth.md"
for part in "${parts[@]}"; do "with_$part"; done
say "written: $out/growth.md"
