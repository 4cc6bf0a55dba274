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

# start_server [tables]: sets `address`, and `scratch` to a temporary directory. Servers and directory last until the calling shell exits.
servers=()
start_server() {
    ((${#servers[@]})) || scratch=$(mktemp -d)
    local data=$scratch/data-${#servers[@]} command=(serve --conflict-index-mb 4 --no-busy-poll)
    [[ ${1:-} != tables ]] || command=(tables serve)
    "$SERIATIM_BIN" "${command[@]}" --data "$data" --listen 127.0.0.1:0 --admin off --ports-file "$data.ports" >>"$scratch/log" 2>&1 &
    servers+=($!)
    trap 'kill "${servers[@]}" && wait "${servers[@]}" || cat "$scratch/log"; rm -rf "$scratch"' EXIT
    until [[ -s $data.ports ]]; do kill -0 $! && sleep 0.05 || exit 1; done
    address=$(sed -n 's/.*"client": *"\([^"]*\)".*/\1/p' "$data.ports")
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
