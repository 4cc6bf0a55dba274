#!/usr/bin/env bash
# Tests this tree's binaries (SERIATIM_BIN, or target/debug/seriatim) against the earlier releases. README.md explains the tests.
#
#   run.sh                                    the stored data of all releases, and the newest release's handbook
#   run.sh --binaries                         also killed migrations, and a rolling upgrade from that release's binary
#   run.sh [--binaries] RELEASE [TESTS...]    one release, and only the named tests: run.sh fbb9ef8 test_stored.DirectTables
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=verify/upgrades/releases.sh
source verify/upgrades/releases.sh

with_binary=false
if [[ ${1:-} == --binaries ]]; then with_binary=true && shift; fi
only=${1:-}
chosen=("${@:2}")
running=()
code=0

# The groups of tests run side by side, since they mostly wait for other processes.
start() { # start COMMIT TESTS...
    python_of "$1" -m unittest --verbose "${@:2}" 2>&1 | sed "s/^/${1:0:7}: /" &
    running+=("$!")
}

# The tests with binaries wait for those before them, because all together would run too many servers for a small machine.
wait_for_tests() {
    local process
    for process in "${running[@]}"; do wait "$process" || code=$?; done
    running=()
}

if $with_binary; then verify/upgrades/build.sh; fi
for release in "${releases[@]}"; do
    [[ $release == "$only"* ]] || continue
    # The workers of this release get no jobs any more, so the newest client works on its data.
    if [[ $release == d8ee047* ]]; then client_release=$newest; else client_release=$release; fi
    if [[ $client_release != "${extracted:-}" ]]; then extract_clients "$client_release"; fi
    extracted=$client_release
    if ((${#chosen[@]} > 0)); then
        start "$release" "${chosen[@]}"
    else
        start "$release" test_stored
        if [[ $release == "$newest" ]]; then start "$release" test_handbook; fi
        if [[ $release == "$newest" ]]; then start "$release" test_migration; fi
    fi
done
if ((${#running[@]} == 0)); then
    echo "no release starts with $only: verify/upgrades/releases.txt lists them" >&2
    exit 2
fi
wait_for_tests

if $with_binary && [[ $newest == "$only"* && ${#chosen[@]} == 0 ]]; then
    start "$newest" test_killed_migration
    wait_for_tests
    start "$newest" test_rolling
    wait_for_tests
fi
exit "$code"
