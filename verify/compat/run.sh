#!/usr/bin/env bash
# Tests this tree's binaries (SERIATIM_BIN, or target/debug/seriatim) against each earlier release. Arguments go to unittest.
set -euo pipefail
cd "$(dirname "$0")"
./build.sh
# Side by side, since the tests mostly wait for other processes.
printf '%s\n' 8ad96bf fbb9ef8 | xargs -P 2 -I RELEASE bash -c \
    'set -o pipefail; PYTHONPATH=../kit:../../target/compat/$0/clients/python python3 -B -m unittest --verbose "$@" 2>&1 | sed "s/^/$0: /"' RELEASE "$@"
