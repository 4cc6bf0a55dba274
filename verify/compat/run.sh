#!/usr/bin/env bash
# Tests this tree's binaries (SERIATIM_BIN, or target/debug/seriatim) against the earlier releases. README.md explains the tests.
#
#   run.sh                                    stored data, names and old clients, with the newest release's examples
#   run.sh --binaries                         also all older examples, and the tests that run old binaries, which it builds first
#   run.sh [--binaries] RELEASE [TESTS...]    one release, and only the named tests: run.sh fbb9ef8 test_stored.DirectTables
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=verify/compat/releases.sh
source verify/compat/releases.sh

if [[ ${1:-} == --binaries ]]; then shift; else with_binary=(); fi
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

for release in "${with_binary[@]}"; do
    if [[ $release == "$only"* ]]; then verify/compat/build.sh "$release"; fi
done
for release in "${releases[@]}"; do
    [[ $release == "$only"* ]] || continue
    extract_clients "$release"
    if ((${#chosen[@]} > 0)); then
        start "$release" "${chosen[@]}"
    elif [[ $release == "${releases[-1]}" || -n $only ]] || ((${#with_binary[@]} > 0)); then
        start "$release" test_stored test_programs
    else
        # Compiling the examples takes a minute for each release.
        start "$release" test_stored test_programs.OldClients test_programs.Names
    fi
done
if ((${#running[@]} == 0)); then
    echo "no release starts with $only: verify/compat/releases.txt lists them" >&2
    exit 2
fi
wait_for_tests

for release in "${with_binary[@]}"; do
    [[ $release == "$only"* && ${#chosen[@]} == 0 ]] || continue
    for tests in test_newest_{servers,logged,direct}; do start "$release" "$tests"; done
    wait_for_tests
done
exit "$code"
