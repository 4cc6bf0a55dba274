#!/usr/bin/env bash
# Records where a command of this project spends its time, as a flame graph: perf/flame.sh OUT.svg COMMAND...
#
#   perf/flame.sh p1.svg seriatim-perf benchmarks --only P1
#   perf/flame.sh server.svg seriatim serve --data /tmp/log   (put it under load from elsewhere, then stop it)
#
# Samples a software clock at 999 Hz of CPU time, because many virtual machines have no hardware counters. Builds with
# frame pointers, into target/flame.
set -euo pipefail
if (($# < 2)); then
    sed -n '2,7s/^# \{0,1\}//p' "$0"
    exit 2
fi
out=$(realpath -m "$1")
program=$2
shift 2
cd "$(dirname "$0")/.."

if ! command -v perf >/dev/null; then
    apt-get update -qq && apt-get install -y -qq --no-install-recommends linux-perf >/dev/null
fi
tools=$PWD/target/tools
if ! [ -x "$tools/bin/inferno-flamegraph" ]; then
    cargo install --quiet --locked --root "$tools" --target-dir target/tools-build inferno --version 0.12.8
fi
case $program in
    seriatim) package=seriatim-cli ;;
    *) package=$program ;;
esac
RUSTFLAGS="-C force-frame-pointers=yes" cargo build --quiet --profile profiling --target-dir target/flame -p "$package"

recorded=$(mktemp)
trap 'rm -f "$recorded"' EXIT
# Keep the recording if a signal stops the command.
perf record --quiet -e cpu-clock -F 999 --call-graph fp -o "$recorded" -- "target/flame/profiling/$program" "$@" || true
perf script -i "$recorded" 2>/dev/null | "$tools/bin/inferno-collapse-perf" --quiet >"$recorded.folded"
"$tools/bin/inferno-flamegraph" --title "$program $*" "$recorded.folded" >"$out"
rm -f "$recorded.folded"
echo "wrote $out"
