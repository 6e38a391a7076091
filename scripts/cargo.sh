#!/usr/bin/env bash
# Runs Cargo with the settings that the demo and the tests share, so that each reuses what the other has built.
set -euo pipefail
scripts=$(cd "$(dirname "$0")" && pwd -P)

# The demo does not need Clippy. Cargo builds our crates again when the wrapper changes, so none of them misses its lints.
export RUSTC_WORKSPACE_WRAPPER=$scripts/compile.sh
if clippy-driver --version &>/dev/null; then
    RUSTC_WORKSPACE_WRAPPER=$scripts/clippy-and-compile.sh
fi

# With huge pages, the compiler's allocator saves a twentieth of the time.
if [ "$1" = build ]; then
    export MALLOC_CONF=${MALLOC_CONF:-thp:always,metadata_thp:always}
fi

exec "${CARGO:-cargo}" "$@"
