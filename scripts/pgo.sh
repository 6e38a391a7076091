#!/usr/bin/env bash
# Builds target/pgo/holdfast with profile-guided optimisation (docs/decisions/0078-profile-guided-builds.md): an
# instrumented program serves three benchmarks, and a second build uses their counts. Needs `make setup`.
set -euo pipefail
cd "$(dirname "$0")/.."

host=$(rustc -vV | sed -n 's/^host: //p')
profdata=$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata
if [ ! -x "$profdata" ]; then
    echo "pgo: llvm-profdata is missing; run: rustup component add llvm-tools" >&2
    exit 1
fi
out=$PWD/target/pgo
mkdir -p "$out"

# build FILE FLAG... An explicit target keeps the flags from build scripts and procedural macros.
build() {
    CARGO_ENCODED_RUSTFLAGS=$(IFS=$'\x1f' && echo "${*:2}") \
        cargo build --release -p holdfast --bin holdfast --target "$host" --target-dir target
    cp "target/$host/release/holdfast" "$1"
}

# train BENCH. Its figures are those of the instrumented program, and are not kept.
train() {
    echo "pgo: training with $1" >&2
    rm -rf "${out:?}/$1"
    mkdir "$out/$1"
    LLVM_PROFILE_FILE=$out/$1/%m.profraw HOLDFAST_BENCH_DIR=$out/$1 HOLDFAST_PROGRAM=$out/instrumented \
        cargo bench --quiet --workspace --profile dev --bench "$1" >/dev/null
    "$profdata" merge -o "$out/$1.profdata" "$out/$1"/*.profraw
}

build "$out/instrumented" -Cprofile-generate
train edge
HOLDFAST_BEFORE=$out/instrumented train values
HOLDFAST_BENCH_NODES=250 train nodes

# The weights give each benchmark about a third of all counts. Without --sparse, functions that never ran would count as
# cold, such as those of backups and image pulls.
"$profdata" merge --sparse -o "$out/all.profdata" "$out/values.profdata" \
    --weighted-input="5,$out/edge.profdata" --weighted-input="30,$out/nodes.profdata"
# Without the last flag, LLVM may optimise all code for size that is not hot.
build "$out/holdfast" "-Cprofile-use=$out/all.profdata" -Cllvm-args=-pgso-cold-code-only
echo "$out/holdfast"
