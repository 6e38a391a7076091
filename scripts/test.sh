#!/usr/bin/env bash
# Checks the format, builds and lints the code, runs tests, and prints the slowest ones.
#
#   scripts/test.sh quick [FILTER…]     the first tier, which .config/nextest.toml defines
#   scripts/test.sh system [FILTER…]    all other tests, except the variants; a filter also finds those
#   scripts/test.sh variants AREA       the variants that .config/variants/AREA.txt lists
#   scripts/test.sh long [FILTER…]      any tests, without a time limit and with their output
#   scripts/test.sh no-root [FILTER…]   the tests of the first tier that need no root, for the changed crates
#
# Each test runs in namespaces of its own, through sudo unless you are root. Where that is not allowed, `quick` runs the
# tests that do without, and ends with what it has left out. With HOLDFAST_TEST_ALL=1 it fails instead.
# With `--setup` first, the script installs what the tests need. Further arguments go to `cargo nextest run`.
# MicroVMs are emulated, unless HOLDFAST_TEST_KVM=1.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/machine.sh
# Cargo looks for nextest in its own directory first, unless that is in the path.
PATH=$PWD/target/tools/bin:$PATH:${CARGO_HOME:-$HOME/.cargo}/bin

usage='usage: scripts/test.sh [--setup] quick|system|variants|long|no-root [FILTER…]'
setup=no
if [ "${1:-}" = --setup ]; then
    setup=yes
    shift
fi
tier=${1:?$usage}
shift

# The filters of the tests that cannot run here, the reason for each, and the lines that the script ends with.
excluded_filters=()
excluded_reasons=()
closing_lines=()

fail() {
    echo "test: $1" >&2
    exit 1
}

# leave_out FILTER REASON
leave_out() {
    [ -z "${HOLDFAST_TEST_ALL:-}" ] || fail "no test may be left out of this run, but some cannot run: $2."
    excluded_filters+=("$1")
    excluded_reasons+=("$2")
}

# list_filter FILE… prints a filter for the tests in these lists.
list_filter() {
    awk 'BEGIN { printf "none()" } /^[^#]/ { printf " | (package(=%s) & test(=%s))", $1, $2 }' "$@"
}

# If all uncommitted changes are in crates, prints a filter for those crates and the ones that use them.
changed_crates_filter() {
    local changed crate
    local crate_folder='^crates/(holdfast|(model|libs|server|host|dev)/[^/]+)/'
    changed=$(git status --porcelain --no-renames 2>/dev/null | cut -c4-) || changed=''
    if [ -z "$changed" ] || grep -qvE "$crate_folder" <<<"$changed"; then
        echo 'all()'
        return
    fi

    printf 'package(holdfast-tidy)'
    grep -oE "$crate_folder" <<<"$changed" | sort -u | while read -r crate; do
        printf ' | rdeps(=%s)' "$(sed -n '0,/^name = "\(.*\)"/s//\1/p' "${crate}Cargo.toml")"
    done
}

# count_tests FILTER ARGUMENT…
count_tests() {
    scripts/cargo.sh nextest list --workspace --cargo-quiet --message-format oneline --profile tiers \
        --ignore-default-filter -E "$@" | wc -l
}

# Lints are warnings while the code compiles, so that a newer Clippy cannot stop the demo. Cargo repeats them from its cache.
check_lints() {
    local messages
    messages=$("${build[@]}" --quiet --message-format json)
    if grep -q '^{"reason":"compiler-message".*"level":"warning"' <<<"$messages"; then
        fail "the code has warnings, which are shown above. \`make fix\` mends some of them."
    fi
}

check_shell() {
    if has_program shellcheck; then
        scripts/lint-shell.sh
    elif [ -n "${HOLDFAST_TEST_ALL:-}" ]; then
        fail "shellcheck is not installed."
    else
        closing_lines+=("The shell scripts were not linted, because shellcheck is not installed.")
    fi
}

# The second tier is what the first tier and the variants leave, so no test falls between them.
profile=tiers
purpose=tests
targets=(--bins --tests --examples)
case $tier in
quick)
    purpose=quick
    filter='default()'
    ;;
no-root)
    purpose=check
    filter='default() & not group(root)'
    [ $# -gt 0 ] || filter+=" & ($(changed_crates_filter))"
    ;;
system)
    filter='not default()'
    if [ $# -eq 0 ]; then
        filter+=" & not ($(list_filter .config/variants/*.txt))"
        targets=(--all-targets)
    fi
    ;;
variants)
    [ -f ".config/variants/${1:-}.txt" ] || fail "name one of these areas: $(basename -s .txt .config/variants/* | xargs)"
    filter=$(list_filter ".config/variants/$1.txt")
    shift
    ;;
long)
    profile=long
    filter='all()'
    ;;
*)
    echo "$usage" >&2
    exit 2
    ;;
esac

# Find out what this machine allows before anything is built.
if [ "$tier" = no-root ]; then
    export HOLDFAST_CAN_BE_ROOT=no
elif ! can_run_containers mkfs.btrfs wg docker-registry skopeo busybox buildah; then
    [ "$tier" = quick ] || fail "these tests need containers, which cannot run because $obstacle. \`make test\` works without."
    leave_out 'group(root)' "they need the privileges of root or namespaces, and $obstacle"
    echo "test: this machine cannot run containers, because $obstacle. Only the tests that need none will run." >&2
    purpose=check
fi
if [ "$purpose" = check ] && [ "$EUID" -ne 0 ]; then
    leave_out "$(list_filter .config/needs-root-user.txt)" \
        "they need the user root, mostly for the socket of a local server in /run"
fi
if [ "$purpose" = tests ] && [ "$(uname -m)" != x86_64 ]; then
    leave_out 'test(microvm)' "microVMs need an amd64 machine"
fi

build=(scripts/cargo.sh build --workspace "${targets[@]}")
if [ $setup = yes ]; then
    scripts/setup.sh "$purpose" -- "${build[@]}"
fi

if [ "$purpose" != tests ]; then
    cargo fmt --all --check &
    formatter=$!
    [ $# -gt 0 ] || check_shell
    wait $formatter
fi
# A test reads the dependencies for macOS, and has no network.
cargo fetch --quiet --locked --target aarch64-apple-darwin

[ $setup = yes ] || "${build[@]}"
check_lints
if [ "$purpose" = tests ] && [ "$(uname -m)" = x86_64 ]; then
    scripts/microvm.sh
fi

if [ $# -eq 1 ] && [[ $tier = @(quick|no-root|system) ]]; then
    other_target=test-system
    other_filter='not default()'
    if [ "$tier" = system ]; then
        other_target='test'
        other_filter='default()'
    fi
    count=$(count_tests "$other_filter" "$1")
    [ "$count" -eq 0 ] || closing_lines+=("The other tier has tests that match ($count). Run them with: make $other_target ONLY=$1")
fi

# The rows of the long runs bring filters of their own, which nextest would add to ours instead of narrowing it.
selection=(--profile "$profile")
if [ "$tier" != long ]; then
    for index in "${!excluded_filters[@]}"; do
        count=$(count_tests "($filter) & (${excluded_filters[index]})" "$@")
        [ "$count" -eq 0 ] || closing_lines+=("$count of the tests did not run: ${excluded_reasons[index]}.")
        filter="($filter) & not (${excluded_filters[index]})"
    done
    selection+=(--ignore-default-filter -E "$filter")
fi

if [ "$purpose" != check ]; then
    host=$(rustc -vV | sed -n 's/^host: //p' | tr a-z- A-Z_)
    export "CARGO_TARGET_${host}_RUNNER=$PWD/scripts/isolate.sh"
    HOLDFAST_TEST_IMAGES=$(mktemp -d)
    export HOLDFAST_TEST_IMAGES HOLDFAST_TEST_TIER=$tier
    trap 'scripts/as-root.sh rm -rf "$HOLDFAST_TEST_IMAGES"' EXIT
fi

# Tests wait a part of their time, so there is one more of them than cores. Those of `tiers` have weights in twelfths.
threads=${NEXTEST_TEST_THREADS:-$(($(nproc) + 1))}
[ "$profile" != tiers ] || threads=$((12 * threads + 2))

# On such a terminal nextest hides its progress bar, and with it the failures and the summary.
[ "${TERM:-dumb}" != dumb ] || export NEXTEST_SHOW_PROGRESS=counter

report=target/nextest/$tier.xml
rm -f "$report" "target/nextest/$profile/junit.xml"
status=0
scripts/cargo.sh nextest run --workspace "${selection[@]}" --test-threads "$threads" "$@" || status=$?

if mv "target/nextest/$profile/junit.xml" "$report" 2>/dev/null && grep -q '<testcase' "$report"; then
    echo "The slowest tests, in seconds (all are in $report):"
    sed -n 's/.*<testcase name="\([^"]*\)" classname="\([^":]*\).* time="\([0-9.]*\)".*/\3 \2 \1/p' "$report" |
        sort -rn | awk 'NR <= 20 { printf "%7.1f  %s %s\n", $1, $2, $3 }'
fi
for line in "${closing_lines[@]}"; do
    echo "$line"
done
exit $status
