#!/usr/bin/env bash
# Prepares what release_upgrade.sh needs to make the packages of an earlier release, and prints the directory that has it.
# That is target/upgrade/REVISION, with the release's tree in `source` and its program in `release/holdfast`.
#
#   EARLIER_REVISION=commit   names the release [default: 955c3248, which is 1.0.0]
#   EARLIER_PROGRAM=path      names a program of that release that is built already, so that none is built
#
# The first run may download crates and packages. The lab has no network, so `make machine-test` runs this before it.
set -euo pipefail
cd "$(dirname "$0")/../.."
umask 022
revision=$(git -c safe.directory="$PWD" rev-parse --verify "${EARLIER_REVISION:-955c3248}^{commit}")
out=$PWD/target/upgrade/$revision
tree=$out/source

unpack_tree() {
    rm -rf "$tree.new"
    mkdir -p "$tree.new/target"
    git -c safe.directory="$PWD" archive "$revision" | tar -x -C "$tree.new"

    # The same script would make the same builder. The console's libraries are used only if they have the release's checksums.
    if [ target/builder/packages -nt scripts/builder.sh ] && cmp -s scripts/builder.sh "$tree.new/scripts/builder.sh"; then
        cp -a target/builder "$tree.new/target/"
        touch "$tree.new/target/builder/packages"
    fi
    [ ! -d target/share ] || cp -a target/share "$tree.new/target/"
    mv "$tree.new" "$tree"
}

# Fetches the files that the release's package.sh would otherwise fetch from within the lab.
fetch_files() (
    cd "$tree"
    scripts/builder.sh
    scripts/npm-files.sh target/share/holdfast/console <"$(find crates -path '*/console/libraries.txt')"
)

build_program() {
    (cd "$tree" && CARGO_TARGET_DIR=$out/build cargo build --locked --release -p holdfast --bin holdfast)
    mkdir -p "$out/release"
    mv "$out/build/release/holdfast" "$out/release/"
    rm -rf "$out/build"
}

[ -d "$tree" ] || unpack_tree
fetch_files >&2
[ -n "${EARLIER_PROGRAM:-}" ] || [ -x "$out/release/holdfast" ] || build_program >&2
echo "$out"
