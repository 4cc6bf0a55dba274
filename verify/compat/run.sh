#!/usr/bin/env bash
# Tests this tree's binaries (SERIATIM_BIN, or target/debug/seriatim) against the earlier releases. README.md explains the tests.
# `run.sh RELEASE [TESTS...]` takes one release, and only the named tests: run.sh fbb9ef8 test_stored.DirectTables
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=verify/compat/releases.sh
source verify/compat/releases.sh

only=${1:-}
chosen=("${@:2}")
running=()

# The groups of tests run side by side, since they mostly wait for other processes.
start() { # start COMMIT TESTS...
    python_of "$1" -m unittest --verbose "${@:2}" 2>&1 | sed "s/^/${1:0:7}: /" &
    running+=("$!")
}

if [[ $newest == "$only"* ]]; then verify/compat/build.sh; fi
for release in "${releases[@]}"; do
    [[ $release == "$only"* ]] || continue
    extract_client "$release"
    if ((${#chosen[@]} > 0)); then
        start "$release" "${chosen[@]}"
        continue
    fi
    start "$release" test_stored test_programs
    if [[ $release == "$newest" ]]; then
        start "$release" test_newest_servers
        start "$release" test_newest_logged
        start "$release" test_newest_direct
    fi
done
if ((${#running[@]} == 0)); then
    echo "no release starts with $only: verify/compat/releases.txt lists them" >&2
    exit 2
fi

code=0
for process in "${running[@]}"; do wait "$process" || code=$?; done
exit "$code"
