# shellcheck shell=bash
# What the `check` of each client shares. It defines check_lint, check_test and check_package, and then calls check_parts.
# The server is $SERIATIM_BIN. `package` writes to $SERIATIM_PACKAGES, by default target/packages.
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
SERIATIM_BIN=$(realpath -m "${SERIATIM_BIN:-$root/target/debug/seriatim}")
export SERIATIM_BIN
packages=$(realpath -m "${SERIATIM_PACKAGES:-$root/target/packages}")

show() {
    echo "\$ $*"
    "$@"
}

# Sets `address`, and `scratch` to a temporary directory. The server and the directory last until the calling shell exits.
start_server() {
    scratch=$(mktemp -d)
    "$SERIATIM_BIN" serve --data "$scratch/data" --listen 127.0.0.1:0 --admin off --ports-file "$scratch/ports" --conflict-index-mb 4 \
        --no-busy-poll >"$scratch/log" 2>&1 &
    server=$!
    trap 'kill "$server" && wait "$server" || cat "$scratch/log"; rm -rf "$scratch"' EXIT
    until [[ -s $scratch/ports ]]; do kill -0 "$server" && sleep 0.05 || exit 1; done
    address=$(sed -n 's/.*"client": *"\([^"]*\)".*/\1/p' "$scratch/ports")
}

# check_parts [lint|test|package]...: by default all three.
check_parts() {
    local part
    (($#)) || set -- lint test package
    for part; do
        [[ $part =~ ^(lint|test|package)$ ]] || { echo "usage: $0 [lint|test|package]..." >&2 && exit 2; }
    done
    mkdir -p "$packages"
    for part; do "check_$part"; done
}
