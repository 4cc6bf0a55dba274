#!/usr/bin/env bash
# Runs random steps against a naive reference sequencer and compares every result and event: once with an index that
# never evicts, and once with a tiny one. The seeds are printed and split between two threads.
#
#   core/model.sh [STEPS]       steps for each of the two tests; default: 1 000 000
set -euo pipefail
cd "$(dirname "$0")/.."
MODEL_STEPS=${1:-1000000} exec cargo test --release -p seriatim-core --test suite model:: -- --nocapture
