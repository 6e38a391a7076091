#!/usr/bin/env bash
# Unpacks the newest HAProxy and etcd that Debian has, as peers of the benchmarks. They come from its suites `experimental` and
# `unstable`, with their own libraries, so nothing is installed on this machine. Does nothing if they are there already; to get
# newer ones, delete target/tools/peers.
#
# The programs are target/tools/peers/bin/haproxy and target/tools/peers/bin/etcd.
set -euo pipefail
cd "$(dirname "$0")/.."
peers=$PWD/target/tools/peers
mirror=${DEBIAN_MIRROR:-http://deb.debian.org/debian}
[ ! -x "$peers/bin/etcd" ] || exit 0
[ "$(id -u)" -eq 0 ] || exec scripts/as-root.sh "$0"

rm -rf "$peers"
mkdir -p "$peers"/{bin,loaders}

# Only HAProxy itself comes from `experimental`, which is not a whole system.
printf 'Package: %s\nPin: release a=experimental\nPin-Priority: %s\n\n' haproxy 995 '*' 1 >"$peers/preferences"

# A mirror may lag behind suites that change daily. Their signatures are still checked.
mmdebstrap --quiet --variant=extract --include=haproxy,etcd-server --aptopt='Acquire::Check-Valid-Until "false"' \
    --setup-hook="upload $peers/preferences /etc/apt/preferences.d/peers" \
    unstable "$peers/root" "deb $mirror unstable main" "deb $mirror experimental main"
libraries=$peers/root/usr/lib/$(uname -m)-linux-gnu

# add_program PATH makes a script that runs a program with the unpacked libraries. Each program gets a copy of the loader under its
# own name, because benchmarks find processes by name.
add_program() {
    local name=${1##*/}
    cp "$libraries"/ld-linux-*.so.* "$peers/loaders/$name"
    printf '#!/bin/sh\nexec "%s" --library-path "%s" "%s" "$@"\n' "$peers/loaders/$name" "$libraries" "$peers/root/$1" |
        install /dev/stdin "$peers/bin/$name"
}

add_program usr/sbin/haproxy
add_program usr/bin/etcd
