#!/usr/bin/env bash
# A RUSTC_WORKSPACE_WRAPPER that lints our crates while it compiles them: `cargo clippy` would check every dependency
# and every crate a second time. Test executables are built without optimisation, which saves most of their build time;
# the libraries and programs that they test keep theirs. A Cargo profile cannot say that.
for argument; do
    [ "$argument" != --test ] || exec clippy-driver "$@" -D warnings -C opt-level=0
done
exec clippy-driver "$@" -D warnings
