#!/usr/bin/env bash
# Builds the first release from the git history into target/compat, and the old program against it.
set -euo pipefail
cd "$(dirname "$0")/.."

release=8ad96bf9f5526ce22ecd238f69bb0efc1ffa9db2
if ! git cat-file -e "$release" 2>/dev/null; then
    echo "commit $release is missing: this needs a clone with its history (git fetch --unshallow)" >&2
    exit 1
fi
mkdir -p target/compat/compat
git archive "$release" | tar -x -C target/compat
cp -pr compat/Cargo.toml compat/src target/compat/compat
cd target/compat
sed -i 's/^members = \[/&"compat", /; s/opt-level = 1/opt-level = 0/' Cargo.toml
CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=none SERIATIM_REVISION=${release:0:12} \
    cargo build --quiet --target-dir target -p seriatim-cli -p seriatim-compat
