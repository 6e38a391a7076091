#!/usr/bin/env bash
# Makes the Debian packages holdfast, holdfast-builder and, on amd64, holdfast-microvm: package.sh [VERSION].
# Prints where they are, one on each line, and leaves the program in target/package/holdfast.
#
#   PROGRAM=path         takes that program instead of building one
#   PACKAGES="holdfast"  makes only these of holdfast, builder and microvm
#   RELEASE_KEYS=file    has the public keys whose releases a host installs [default: packaging/release-keys.pub]
#   OUT=directory        gets the packages and the program [default: target/debian and target/package]
#   COMPRESSION=type     as for dpkg-deb -Z; releases use `xz`, and tests `none` [default: zstd]
set -euo pipefail
cd "$(dirname "$0")/.."
umask 022

version=${1:-$(sed -n '0,/^version = "\(.*\)"/s//\1/p' Cargo.toml)}
[[ $version =~ ^[0-9]+\.[0-9]+\.[0-9]+$ ]] || { echo "package: a version has three numbers, as in 1.2.0" >&2 && exit 2; }
architecture=$(dpkg --print-architecture)
out=${OUT:-target/debian}
program=${OUT:-target/package}/holdfast
[ -n "${PROGRAM:-}" ] || cargo build --locked --release -p holdfast --bin holdfast
mkdir -p "$out" "${program%/*}"
strip -o "$program" "${PROGRAM:-target/release/holdfast}"
glibc=$(objdump --private-headers "$program" | grep -o 'GLIBC_[0-9.]*[0-9]' | sort -V | tail -n1)
work=$(mktemp -d "$out/work.XXXXXX")
trap 'rm -rf "$work"' EXIT

# pack NAME CONTROL_FILE… packs $work/NAME. The input is its file of copyrights.
pack() {
    local root=$work/$1 file=$out/$1_${version}_$architecture.deb
    local docs=$root/usr/share/doc/$1
    mkdir -p "$root/DEBIAN" "$docs"
    cat >"$docs/copyright"
    gzip -9n <CHANGELOG.md >"$docs/changelog.gz"
    cp "${@:2}" "$root/DEBIAN/"
    sed -i -e "s/@VERSION@/$version/" -e "s/@ARCHITECTURE@/$architecture/" -e "s/@GLIBC@/${glibc#GLIBC_}/" \
        -e "s/@SIZE@/$(du -sk "$root" | cut -f1)/" "$root"/DEBIAN/*
    chmod go-w,a+rX "$root"/DEBIAN/*
    rm -f "$out/$1"_*_"$architecture".deb
    dpkg-deb --root-owner-group -Z"${COMPRESSION:-zstd}" --build "$root" "$file" >/dev/null
    echo "$file"
}

pack_holdfast() {
    local root=$work/holdfast
    local share=$root/usr/share units=$root/usr/lib/systemd/system
    install -D "$program" "$root/usr/bin/holdfast"
    install -D -m 644 -t "$units" packaging/systemd/*.service
    mkdir -p "$units/multi-user.target.wants" "$share/man/man1" "$root/DEBIAN"
    ln -s ../holdfast-upgrade.service "$units/multi-user.target.wants/"
    install -D -t "$root/usr/lib/holdfast/installer" packaging/installer/{upgrade,firewall}.sh
    install -m 644 -t "$root/usr/lib/holdfast/installer" packaging/installer/{release,packages}.sh
    echo "HOLDFAST_PACKAGE_VERSION=$version" >"$root/usr/lib/holdfast/version.env"

    install -D -m 644 -t "$root/etc/holdfast" packaging/etc/{up,server}.toml
    # These hold a join token until the first start.
    install -m 600 -t "$root/etc/holdfast" packaging/etc/{agent,edge}.toml
    install -D -m 644 "${RELEASE_KEYS:-packaging/release-keys.pub}" "$root/etc/holdfast/release-keys/holdfast.pub"
    find "$root/etc" -type f -printf '/etc/%P\n' | sort >"$root/DEBIAN/conffiles"

    scripts/npm-files.sh target/share/holdfast/console <crates/server/console/libraries.txt
    install -D -m 644 -t "$share/holdfast/console" target/share/holdfast/console/*
    install -D -m 644 -t "$share/doc/holdfast" packaging/README.md
    "$program" manual "$share/man/man1"
    gzip -9n "$share"/man/man1/*
    "$program" completion bash | install -D -m 644 /dev/stdin "$share/bash-completion/completions/holdfast"
    "$program" completion zsh | install -D -m 644 /dev/stdin "$share/zsh/vendor-completions/_holdfast"
    "$program" completion fish | install -D -m 644 /dev/stdin "$share/fish/vendor_completions.d/holdfast.fish"
    pack holdfast packaging/debian/* <packaging/copyright
}

# pack_files NAME packs target/NAME as holdfast-NAME. The input lists the packages that it was made from.
pack_files() {
    mkdir -p "$work/holdfast-$1/usr/lib/holdfast"
    cp -a "target/$1" "$work/holdfast-$1/usr/lib/holdfast/"
    cat "packaging/$1/copyright" - | pack "holdfast-$1" "packaging/$1/control"
}

pack_builder() {
    scripts/builder.sh >&2
    pack_files builder <target/builder/packages
}

pack_microvm() {
    if [ "$architecture" != amd64 ]; then
        echo "package: no holdfast-microvm, which is for amd64 only" >&2
        return
    fi
    scripts/microvm.sh >&2
    dpkg-query --show --showformat '${Package} ${Version}\n' e2fsck-static tini libc6-dev |
        cat target/microvm/kernel-package - | pack_files microvm
}

for package in ${PACKAGES:-holdfast builder microvm}; do "pack_$package"; done
