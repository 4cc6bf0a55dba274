# shellcheck shell=bash
# What `check` and the build scripts of the adapter and the benchmark share. They call javac directly, which is faster than Maven.
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
out=$root/target/clients/java
# For programs that run for seconds.
quick=(-XX:TieredStopAtLevel=1 -XX:+UseSerialGC)

# compile OUTPUT CLASSPATH SOURCES [OPTION...]: does nothing if OUTPUT is newer than its sources and the library.
compile() {
    local sources
    if [[ -e $1.stamp && -z $(find "$3" "$root"/clients/java/{src/main,tools.sh} -newer "$1.stamp") ]]; then return; fi
    rm -rf "$1" "$1.stamp"
    mkdir -p "$1"
    mapfile -t sources < <(find "$3" -name '*.java')
    javac "${quick[@]/#/-J}" --release 25 -Xlint:all -Werror -d "$1" -cp "$2" "${@:4}" "${sources[@]}"
    touch "$1.stamp"
}

compile_library() {
    compile "$out/classes" "$out/classes" "$root/clients/java/src/main/java" -Xdoclint:all,-missing
}

maven() {
    MAVEN_OPTS="${MAVEN_OPTS:-} ${quick[*]}" mvn --batch-mode --no-transfer-progress --quiet "$@"
}

# dependencies POM DIRECTORY: copies the jars that the POM names, unless they are there.
dependencies() {
    if [[ $2 -nt $1 ]]; then return; fi
    rm -rf "$2"
    maven --file "$1" "-Doutput=$out/maven" "-DoutputDirectory=$2" dependency:copy-dependencies
    touch "$2"
}

# launcher NAME JAVA_ARGUMENT...: writes the executable $out/NAME. $JAVA selects another runtime.
launcher() {
    # shellcheck disable=SC2016
    printf '#!/usr/bin/env bash\nexec "${JAVA:-java}"%s "$@"\n' "$(printf ' %q' "${@:2}")" >"$out/$1"
    chmod +x "$out/$1"
}
