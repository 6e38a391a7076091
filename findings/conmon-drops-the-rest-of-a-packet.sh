#!/usr/bin/env bash
# conmon 2.1.6 (Debian 12): its attach socket accepts a packet of any size that the kernel allows, and passes only the
# first 32,768 bytes to the container's standard input. The rest is dropped; the sender gets no error, and the container
# sees a normal end of input. A client that sends what one read of a pipe gave it, 65,536 bytes, loses half of its data.
#
# Way round: packets of at most 32 KiB.
#
# Needs root on Debian 12, apt's lists and Python. Fails when the behaviour has changed.
set -euo pipefail
place=$(mktemp -d)
trap 'rm -rf "$place"' EXIT
cd "$place"
apt-get download -qq -o APT::Sandbox::User=root conmon=2.1.6+ds1-1 runc busybox-static libglib2.0-0 libseccomp2
for package in *.deb; do dpkg -x "$package" installed; done
machine=$(uname -m)
export LD_LIBRARY_PATH=$place/installed/usr/lib/$machine-linux-gnu
conmon=$place/installed/usr/bin/conmon runc=$place/installed/usr/sbin/runc

mkdir -p rootfs/bin ended
cp installed/bin/busybox rootfs/bin/wc
"$runc" spec
sed -i -e 's/"terminal": true/"terminal": false/' -e 's/^\t\t\t"sh"$/\t\t\t"wc", "-c"/' config.json

appears() { timeout 30 sh -c 'until [ -s "$1" ]; do sleep 0.05; done' - "$1"; }

for size in 32768 65536; do
    id=packets-$size-$$
    "$conmon" --cid "$id" --cuuid "$id" --name "$id" --bundle "$place" --runtime "$runc" --exit-dir ended --full-attach \
        --stdin --container-pidfile "$id.pid" --log-path "k8s-file:$place/$id.log" </dev/null >/dev/null
    appears "$id.pid"
    "$runc" start "$id"
    python3 - "$size" <<'END'
import socket, sys
size, attached = int(sys.argv[1]), socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
attached.connect("attach")
assert sum(attached.send(bytes(size)) for _ in range(131072 // size)) == 131072
attached.shutdown(socket.SHUT_WR)
while attached.recv(8193):
    pass
END
    appears "ended/$id"
    "$runc" delete "$id"
    echo "131072 bytes in packets of $size: $(awk '{ print $4 }' "$id.log") arrive"
done | tee seen
diff - seen <<'SEEN' || { echo "conmon behaves otherwise now" >&2; exit 1; }
131072 bytes in packets of 32768: 131072 arrive
131072 bytes in packets of 65536: 65536 arrive
SEEN
