#!/usr/bin/env bash
# Makes the Debian package: package.sh [VERSION]. With PROGRAM=path it takes that program instead of building one.
# FAST=yes compresses less. Prints where the package is. Leaves its program in target/package/holdfast.
set -euo pipefail

if ! command -v cargo-deb >/dev/null; then
    echo "package: cargo-deb is missing; building it takes some minutes, once" >&2
    cargo install cargo-deb --locked --debug --target-dir target/tools
fi
[ -n "${PROGRAM:-}" ] || cargo build --release -p holdfast --bin holdfast

# Completions and manual pages are of this very program.
rm -rf target/package
mkdir -p target/package/man
strip -o target/package/holdfast "${PROGRAM:-target/release/holdfast}"
target/package/holdfast manual target/package/man
target/package/holdfast completion bash >target/package/holdfast.bash
target/package/holdfast completion zsh >target/package/_holdfast
target/package/holdfast completion fish >target/package/holdfast.fish

cat >target/package/changelog <<END
holdfast (${1:-$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -n1)}) stable; urgency=medium

  * What changed is in CHANGELOG.md in the repository.

 -- The Holdfast authors <maintainers@holdfast.example>  $(date -R)
END

cargo deb --quiet --no-build --no-dbgsym --no-strip ${FAST:+--fast} -p holdfast ${1:+--deb-version "$1"}
