#!/usr/bin/env bash
# nft 1.0.6 (Debian 12): of several `list set` commands in one call, only those for the set that is named last work. Each
# of the others fails with "No such file or directory", although its set exists and is listed when it is asked for alone.
#
# Way round: one call for each set. `list table` works too, but reads the elements of all sets.
#
# Needs root on Debian 12, and apt's lists. Fails when the behaviour has changed.
set -euo pipefail
place=$(mktemp -d)
trap 'rm -rf "$place"' EXIT
cd "$place"
apt-get download -qq -o APT::Sandbox::User=root nftables=1.0.6-2+deb12u2 libnftables1=1.0.6-2+deb12u2 \
    libnftnl11 libmnl0 libxtables12 libjansson4 libgmp10 libedit2
for package in *.deb; do dpkg -x "$package" installed; done
machine=$(uname -m)
export LD_LIBRARY_PATH=$place/installed/usr/lib/$machine-linux-gnu PATH=$place/installed/usr/sbin:$PATH

unshare --net bash <<'END' | tee seen
nft 'add table inet t; add set inet t a { type ipv4_addr; }; add set inet t b { type ipv4_addr; }'
for commands in 'list set inet t a' 'list set inet t b' 'list set inet t a; list set inet t b'; do
    echo "$commands: $(nft "$commands" 2>&1 | grep -m1 -oE 'Error: No such file or directory|set . \{')"
done
END
diff - seen <<'SEEN' || { echo "nft behaves otherwise now" >&2; exit 1; }
list set inet t a: set a {
list set inet t b: set b {
list set inet t a; list set inet t b: Error: No such file or directory
SEEN
