#!/usr/bin/env bash
# Runs the variants in .config/variants and the commands in the tables of docs/design/long-runs.md. It goes on after a
# failure, and lists the results at the end.
#
#   scripts/test-long.sh [AREA [TEXT]]   only that area, and only the rows that contain the text; either may be empty
#   scripts/test-long.sh --areas         prints the areas
#
# The text `variants` selects the variants alone.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/machine.sh
page=docs/design/long-runs.md

all_areas() {
    sed -n 's/^## Area `\(.*\)`$/\1/p' $page
}

# rows_of AREA prints the rows of its table, after one for its variants.
rows_of() {
    if [ -f ".config/variants/$1.txt" ]; then
        echo "| variants | \`scripts/test.sh variants $1\` |"
    fi
    awk -v heading="## Area \`$1\`" '/^## / { is_inside = ($0 == heading) } is_inside' $page
}

if [ "${1:-}" = --areas ]; then
    all_areas
    exit
fi

commands=()
for area in ${1:-$(all_areas)}; do
    mapfile -t -O ${#commands[@]} commands < <(rows_of "$area" | grep -F -- "${2:-}" | sed -n 's/^|[^|]*| `\([^`]*\)` |.*/\1/p')
done
if [ ${#commands[@]} -eq 0 ]; then
    echo "test-long: no command of $page matches. The areas are: $(all_areas | xargs)" >&2
    exit 2
fi

if ! can_run_containers apt-get; then
    echo "test-long: this machine cannot run containers, because $obstacle." >&2
    exit 1
fi

# `make sim` has a variable of the same name.
unset ONLY MAKEFLAGS
results=()
status=0
for command in "${commands[@]}"; do
    echo "test-long: $command" >&2
    result=ok SECONDS=0
    bash -c "$command" || result=FAILED status=1
    results+=("$(printf '%-6s %6d s  %s' $result $SECONDS "$command")")
done

printf '%s\n' "${results[@]}"
exit $status
