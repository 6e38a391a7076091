#!/usr/bin/env bash
# Checks the format, builds and lints the code, runs tests, and prints the slowest ones.
#
#   scripts/test.sh quick [FILTER…]     the first tier, which .config/nextest.toml defines
#   scripts/test.sh system [FILTER…]    all other tests; without a filter it also builds and lints the benchmarks
#   scripts/test.sh long [FILTER…]      tests of both tiers, without a time limit and with their output
#   scripts/test.sh no-root [FILTER…]   the tests of the first tier that need no root
#
# Except with `no-root`, each test runs in namespaces of its own, through sudo unless you are root. With `--setup` first,
# the script installs what the tests need. Further arguments go to `cargo nextest run`.
# MicroVMs are emulated, unless HOLDFAST_TEST_KVM=1.
set -euo pipefail
cd "$(dirname "$0")/.."
export PATH=$PATH:$PWD/target/tools/bin
usage='usage: scripts/test.sh [--setup] quick|system|long|no-root [FILTER…]'
setup=''
if [ "${1:-}" = --setup ]; then
    setup=yes
    shift
fi
tier=${1:?$usage}
shift

# The second tier is the complement of the first, so no test falls between them.
quick_tests=(--profile tiers)
system_tests=(--profile tiers --ignore-default-filter -E 'not default()')
targets=(--bins --tests --examples)
case $tier in
quick) purpose=quick selection=("${quick_tests[@]}") ;;
system)
    purpose=tests selection=("${system_tests[@]}")
    [ $# -gt 0 ] || targets=(--all-targets)
    ;;
long) purpose=tests selection=(--profile long) ;;
no-root)
    filter='not (kind(test) & (package(holdfast) | package(holdfast-demo)))'
    # With uncommitted changes to crates only, `make check` tests those crates and the ones that use them.
    changed=$(git status --porcelain --no-renames 2>/dev/null | cut -c4-) || changed=
    if [ $# -eq 0 ] && [ -n "$changed" ] && ! grep -qvE '^crates/[^/]+/' <<<"$changed"; then
        affected='package(holdfast-tidy)'
        for crate in $(cut -d/ -f2 <<<"$changed" | sort -u); do
            affected+=" | rdeps(=$(sed -n '0,/^name = "\(.*\)"/s//\1/p' "crates/$crate/Cargo.toml"))"
        done
        filter+=" & ($affected)"
    fi
    purpose=check selection=("${quick_tests[@]}" -E "$filter")
    ;;
*)
    echo "$usage" >&2
    exit 2
    ;;
esac

wrapper=$PWD/scripts/clippy-and-compile.sh
build=(cargo build --workspace "${targets[@]}" --profile test)
# The setup may build cargo-nextest, which is not ours to lint.
[ -z "$setup" ] || scripts/setup.sh "$purpose" -- env "RUSTC_WORKSPACE_WRAPPER=$wrapper" "${build[@]}"
export RUSTC_WORKSPACE_WRAPPER=$wrapper

cargo fmt --all --check
# A test reads the dependencies for macOS, and has no network.
cargo fetch --quiet --locked --target aarch64-apple-darwin

guest='' skipped=()
if [ "$purpose" = tests ]; then
    if [ "$(uname -m)" = x86_64 ]; then
        scripts/microvm.sh &
        guest=$!
    else
        echo "test: skipping the tests of microVMs, which need an amd64 machine" >&2
        skipped=(-- --skip microvm)
    fi
fi
"${build[@]}" || { wait; exit 1; }
[ -z "$guest" ] || wait "$guest"

# Prints a note if the filter also matches tests that another target runs: note_matches TARGET SELECTION…
note_matches() {
    local count
    count=$(cargo nextest list --workspace --cargo-quiet --message-format json "${@:2}" | grep -o '"status":"matches"' | wc -l) || :
    [ "$count" -eq 0 ] || echo "test: the other tier has tests that match ($count); run them with: make $1"
}
note=''
if [ $# -eq 1 ]; then
    case $tier in
    quick | no-root) note=$(note_matches "test-system ONLY=$1" "${system_tests[@]}" "$1") ;;
    system) note=$(note_matches "test ONLY=$1" "${quick_tests[@]}" "$1") ;;
    esac
fi

root=''
if [ "$tier" != no-root ]; then
    [ "$(id -u)" -eq 0 ] || root="sudo -E"
    host=$(rustc -vV | sed -n 's/^host: //p' | tr a-z- A-Z_)
    export "CARGO_TARGET_${host}_RUNNER=$root $PWD/scripts/isolate.sh"
    HOLDFAST_TEST_IMAGES=$(mktemp -d)
    export HOLDFAST_TEST_IMAGES
    trap '$root rm -rf "$HOLDFAST_TEST_IMAGES"' EXIT
fi

profile=${selection[1]}
report=target/nextest/$tier.xml
rm -f "$report" "target/nextest/$profile/junit.xml"
status=0
# Tests wait a part of their time, so there is one more of them than cores. Those of `tiers` have weights in twelfths.
threads=${NEXTEST_TEST_THREADS:-$(($(nproc) + 1))}
[ "$profile" != tiers ] || threads=$((12 * threads + 2))
cargo nextest run --workspace "${selection[@]}" --test-threads "$threads" "$@" "${skipped[@]}" || status=$?
if mv "target/nextest/$profile/junit.xml" "$report" 2>/dev/null && grep -q '<testcase' "$report"; then
    echo "The slowest tests, in seconds (all are in $report):"
    sed -n 's/.*<testcase name="\([^"]*\)" classname="\([^":]*\).* time="\([0-9.]*\)".*/\3 \2 \1/p' "$report" |
        sort -rn | awk 'NR <= 20 { printf "%7.1f  %s %s\n", $1, $2, $3 }'
fi
[ -z "$note" ] || echo "$note" >&2
exit $status
