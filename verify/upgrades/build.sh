#!/usr/bin/env bash
# Builds the `seriatim` binary of the newest release, unless $SERIATIM_CI_CACHE/releases/COMMIT has it.
# `build.sh COMMIT` builds another commit, given by its full hash.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=verify/upgrades/releases.sh
source verify/upgrades/releases.sh

release=${1:-$newest}
if [ -x "$built/$release/seriatim" ]; then exit 0; fi

tree=target/compat/build/$release
prepare_build "$release" "$tree"
# A copied crate is used only if it has the same features. So the build includes the workspace and one small example, which
# turns on the features that the tests ask for.
(cd "$tree" && SERIATIM_REVISION=${release:0:12} cargo build --quiet --target-dir target --workspace --bin seriatim --example first)

# The binary gets its name by a rename, so that another run on this machine never finds half of it.
mkdir -p "$built/$release"
unfinished=$(mktemp "$built/$release/unfinished.XXXXXX")
trap 'rm -f "$unfinished"' EXIT
install -m 755 "$tree/target/debug/seriatim" "$unfinished"
mv "$unfinished" "$built/$release/seriatim"
rm -rf "$tree"
