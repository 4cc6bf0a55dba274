#!/usr/bin/env bash
# `pin-api.sh COMMIT ORDINAL` writes src/ORDINAL_api.rs, which stops compiling if this tree loses a part of that release's Rust API.
# Example: pin-api.sh d59a2388 third
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=verify/compat/releases.sh
source verify/compat/releases.sh

release=$(git rev-parse --verify "${1:?usage: pin-api.sh COMMIT ORDINAL}^{commit}")
ordinal=${2:?usage: pin-api.sh COMMIT ORDINAL}
module=${ordinal}_api
tree=target/compat/api/$release

prepare_build "$release" "$tree"
# Rustdoc's JSON is an unstable feature, which RUSTC_BOOTSTRAP allows on a stable toolchain.
(cd "$tree" && RUSTC_BOOTSTRAP=1 RUSTDOCFLAGS="-Z unstable-options --output-format json" \
    cargo doc --quiet --target-dir target --workspace --lib --no-deps)
python3 -B verify/compat/write_api.py "$tree/target/doc" "$ordinal" >"$tree/$module.rs"
mv "$tree/$module.rs" verify/compat/src/
if ! grep -qxF "mod $module;" verify/compat/src/main.rs; then
    sed -i "s/^mod names;/&\nmod $module;/" verify/compat/src/main.rs
    cargo fmt -p seriatim-compat
fi
rm -rf "$tree"
