#!/usr/bin/env bash
# A RUSTC_WORKSPACE_WRAPPER that lints our crates while it compiles them: `cargo clippy` would check every dependency
# and every crate a second time. Test executables are built without optimisation, which saves most of their build time;
# the libraries and programs that they test keep theirs. A Cargo profile cannot say that.
# Executables get a fixed address: relocating the program is a third of its start, and tests start it thousands of times.
# No lint stops the build, which the demo shares. scripts/test.sh fails on any warning afterwards.
linter=(clippy-driver)
case " $* " in
*" --test "*) set -- "$@" -C opt-level=0 -C relocation-model=static ;;
# A library or program is linted when it is compiled for its unit tests, unless its manifest turns those off.
*" crates/"*"/src/"*".rs "*) grep -qx 'test = false' "$CARGO_MANIFEST_DIR/Cargo.toml" || linter=() ;;&
*" --crate-type bin --emit="*) set -- "$@" -C relocation-model=static ;;
esac
exec "${0%/*}/compile.sh" "${linter[@]}" "$@" --cap-lints warn
