#!/usr/bin/env bash
# Counts the instructions of the hot paths under valgrind; fails where one takes more than its limit.
set -euo pipefail
cd "$(dirname "$0")/.."

if ! command -v valgrind >/dev/null; then
    apt-get update -qq && apt-get install -y -qq --no-install-recommends valgrind >/dev/null
fi

# The runner must have the same version as the library.
version=$(cargo metadata --format-version 1 --locked | grep -o '"name":"gungraun","version":"[^"]*"' | cut -d'"' -f8)
tools=target/tools
if ! "$tools/bin/gungraun-runner" --version 2>/dev/null | grep -qF "$version"; then
    cargo install --quiet --locked --debug --root "$tools" --target-dir target/tools-build \
        gungraun-runner --version "=$version"
fi
GUNGRAUN_RUNNER=$PWD/$tools/bin/gungraun-runner cargo bench -p seriatim-benches --bench instructions "$@"
