#!/usr/bin/env bash
# Installs, upgrades, restarts and removes the package under a real systemd, while connections are made. As root; needs
# what `make package-test` installs and builds. With PROGRAM=path it packs that program.
set -euo pipefail
cd "$(dirname "$0")/.."
# Every wait below ends with this one.
[ -n "${BOUNDED:-}" ] || BOUNDED=yes exec timeout --foreground 1200 scripts/package-test.sh
export PROGRAM=${PROGRAM:-target/release/holdfast}

work=$(mktemp -d /var/tmp/holdfast-package.XXXXXX)
layout=$work/image
umoci init --layout "$layout"
umoci new --image "$layout:web"
umoci insert --image "$layout:web" /bin/busybox /busybox
umoci config --image "$layout:web" --config.entrypoint /busybox --config.cmd httpd --config.cmd -f --config.cmd -p --config.cmd 8080
umoci new --image "$layout:base"
umoci insert --image "$layout:base" /bin/busybox /bin/httpd
root=$work/root
mmdebstrap --quiet --variant=minbase \
    --include=systemd-sysv,dbus,runc,conmon,nftables,iproute2,tini,ca-certificates,wireguard-tools,btrfs-progs,e2fsprogs,python3-minimal \
    --include=qemu-system-x86,erofs-utils,buildah,git,openssh-client bookworm "$root"
for version in 1.0.0 1.0.1; do
    COMPRESSION=none scripts/package.sh "$version" >"$work/packages"
    cp "$(sed -n 1p "$work/packages")" "$root/root/$version.deb"
done

SYSTEMD_SECCOMP=0 SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=no systemd-nspawn --quiet --boot --register=no --keep-unit \
    --private-network --bind-ro="$layout:/srv/image" -D "$root" </dev/null >"$work/boot.log" 2>&1 &
nspawn=$!
inside() { nsenter -t "$init" -a env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root bash -c "$*"; }
end() {
    inside poweroff || kill "$nspawn" || true
    wait "$nspawn" || true
    rm -rf --one-file-system "$work"
}
until init=$(pgrep -P "$nspawn"); do sleep 0.1; done
trap end EXIT
until [[ $(inside systemctl is-system-running) = *@(running|degraded)* ]]; do sleep 0.2; done
# systemd-nspawn shows control groups of version 1 read-only. If this fails, the first deploy does.
inside 'mount -o remount,rw /sys/fs/cgroup; for dir in /sys/fs/cgroup/*/; do mount -o remount,rw,bind "$dir"; done' 2>/dev/null || true
# Builds need loop devices, which do not appear in the container's /dev by themselves.
inside 'mknod /dev/loop-control c 10 237 && for n in {0..255}; do mknod /dev/loop$n b 7 $n; done'

inside apt-get install -y -q /root/1.0.0.deb
cat >"$root/root/holdfast.toml" <<END
schema = 1
app = "hello"
image = { ref = "oci:/srv/image:web" }
processes.web = { memory = "64Mi", ports = [{ name = "tcp", port = 8080 }] }
routes = [{ mode = "tcp", listen = 10080, process = "web", port = "tcp" }]
END
inside 'cd && holdfast apply -y --timeout 60s'

# One connection stays open; others are made all the time until the file is gone.
cat >"$root/root/load.py" <<'END'
import os, socket, time
connect = lambda: socket.create_connection(("127.0.0.1", 10080), 5)
idle, worst, since, count = connect(), 0, None, 0
open("/root/connected", "w").close()
while os.path.exists("/root/loading"):
    try:
        connect().close()
        count, worst, since = count + 1, max(worst, time.time() - since if since else 0), None
    except OSError:
        since = since or time.time()
    time.sleep(0.01)
idle.settimeout(0.2)
try: alive = idle.recv(1) != b""
except TimeoutError: alive = True
print(f"{count} connections, none for {worst * 1000:.0f} ms at most; the open one {'lives' if alive else 'was cut'}")
raise SystemExit(worst > 3 or not alive)
END
instance() { inside 'cat /sys/fs/cgroup/{,pids/}holdfast-*/ins_*/cgroup.procs 2>/dev/null | sort -n | head -n1'; }
before=$(instance)
for act in 'apt-get install -y -q /root/1.0.1.deb' 'systemctl restart holdfast' 'systemctl daemon-reload' \
    'systemctl kill --kill-who=all holdfast'; do
    echo "== $act"
    touch "$root/root/loading"
    inside python3 /root/load.py &
    load=$!
    until [ -e "$root/root/connected" ]; do sleep 0.1; done
    rm "$root/root/connected"
    inside "$act" >/dev/null
    inside 'until systemctl is-active -q holdfast && holdfast status --app hello >/dev/null 2>&1; do sleep 0.1; done'
    rm "$root/root/loading"
    wait "$load"
    [ "$(instance)" = "$before" ] || { echo "the instance was restarted" >&2; exit 1; }
done
echo "== the first app of the README"
cp -R examples/hello "$root/root/first"
inside 'buildah tag "$(buildah pull -q oci:/srv/image:base)" docker.io/library/busybox:stable'
inside 'cd /root/first && holdfast apply --yes'
printf 'GET / HTTP/1.1\r\nHost: first.localhost\r\nConnection: close\r\n\r\n' |
    inside 'exec 3<>/dev/tcp/127.0.0.1/80; cat >&3; grep "Hello from Holdfast" <&3'
echo "== a build on the server"
cp "$(sed -n 2p "$work/packages")" "$root/root/builder.deb"
inside apt-get install -y -q /root/builder.deb >/dev/null
cp /bin/busybox "$root/root/first/"
sed -i 's|^FROM .*|FROM scratch\nCOPY busybox /bin/sh\nRUN ln -s sh /bin/httpd|' "$root/root/first/Dockerfile"
inside 'until holdfast images --pushed --app first --json | grep -q "can_build.: *true"; do sleep 0.2; done'
inside 'cd /root/first && holdfast apply --remote --yes'
microvm=$(sed -n 3p "$work/packages")
if [ -n "$microvm" ]; then
    echo "== microVMs"
    cp "$microvm" "$root/root/microvm.deb"
    inside apt-get install -y -q /root/microvm.deb >/dev/null
    inside '! dpkg -L holdfast-microvm | grep -E "^(/usr)?/(boot|lib/modules)"'
    inside 'sed -i "s/^#emulate-microvms = .*/emulate-microvms = true/" /etc/holdfast/up.toml && systemctl restart holdfast'
    inside 'until holdfast nodes --json | grep -q emulated; do sleep 0.2; done'
    sed -e 's/"hello"/"guest"/' -e 's/10080/10081/' -e 's/memory =/runtime = "microvm", &/' \
        "$root/root/holdfast.toml" >"$root/root/guest.toml"
    inside 'holdfast apply -f /root/guest.toml -y --timeout 200s && grep -qs qemu-system /proc/[0-9]*/comm'
fi
echo "== join"
# Another cluster on this machine. The package's own has an app, so it is not turned off unasked.
other='HOLDFAST_CONFIG=/root/other.toml holdfast'
inside systemd-run -q -E HOLDFAST_CONFIG=/root/other.toml holdfast server --data-dir /root/other --listen 0.0.0.0:7170
inside "until [ -e /root/other.toml ] && $other wait ready; do sleep 0.1; done"
join() {
    token=$(inside "$other nodes join-token $*" | grep -o 'hf_.*')
    inside "holdfast join https://127.0.0.1:7170 --name two $* --token $token"
}
grep 'that has apps' <<<"$(join 2>&1)"
inside systemctl is-active -q holdfast
echo "== removal"
inside apt-get remove -y -q holdfast | tail -n3
[ "$(instance)" = "$before" ] || { echo "the instance has ended with the package" >&2; exit 1; }
inside apt-get purge -y -q holdfast >/dev/null
[ -z "$(instance)" ] && [ ! -e "$root/var/lib/holdfast" ] || { echo "something is left" >&2; exit 1; }
echo "== join after a fresh installation"
inside rm -r /root/.config/holdfast
inside apt-get install -y -q /root/1.0.0.deb >/dev/null
# Servers need an address other than loopback.
inside 'ip address add 192.0.2.1/32 dev lo'
inside "$other nodes join-token --advertise 192.0.2.1" >/dev/null
join --roles server,agent,edge
inside 'cmp /root/other/master.key /var/lib/holdfast/node/master.key'
inside '! systemctl is-active -q holdfast && [ -e /var/lib/holdfast/log ] && ! grep -r hf_ /etc/holdfast'
inside "cd && $other apply -y --timeout 60s"
before=$(instance)
inside apt-get install -y -q /root/1.0.1.deb >/dev/null
inside '! systemctl is-active -q holdfast && systemctl is-active -q holdfast-node && holdfast join'
[ "$(instance)" = "$before" ] || { echo "the instance was restarted" >&2; exit 1; }
inside apt-get purge -y -q holdfast >/dev/null
[ -z "$(instance)" ] && [ ! -e "$root/etc/holdfast/node.toml" ] || { echo "something is left" >&2; exit 1; }
echo "all of it holds"
