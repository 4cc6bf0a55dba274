#!/usr/bin/env bash
# Tests this tree's binary (SERIATIM_BIN, or target/debug/seriatim) with unchanged Tephra clients.
# Arguments go to Maven and select the newest client alone, for example: run.sh -Dtest=KillsUnderLoadTest -Dkills=30
set -euo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)
SERIATIM_BIN=$(realpath -e "${SERIATIM_BIN:-$root/target/debug/seriatim}")
export SERIATIM_BIN

run() { # run CLIENT_VERSION ARGUMENTS...
    echo "Tephra client $1"
    # Maven runs for seconds, so the optimising compiler would only cost time.
    MAVEN_OPTS="${MAVEN_OPTS:-} -XX:TieredStopAtLevel=1" mvn --batch-mode --no-transfer-progress \
        --file "$root/verify/tephra/pom.xml" "-Dtephra.version=$1" "${@:2}" compiler:testCompile surefire:test |
        sed -u '/\[INFO\] Tests run/b; /\[INFO\]/d'
}

run 0.16.1 "$@"
if (($# == 0)); then
    # The last client that commits with canCommitTx and commitTx, and the last that starts with startShortTimeout.
    run 0.12.0-incubating -Pold-client
    run 0.9.0-incubating -Pold-client
fi
