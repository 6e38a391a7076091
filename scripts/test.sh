#!/usr/bin/env bash
# Checks the format, builds and lints everything, runs the tests, and prints the slowest ones.
#
#   scripts/test.sh all [FILTER…]       every test, each in namespaces of its own; uses sudo unless you are root
#   scripts/test.sh long [FILTER…]      the same without a time limit, and with the tests' output
#   scripts/test.sh no-root [FILTER…]   the tests that need no root
#
# With `--setup` first, it runs scripts/setup.sh. Further arguments go to `cargo nextest run`.
# MicroVMs are emulated, unless HOLDFAST_TEST_KVM=1.
set -euo pipefail
cd "$(dirname "$0")/.."
export PATH=$PATH:$PWD/target/tools/bin
wrapper=$PWD/scripts/clippy-and-compile.sh build=(cargo build --workspace --all-targets --profile test)
if [ "${1:-}" = --setup ]; then
    shift
    # The build needs none of the packages, so it begins while they are installed. The one below decides.
    RUSTC_WORKSPACE_WRAPPER=$wrapper "${build[@]}" &
    early=$!
    trap 'kill $early 2>/dev/null || :' EXIT
    scripts/setup.sh
fi
profile=${1:?usage: scripts/test.sh [--setup] all|long|no-root [FILTER…]}
shift
export RUSTC_WORKSPACE_WRAPPER=$wrapper

cargo fmt --all --check
# A test reads the dependencies for macOS, and has no network.
cargo fetch --quiet --locked --target aarch64-apple-darwin

root='' guest='' skipped=()
if [ "$profile" != no-root ]; then
    if [ "$(uname -m)" = x86_64 ]; then
        # Beside the build, since most of it uses one core.
        scripts/microvm.sh &
        guest=$!
    else
        echo "test: skipping the tests of microVMs, which need an amd64 machine" >&2
        skipped=(-- --skip microvm)
    fi
fi
[ -z "${early:-}" ] || wait "$early" || :
trap - EXIT
"${build[@]}" || { wait; exit 1; }
[ -z "$guest" ] || wait "$guest"

if [ "$profile" != no-root ]; then
    [ "$(id -u)" -eq 0 ] || root="sudo -E"
    host=$(rustc -vV | sed -n 's/^host: //p' | tr a-z- A-Z_)
    export "CARGO_TARGET_${host}_RUNNER=$root $PWD/scripts/isolate.sh"
    HOLDFAST_TEST_IMAGES=$(mktemp -d)
    export HOLDFAST_TEST_IMAGES
    trap '$root rm -rf "$HOLDFAST_TEST_IMAGES"' EXIT
fi

# With uncommitted changes to crates only, `make check` tests those crates and the ones that use them.
if [ "$profile" = no-root ] && [ $# -eq 0 ]; then
    changed=$(git status --porcelain --no-renames 2>/dev/null | cut -c4-) || changed=
    if [ -n "$changed" ] && ! grep -qvE '^crates/[^/]+/' <<<"$changed"; then
        for crate in $(cut -d/ -f2 <<<"$changed" | sort -u); do
            set -- "$@" -E "rdeps(=$(sed -n '0,/^name = "\(.*\)"/s//\1/p' "crates/$crate/Cargo.toml"))"
        done
        set -- "$@" -E 'package(holdfast-tidy)'
    fi
fi

report=target/nextest/$profile/junit.xml
rm -f "$report"
status=0
# Tests wait a part of their time, so there is one more of them than cores. Those of `all` have weights in twelfths.
threads=${NEXTEST_TEST_THREADS:-$(($(nproc) + 1))}
[ "$profile" != all ] || threads=$((12 * threads + 2))
cargo nextest run --workspace --profile "$profile" --test-threads "$threads" "$@" "${skipped[@]}" || status=$?
if [ -f "$report" ]; then
    echo "The slowest tests, in seconds (all are in $report):"
    sed -n 's/.*<testcase name="\([^"]*\)" classname="\([^":]*\).* time="\([0-9.]*\)".*/\3 \2 \1/p' "$report" |
        sort -rn | awk 'NR <= 20 { printf "%7.1f  %s %s\n", $1, $2, $3 }'
fi
exit $status
