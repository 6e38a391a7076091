#!/usr/bin/env bash
# Makes the Debian packages holdfast, holdfast-builder and, on amd64, holdfast-microvm: package.sh [VERSION].
# With PROGRAM=path it takes that program instead of building one. FAST=yes compresses less. Prints where they are,
# one on each line. Leaves the program in target/package/holdfast.
set -euo pipefail
umask 022

if ! command -v cargo-deb >/dev/null; then
    echo "package: cargo-deb is missing; building it takes some minutes, once" >&2
    cargo install cargo-deb --locked --debug --target-dir target/tools
fi
[ -n "${PROGRAM:-}" ] || cargo build --release -p holdfast --bin holdfast

scripts/npm-files.sh target/share/holdfast/console <crates/console/libraries.txt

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

package=$(cargo deb --quiet --no-build --no-dbgsym --no-strip ${FAST:+--fast} -p holdfast ${1:+--deb-version "$1"})
echo "$package"
version=$(dpkg-deb --field "$package" Version)
architecture=$(dpkg-deb --field "$package" Architecture)

# Packs target/NAME as holdfast-NAME. The input lists the packages that it was made from.
pack() {
    local root=target/package/$1 prefix=${package%/*}/holdfast-$1
    local docs=$root/usr/share/doc/holdfast-$1
    mkdir -p "$root/DEBIAN" "$root/usr/lib/holdfast" "$docs"
    cp -a "target/$1" "$root/usr/lib/holdfast/"
    gzip -9n <target/package/changelog >"$docs/changelog.gz"
    cat "packaging/$1/copyright" - >"$docs/copyright"
    sed -e "s/@VERSION@/$version/" -e "s/@ARCHITECTURE@/$architecture/" -e "s/@SIZE@/$(du -sk "$root" | cut -f1)/" \
        "packaging/$1/control" >"$root/DEBIAN/control"
    rm -f "$prefix"_*.deb
    dpkg-deb --root-owner-group ${FAST:+-Zgzip -z1} --build "$root" "${prefix}_${version}_$architecture.deb" >/dev/null
    echo "${prefix}_${version}_$architecture.deb"
}

scripts/builder.sh >&2
pack builder <target/builder/packages
if [ "$architecture" != amd64 ]; then
    echo "package: no holdfast-microvm, which is for amd64 only" >&2
    exit 0
fi
scripts/microvm.sh >&2
dpkg-query --show --showformat '${Package} ${Version}\n' e2fsck-static tini libc6-dev |
    cat target/microvm/kernel-package - | pack microvm
