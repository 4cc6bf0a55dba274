# shellcheck shell=bash
# The cache of the checks. It is outside the clone, so that a new clone profits from it, and it may be deleted at any time.
#
#   tools/      linters and servers that are not on the PATH, by version
#   crates/     the compiled third-party crates of the newest lock file and toolchain
#   releases/   the binary of the newest earlier release, by commit (verify/compat/build.sh)
#   passed/     an empty file for each deterministic part and set of inputs with which it has passed
export SERIATIM_CI_CACHE=${SERIATIM_CI_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/seriatim-ci}

# Removes all that could save a run any work but the installing of tools.
empty_cache() { rm -rf "$SERIATIM_CI_CACHE"/{crates,releases,passed}; }

hash_of_input() { sha256sum | cut -c1-32; }

# Prints the folders of these crates, and of all our crates that they or their tests are built from.
folders_of() { # folders_of CRATE...
    cargo tree --locked --prefix none --edges normal,build,dev "${@/#/--package=}" |
        sed -n "s|.*($PWD/\([^)]*\)).*|\1|p" | sort -u
}

# Prints the file that records a pass of a part with the present inputs. Besides the given Git pathspecs, the inputs are these scripts, the
# workspace's settings and the toolchains. Prints nothing if an input has uncommitted changes, since Git's hashes then do not describe it.
record_of() { # record_of PART PATHSPEC...
    local name=$1 inputs=("${@:2}" .ci .cargo Cargo.toml Cargo.lock) key
    if [ -n "$(git status --porcelain -- "${inputs[@]}")" ]; then return; fi
    key=$({ git ls-files --stage -- "${inputs[@]}" && toolchains; } | hash_of_input)
    echo "$SERIATIM_CI_CACHE/passed/$name-$key"
}

toolchains() {
    rustc --version --verbose
    cc --version
    python3 --version
    go version
    node --version
    javac --version
    echo "${RUSTFLAGS:-}"
}

cached_crates() {
    echo "$SERIATIM_CI_CACHE/crates/$({ rustc --version --verbose && cat Cargo.toml Cargo.lock .ci/cargo-settings; } | hash_of_input)"
}

# Gives a new clone the third-party crates that an earlier run has compiled.
restore_crates() {
    if [ ! -d target/debug ]; then .ci/copy-dependencies "$(cached_crates)" target/debug; fi
}

# Replaces the cached crates with those of this clone, both for building and for checking, unless they are of the same versions.
save_crates() {
    local crates new
    crates=$(cached_crates)
    if [ -d "$crates" ]; then return; fi
    rm -rf "$SERIATIM_CI_CACHE/crates"
    mkdir -p "$SERIATIM_CI_CACHE/crates"
    new=$(mktemp -d "$crates.XXXXXX")
    .ci/copy-dependencies target/lint/debug "$new"
    .ci/copy-dependencies target/debug "$new"
    mv -T "$new" "$crates" || rm -rf "$new"
}
