#!/usr/bin/env bash
# conmon 2.1.6 (Debian 12, the monitor of Podman's containers): its two limits of a log keep opposite ends, and neither
# keeps what it says.
#
# A container prints 1000 lines, 50,000 bytes of log.
# - `--log-size-max 49990`: one line is left. A log that would pass the limit is not rotated and not cut: it starts
#   anew with the next lines, and nothing of the old one is kept. So after a crash its reason may be gone, though the
#   log was allowed to hold nearly all of it.
# - `--log-global-size-max 49000`: the first lines are left. At the limit the log ends for good, without a word, while
#   the container goes on; the lines that say why it failed are never written.
#
# Way round: no limit here, and files renamed from outside; conmon opens a new one when its control pipe asks for it.
#
# Needs root on Debian 12, and apt's lists. Fails when the behaviour has changed.
set -euo pipefail
place=$(mktemp -d)
trap 'rm -rf "$place"' EXIT
cd "$place"
mkdir packages ended
(cd packages && apt-get download -qq -o APT::Sandbox::User=root conmon=2.1.6+ds1-1 runc busybox-static libglib2.0-0 libseccomp2)
for package in packages/*.deb; do dpkg -x "$package" installed; done
machine=$(uname -m)
export LD_LIBRARY_PATH=$place/installed/usr/lib/$machine-linux-gnu
conmon=$place/installed/usr/bin/conmon runc=$place/installed/usr/sbin/runc

mkdir -p rootfs/bin
cp installed/bin/busybox rootfs/bin/sh
"$runc" spec
sed -i -e 's/"terminal": true/"terminal": false/' \
    -e 's/^\t\t\t"sh"$/\t\t\t"sh", "-c", "i=1001; while [ $i -le 2000 ]; do echo $i; i=$((i+1)); done"/' config.json

appears() { timeout 30 sh -c 'until [ -s "$1" ]; do sleep 0.05; done' - "$1"; }

look() { # NAME [LIMIT OF CONMON…]
    local name=$1 id=$1-$$
    shift
    "$conmon" --cid "$id" --cuuid "$id" --name "$id" --bundle "$place" --runtime "$runc" --exit-dir ended \
        --socket-dir-path "$place" --container-pidfile "$name.pid" --log-path "k8s-file:$place/$name.log" "$@" \
        </dev/null >/dev/null
    appears "$name.pid"
    "$runc" start "$id"
    appears "ended/$id"
    "$runc" delete "$id"
    awk -v limit="$*" '{ bytes += length + 1; last = $4 } NR == 1 { first = $4 }
        END { printf "%s: %d lines, %d bytes, %s to %s\n", limit ? limit : "no limit", NR, bytes, first, last }' "$name.log"
}
{ look all; look newest --log-size-max 49990; look oldest --log-global-size-max 49000; } | tee seen
diff - seen <<'SEEN' || { echo "conmon behaves otherwise now" >&2; exit 1; }
no limit: 1000 lines, 50000 bytes, 1001 to 2000
--log-size-max 49990: 1 lines, 50 bytes, 2000 to 2000
--log-global-size-max 49000: 980 lines, 49000 bytes, 1001 to 1980
SEEN
