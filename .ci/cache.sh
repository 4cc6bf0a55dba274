# shellcheck shell=bash
# The cache of the checks. It is outside the clone, so that a new clone profits from it, and it may be deleted at any time.
#
#   tools/      linters and servers that are not on the PATH, by version
#   crates/     the compiled third-party crates of the newest lock file and toolchain
#   releases/   the binaries of earlier releases, by commit (verify/upgrades/build.sh)
export SERIATIM_CI_CACHE=${SERIATIM_CI_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/seriatim-ci}

cached_crates() {
    echo "$SERIATIM_CI_CACHE/crates/$({ rustc --version --verbose && cat Cargo.toml Cargo.lock; } | sha256sum | cut -c1-32)"
}

# Gives a new clone the third-party crates that an earlier run has compiled.
restore_crates() {
    local profile
    for profile in debug release; do
        if [ ! -d "target/$profile" ]; then .ci/copy-dependencies "$(cached_crates)/$profile" "target/$profile"; fi
    done
}

# Replaces the cached crates with those of this clone, for building, checking and counting, unless they are of the same versions.
save_crates() {
    local crates new
    crates=$(cached_crates)
    if [ -d "$crates" ]; then return; fi
    rm -rf "$SERIATIM_CI_CACHE/crates"
    mkdir -p "$SERIATIM_CI_CACHE/crates"
    new=$(mktemp -d "$crates.XXXXXX")
    .ci/copy-dependencies target/lint/debug "$new/debug"
    .ci/copy-dependencies target/debug "$new/debug"
    .ci/copy-dependencies target/release "$new/release"
    mv -T "$new" "$crates" || rm -rf "$new"
}
