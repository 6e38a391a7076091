#!/usr/bin/env bash
# Runs the commands in the table of docs/design/long-runs.md, or those of the rows that contain the first argument. Goes on
# after a failure, and lists the results at the end.
set -euo pipefail
cd "$(dirname "$0")/.."

# shellcheck disable=SC2016 # The backticks are Markdown's.
mapfile -t commands < <(grep -F -- "${1:-}" docs/design/long-runs.md | sed -n 's/^|[^|]*| `\([^`]*\)` |.*/\1/p')
[ ${#commands[@]} -gt 0 ] || { echo "test-long: no row of docs/design/long-runs.md with a command contains: $1" >&2; exit 2; }
# `make sim` has a variable of the same name.
unset ONLY MAKEFLAGS
results=() status=0
for command in "${commands[@]}"; do
    echo "test-long: $command" >&2
    result=ok SECONDS=0
    bash -c "$command" || result=FAILED status=1
    results+=("$(printf '%-6s %6d s  %s' $result $SECONDS "$command")")
done
printf '%s\n' "${results[@]}"
exit $status
