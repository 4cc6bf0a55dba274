#!/usr/bin/env bash
# Tests this tree's binary (SERIATIM_BIN, or target/debug/seriatim) as the transaction manager of HBase 2.4 with Phoenix 5.1.
#
#     JAVA_HOME=/path/to/jdk8 verify/tephra/phoenix/run.sh [--control] [SCENARIO...]
#
# Prints one line for each scenario, and exits with 0 if all pass. --control runs them against Tephra's own service.
# Needs Java 8 in JAVA_HOME, Maven with JDK 25 on the PATH, unshare, ip and 3 GB of memory.
# Logs and data stay in target/phoenix/run until the next run.
set -euo pipefail
root=$(cd "$(dirname "$0")/../../.." && pwd)
out=$root/target/phoenix
binary=$(realpath -m "${SERIATIM_BIN:-$root/target/debug/seriatim}")
cd "$root/verify/tephra/phoenix"

fail() {
    echo "$1" >&2
    exit 2
}

if [[ -z ${JAVA_HOME:-} || $("$JAVA_HOME/bin/java" -version 2>&1) != *'version "1.8.'* ]]; then
    fail "HBase 2.4 needs an old Java: set JAVA_HOME to a JDK 8, such as conda-forge's openjdk=8"
fi
[[ -x $binary || ${1:-} == --control ]] || fail "$binary is missing: build it, or set SERIATIM_BIN"

# Hadoop looks up host names and opens many ports. With only a loopback interface, none of that leaves the machine.
# The PID namespace ends every process when the run ends.
isolated=(unshare --map-root-user --net --uts --pid --mount-proc --kill-child
    sh -c 'PATH=$PATH:/usr/sbin; ip link set lo up && hostname localhost && exec "$@"' sh)
"${isolated[@]}" true || fail "cannot isolate the cluster: install unshare and ip, and allow user namespaces"

# Maven runs on the system's JDK, which has the system's certificates and can compile for Java 8.
mkdir -p "$out"
env -u JAVA_HOME mvn --batch-mode --ignore-transitive-repositories >"$out/build.log" 2>&1 || fail "the build failed: see $out/build.log"

rm -rf "$out/run"
mkdir -p "$out/run/tmp"
cp log4j.properties "$out/classes"
cd "$out/run"
# The run is too short for the optimising compiler to pay off.
CLASSPATH=$out/classes:$(<"$out/classpath") SERIATIM_BIN=$binary exec "${isolated[@]}" \
    "$JAVA_HOME/bin/java" -Xmx2g -XX:TieredStopAtLevel=1 -Djava.net.preferIPv4Stack=true -Djava.io.tmpdir="$PWD/tmp" \
    -Dhandbook="$root/docs/tephra.md" seriatim.phoenix.Main "$@" 2>cluster.log
