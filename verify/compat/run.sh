#!/usr/bin/env bash
# Tests this tree's binaries (SERIATIM_BIN, or target/debug/seriatim) against each earlier release.
# `run.sh RELEASE [TESTS...]` takes one release, and only the named tests.
set -euo pipefail
cd "$(dirname "$0")"
./build.sh "${1:-}"

only=${1:-}
chosen=("${@:2}")

check() { # check RELEASE TESTS...
    local release=$1 tests=("${@:2}")
    [[ $release == "$only"* ]] || return 0
    if ((${#chosen[@]} > 0)); then tests=("${chosen[@]}"); fi
    PYTHONPATH=../kit:../../target/compat/$release/clients/python python3 -B -m unittest --verbose "${tests[@]}" 2>&1 |
        sed "s/^/$release: /"
}

# Side by side, since the tests mostly wait for other processes.
check 8ad96bf test_release test_tables &
checks=("$!")
check fbb9ef8 test_release test_tables &
checks+=("$!")
check d59a238 test_logged test_release.Names &
checks+=("$!")
code=0
for process in "${checks[@]}"; do wait "$process" || code=$?; done
exit "$code"
