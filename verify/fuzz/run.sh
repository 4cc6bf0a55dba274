#!/usr/bin/env bash
# Fuzzes one target: verify/fuzz/run.sh TARGET [RUNS] [OPTION OF LIBFUZZER...]
# Inputs that add coverage are saved beside it in corpus/TARGET, and a failing input as crash-*. CORPUS names another directory than corpus.
set -euo pipefail
cd "$(dirname "$0")"
target=${1:?"segment, image, events, requests, replies, tables or tephra"} runs=${2:-1000000}
shift $(($# < 2 ? $# : 2))

# LLVM's coverage pass also works on a stable toolchain; counters and comparisons guide the mutation.
export RUSTFLAGS="--cfg fuzzing -Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
-Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
-Cllvm-args=-sanitizer-coverage-trace-compares -Ccodegen-units=1"
host=$(rustc -vV | sed -n 's/^host: //p')
cargo build --release --quiet --target "$host" --target-dir ../../target/fuzz --bin "$target"
corpus=${CORPUS:-corpus}/$target
mkdir -p "$corpus"
exec "../../target/fuzz/$host/release/$target" -runs="$runs" -max_len=4096 -timeout=10 -rss_limit_mb=2048 -print_final_stats=1 \
    "$@" "$corpus"
