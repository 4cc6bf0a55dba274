# shellcheck shell=bash
# Functions for the checks of the packages, which print each command before its output.

fail() { echo "FAILED: $1" >&2; exit 1; }

show() {
    local word line='$'
    for word; do
        if [[ $word == *[\ \(\|#]* ]]; then line+=" '$word'"; else line+=" $word"; fi
    done
    echo "$line"
}

run() { show "$@"; "$@"; }

expect() { # expect PATTERN COMMAND...: the command succeeds, and a whole line of its output matches
    local pattern=$1 output code=0
    shift
    show "$@"
    output=$("$@") || code=$?
    echo "$output"
    ((code == 0)) || fail "exit code $code"
    grep -qxE -- "$pattern" <<<"$output" || fail "no line matches: $pattern"
}
