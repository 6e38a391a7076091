#!/usr/bin/env bash
# Runs every benchmark of the workspace, one after the other so that they do not disturb each other,
# and prints what they wrote to target/bench/*.json. With an argument: only that package.
# Measures the program of the Debian package, or HOLDFAST_PROGRAM=path.
set -euo pipefail
cd "$(dirname "$0")/.."

if [ "${1:-holdfast}" = holdfast ]; then
    if [ -z "${HOLDFAST_PROGRAM:-}" ]; then
        PROGRAM='' scripts/package.sh >&2
        # Not target/release/holdfast: `cargo bench` replaces it with a build that has the features of the tests.
        HOLDFAST_PROGRAM=target/package/holdfast
    fi
    HOLDFAST_PROGRAM=$(realpath -e "$HOLDFAST_PROGRAM")
    export HOLDFAST_PROGRAM
    measured="$HOLDFAST_PROGRAM ($("$HOLDFAST_PROGRAM" --version))"
    echo "bench: measuring $measured" >&2
    # Benchmarks look for it in the directory of their own profile.
    cargo build --quiet --workspace --profile bench --bin demo-app
    scripts/microvm.sh >&2
    scripts/builder.sh >&2
fi

mkdir -p target/bench
found=
for manifest in crates/*/Cargo.toml crates/*/*/Cargo.toml; do
    grep -q '^\[\[bench\]\]' "$manifest" || continue
    package=$(sed -n 's/^name = "\(.*\)"/\1/p' "$manifest" | head -n1)
    [ $# -eq 0 ] || [ "$package" = "$1" ] || continue
    found=yes
    mapfile -t benches < <(sed -n '/^\[\[bench\]\]/,/^$/s/^name = "\(.*\)"/\1/p' "$manifest")
    for bench in "${benches[@]}"; do
        echo "bench: $package $bench" >&2
        cargo bench --quiet --workspace --bench "$bench"
    done
done
[ -n "$found" ] || { echo "bench: no package has a [[bench]]" >&2; exit 1; }

if [ -n "${measured:-}" ]; then
    for step in memory_at_rest upgrade_gap; do
        echo "bench: $step in a virtual machine" >&2
        make --silent machine-test PROGRAM="$HOLDFAST_PROGRAM" STEPS=$step >&2
    done
    echo "program: $measured"
fi
for file in target/bench/*.json; do
    [ -e "$file" ] || { echo "bench: nothing was written to target/bench" >&2; exit 1; }
    echo
    echo "== $file"
    sed -e 's/[{}",]//g' -e 's/^[[:space:]]*//' -e '/^$/d' "$file"
done
