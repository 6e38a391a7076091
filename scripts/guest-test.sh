#!/usr/bin/env bash
# Runs the package in a machine of its own with Debian's kernel, so with control groups of version 2 whatever this
# machine has: limits, a process killed for memory, a restart, a purge. As root; needs `make setup`, and the packages
# mmdebstrap and qemu-system-x86. With PROGRAM=path it packs that program. Takes some minutes without KVM.
set -euo pipefail
cd "$(dirname "$0")/.."

work=$(mktemp -d /var/tmp/holdfast-guest.XXXXXX)
trap 'rm -rf --one-file-system "$work"' EXIT
root=$work/root
mmdebstrap --quiet --variant=minbase --include=systemd-sysv,dbus,udev,runc,conmon,nftables,iproute2,tini,wireguard-tools,wireguard-go,ca-certificates,linux-image-cloud-amd64,initramfs-tools \
    bookworm "$root"
cp "$(scripts/package.sh)" "$root/root/holdfast.deb"
layout=$root/root/image
umoci init --layout "$layout"
umoci new --image "$layout:web"
umoci insert --image "$layout:web" /bin/busybox /bin/sh
umoci insert --image "$layout:web" /bin/busybox /bin/httpd
umoci config --image "$layout:web" --config.cmd httpd --config.cmd -f --config.cmd -p --config.cmd 8080

cat >"$root/root/test.sh" <<'END'
exec >/dev/ttyS0 2>&1
set -Eeuo pipefail
export HOME=/root
trap 'echo "failed in line $LINENO"; journalctl -u holdfast --no-pager -n 40' ERR
ip link set lo up
dpkg -i /root/holdfast.deb >/dev/null
deploy() { # NAME MEMORY [COMMAND]
    cat >/root/holdfast.toml <<TOML
schema = 1
app = "$1"
image = { ref = "oci:/root/image:web" }
processes.web = { memory = "$2" ${3:+, command = [\"/bin/sh\", \"-c\", \"$3\"]} }
deploy = { stable = "3s" }
TOML
    holdfast apply -f /root/holdfast.toml --yes --timeout 200s 2>&1 | tail -n 1
}
expect() { # WHAT FOUND WANTED
    [[ "$2" = $3 ]] || { echo "$1 is '$2', not '$3'"; false; }
}
expect "the file system of control groups" "$(stat -fc %T /sys/fs/cgroup)" cgroup2fs
deploy web 64Mi
group=$(echo /sys/fs/cgroup/holdfast-*/ins_*)
expect "the cap of memory" "$(cat "$group/memory.max")" 67108864
expect "the cap of processes" "$(cat "$group/pids.max")" 1024
before=$(cat "$group/cgroup.procs")
systemctl restart holdfast
until holdfast ps --app web | grep -q ready; do sleep 0.5; done
expect "what runs after a restart of the service" "$(cat "$group/cgroup.procs")" "$before"
deploy greedy 16Mi '(x=aaaaaaaaaaaaaaaa; while :; do x=$x$x; done); sleep 1000'
until holdfast status --app greedy | grep "1 process was killed at its memory cap"; do sleep 0.5; done
dpkg --purge holdfast >/dev/null
# The group that is shared by all agents of a machine, holdfast-detached, may stay.
expect "what a purge leaves" "$(ls -d /sys/fs/cgroup/holdfast-???????????? /var/lib/holdfast 2>/dev/null || true)" ""
echo "all of it holds on Linux $(uname -r)"
END
cat >"$root/etc/systemd/system/test.service" <<'END'
[Unit]
After=dbus.service
[Service]
Type=oneshot
ExecStart=/bin/bash /root/test.sh
ExecStopPost=/bin/systemctl poweroff --force --force
END
mkdir -p "$root/etc/systemd/system/multi-user.target.wants"
ln -s ../test.service "$root/etc/systemd/system/multi-user.target.wants/test.service"
mv "$root"/boot/vmlinuz-* "$work/kernel"
mv "$root"/boot/initrd.img-* "$work/initrd"
truncate -s 3G "$work/disk"
mke2fs -q -t ext4 -d "$root" "$work/disk"
rm -rf --one-file-system "$root"

# Where /dev/kvm is there and does not work, it waits for ever; so it is only taken if asked for.
timeout 900 qemu-system-x86_64 -accel "${ACCEL:-tcg,thread=multi}" -cpu max -m 2048 -smp 2 -net none -display none -no-reboot \
    -kernel "$work/kernel" -initrd "$work/initrd" -append "root=/dev/vda rw console=ttyS0 quiet systemd.mask=serial-getty@ttyS0.service" \
    -drive "file=$work/disk,if=virtio,format=raw,cache=unsafe" -serial stdio </dev/null | tee "$work/said"
grep -q "all of it holds" "$work/said"
