#!/usr/bin/env bash
# The former name of budgets.sh.
exec "$(dirname "$0")/budgets.sh" "$@"
