#!/usr/bin/env bash
# `add-release.sh COMMIT` builds a release, lets it write its fixture, and appends it to releases.txt.
# For a release that is listed already, it only adds the parts that its fixture lacks.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=verify/upgrades/releases.sh
source verify/upgrades/releases.sh

release=$(git rev-parse --verify "${1:?usage: add-release.sh COMMIT}^{commit}")
verify/upgrades/build.sh "$release"
extract_clients "$release"
python_of "$release" verify/upgrades/write_stored.py
grep -qxF "$release" verify/upgrades/releases.txt || echo "$release" >>verify/upgrades/releases.txt
