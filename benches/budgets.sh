#!/usr/bin/env bash
# Counts the instructions of four whole operations under valgrind, and fails if one is over its limit. See README.md.
set -euo pipefail
cd "$(dirname "$0")/.."
programs=${CARGO_TARGET_DIR:-target}/release
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
code=0

hold() { # hold NAME INSTRUCTIONS LIMIT
    local verdict=within
    if (($2 == 0 || $2 > $3)); then verdict="NOT within" code=1; fi
    echo "$1: $2 instructions, $verdict the limit of $3"
}

count_sequencer() {
    local baseline=3900 transactions=20000 total
    valgrind --quiet --tool=callgrind --toggle-collect='one_at_a_time::counted' --callgrind-out-file="$scratch/one-at-a-time" \
        "$programs/one-at-a-time" "$transactions"
    total=$(sed -n 's/^totals: //p' "$scratch/one-at-a-time")
    hold "P19, an embedded begin and commit" $((total / transactions)) $((baseline * 11 / 10))
}

count_tables() {
    local attempt counts transfer
    # Exit code 75 says that the machine has stalled the server until a transaction timed out.
    for attempt in 1 2 3; do
        mkdir "$scratch/tables-$attempt"
        counts=$("$programs/table-instructions" "$scratch/tables-$attempt") && break
        (($? == 75 && attempt < 3)) || exit 1
    done
    transfer=$(sed -n 's/^transfer //p' <<<"$counts")
    hold "a transfer in the table server, with its applying" "$transfer" 30500
    hold "the same transfer if it is serializable" "$(sed -n 's/^serializable //p' <<<"$counts")" $((transfer * 115 / 100))
    hold "a cached get in the table server" "$(sed -n 's/^get //p' <<<"$counts")" 3000
}

features=tables
if [ "${1:-}" = --sequencer ]; then features= && shift; fi
cargo build --quiet --release -p seriatim-benches --features "$features" --bins
if [ "${1:-}" = --build-only ]; then exit; fi
count_sequencer
if [ "$features" = tables ]; then count_tables; fi
exit "$code"
