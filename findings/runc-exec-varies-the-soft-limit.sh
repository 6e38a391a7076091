#!/usr/bin/env bash
# runc 1.1.5 (Debian 12): the same `runc exec` in the same container does not always get the same soft limit of open files.
# The configuration says 1,024 soft and 4,096 hard. Most commands get 1,024, and now and then one gets 4,096. runc sets the
# limit of its child from outside, while the Go runtime in that child raises its own soft limit at its start. The container's
# first process is not affected. runc's issue 4195 describes the race.
#
# Way round: declare the same soft and hard limit, or read /proc/1/limits.
#
# Needs root on Debian 12, and apt's lists. Fails when 3,000 commands all get the same limit.
set -euo pipefail
place=$(mktemp -d)
id=limits-$$
runc() { "$place/installed/usr/sbin/runc" --root "$place/state" "$@"; }
trap 'runc delete --force "$id"; rm -rf "$place"' EXIT
cd "$place"
apt-get download -qq -o APT::Sandbox::User=root runc=1.1.5+ds1-1+deb12u1 busybox-static libseccomp2
for package in *.deb; do dpkg -x "$package" installed; done
machine=$(uname -m)
export LD_LIBRARY_PATH=$place/installed/usr/lib/$machine-linux-gnu

mkdir -p rootfs/bin
cp installed/bin/busybox rootfs/bin/sh
ln rootfs/bin/sh rootfs/bin/sleep
runc spec
sed -i -e 's/"terminal": true/"terminal": false/' -e 's/^\t\t\t"sh"$/\t\t\t"sleep", "900"/' -e 's/"hard": 1024/"hard": 4096/' config.json
ulimit -n 4096
runc run --detach "$id" </dev/null >/dev/null 2>&1

# The race needs a busy machine, so the commands run side by side.
for _ in $(seq 300); do
    for _ in $(seq 10); do runc exec "$id" sh -c 'ulimit -Sn' >>seen & done
    wait
    [ "$(sort -u seen | wc -l)" -eq 1 ] || break
done
sort seen | uniq -c
sort -u seen | diff - <(printf '1024\n4096\n') || { echo "runc behaves otherwise now" >&2; exit 1; }
