#!/usr/bin/env bash
# Records where a program spends its time, as a flame graph.
#
#   perf/flame.sh OUT.svg --pid PID [SECONDS]     a process that is running, such as a server under load; 10 s by default
#   perf/flame.sh OUT.svg --bench FILE [FILTER]   the microbenchmarks of benches/benches/FILE.rs that match, 5 s each
#   perf/flame.sh OUT.svg PROGRAM [ARGUMENT...]   a program of this project, such as `seriatim-perf benchmarks --only P1`
#
# Needs `perf` and `inferno`, and installs nothing. Samples a software clock, because many virtual machines have no
# hardware counters. A PROGRAM is built with frame pointers, into target/flame. The other two forms take the binary as it
# is, and have perf copy its stacks, so they sample less often.
set -euo pipefail
if (($# < 2)) || { [[ $2 == --* ]] && (($# < 3)); }; then
    sed -n '2,10s/^# \{0,1\}//p' "$0"
    exit 2
fi
out=$(realpath -m "$1")
shift
title=$*
cd "$(dirname "$0")/.."
# Earlier versions of this script have installed inferno there.
PATH=$PATH:$PWD/target/tools/bin

require() { # require PROGRAM HOW_TO_INSTALL
    command -v "$1" >/dev/null || { echo "$1 is missing; install it with: $2" >&2 && exit 1; }
}
require perf "apt-get install linux-perf"
require inferno-flamegraph "cargo install --locked inferno"

copied_stacks=(-F 199 --call-graph dwarf)
case $1 in
    --pid)
        kill -0 "$2" 2>/dev/null || { echo "no process $2 of this user is running" >&2 && exit 1; }
        target=("${copied_stacks[@]}" -p "$2" -- sleep "${3:-10}")
        ;;
    --bench)
        built=$(cargo bench -p seriatim-benches --bench "$2" --no-run --message-format json-render-diagnostics)
        program=$(grep -F '"kind":["bench"]' <<<"$built" | sed -n 's/.*"executable":"\([^"]*\)".*/\1/p')
        target=("${copied_stacks[@]}" -- "$program" --bench --profile-time 5 "${@:3}")
        ;;
    *)
        package=$1
        if [ "$1" = seriatim ]; then package=seriatim-cli; fi
        RUSTFLAGS="-C force-frame-pointers=yes" cargo build --quiet --profile profiling --target-dir target/flame -p "$package"
        target=(-F 999 --call-graph fp -- "target/flame/profiling/$1" "${@:2}")
        ;;
esac

recorded=$(mktemp)
trap 'rm -f "$recorded" "$recorded".*' EXIT
# Keep the recording if a signal stops the command.
perf record --quiet -e cpu-clock -o "$recorded" "${target[@]}" || true
perf script --no-inline -i "$recorded" 2>/dev/null | inferno-collapse-perf --quiet >"$recorded.folded" || true
if ! [ -s "$recorded.folded" ]; then
    echo "perf has recorded nothing: put the program under load, or allow perf with: sysctl kernel.perf_event_paranoid=1" >&2
    exit 1
fi
inferno-flamegraph --title="$title" "$recorded.folded" >"$out"
echo "wrote $out"
