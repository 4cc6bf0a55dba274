#!/usr/bin/env bash
# Tests this tree's binary (SERIATIM_BIN, or target/debug/seriatim) against the first release. Arguments go to unittest.
set -euo pipefail
cd "$(dirname "$0")"
./build.sh
PYTHONPATH=../target/compat/clients/python exec python3 -B -m unittest --verbose "$@"
