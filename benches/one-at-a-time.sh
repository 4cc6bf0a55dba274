#!/usr/bin/env bash
# P19: counts the instructions of an embedded begin and commit under valgrind, and fails at 10 % above the baseline.
set -euo pipefail
cd "$(dirname "$0")/.."
baseline=3900 transactions=20000 target=${CARGO_TARGET_DIR:-target}

cargo build --quiet --release -p seriatim-benches --bin one-at-a-time
valgrind --quiet --tool=callgrind --toggle-collect='one_at_a_time::counted' --callgrind-out-file="$target/one-at-a-time.out" \
    "$target/release/one-at-a-time" "$transactions"
each=$(($(sed -n 's/^totals: //p' "$target/one-at-a-time.out") / transactions))
echo "P19: $each instructions for each transaction; the baseline is $baseline"
((each > 0 && each <= baseline * 11 / 10))
