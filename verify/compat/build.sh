#!/usr/bin/env bash
# Builds the earlier releases from the git history into target/compat, and the old programs against them. With the name of one
# release, it builds only that.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=.ci/cargo-settings
source .ci/cargo-settings
only=${1:-}

build() { # build COMMIT CARGO_OPTIONS...
    local release=$1 tree=target/compat/${1:0:7}
    shift
    [[ $release == "$only"* ]] || return 0
    if ! git cat-file -e "$release" 2>/dev/null; then
        echo "commit $release is missing: this needs a clone with its history (git fetch --unshallow)" >&2
        exit 1
    fi
    # Most of a build is third-party crates, which this tree has built already. Cargo checks what it can use of them.
    if [ ! -d "$tree/target" ] && [ -d target/debug/deps ]; then
        mkdir -p "$tree/target/debug"
        (cd target/debug && find .fingerprint build deps -type f -not -path '*seriatim*' \
            \( -not -path 'deps/*' -o -name '*.*' \) -not -name '*.o' -print0 |
            xargs -0 cp -p --parents --reflink=auto -t "../../$tree/target/debug") || rm -rf "$tree/target"
    fi
    mkdir -p "$tree"
    git archive "$release" | tar -x -C "$tree" --anchored --exclude=compat
    # The first two releases get the old programs from this tree. Later ones have their own.
    if [ ! -d "$tree/verify/compat" ]; then
        mkdir -p "$tree/compat"
        cp -pr verify/compat/Cargo.toml verify/compat/src "$tree/compat"
        sed -i '/"compat"/!s/^members = \[/&"compat", /' "$tree/Cargo.toml"
    fi
    sed -i 's/^opt-level = 1/opt-level = 0/' "$tree/Cargo.toml"
    # With this tree's features of rustix, more of the copied builds stay valid.
    sed -i '/^rustix = /s/"time"\]/"time", "use-libc-auxv"]/' "$tree/Cargo.toml"
    (cd "$tree" && SERIATIM_REVISION=${release:0:12} cargo build --quiet --target-dir target "$@")
}

build 8ad96bf9f5526ce22ecd238f69bb0efc1ffa9db2 -p seriatim-cli -p seriatim-compat --no-default-features
# With an example, the dependencies have the features that they have in the tests.
build fbb9ef880ee7ff3f214eea29994d3f7486f866d6 --workspace --bin seriatim --bin old-program --bin old-tables --example first
build d59a238831083d0234f5ab44aafa340853ce1a75 --workspace --bin seriatim --example first
