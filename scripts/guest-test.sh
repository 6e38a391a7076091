#!/usr/bin/env bash
# Runs Holdfast in a machine of its own with Debian's kernel, whatever this machine has. The argument names the steps in
# scripts/guest: `package` (the default), `kernel`, `microvm` or `user-namespaces`. As root; needs `make setup`, and the
# packages mmdebstrap, dpkg-dev and qemu-system-x86. With PROGRAM=path it takes that program. Takes some minutes without KVM.
set -euo pipefail
cd "$(dirname "$0")/.."

steps=${1:-package}
work=$(mktemp -d /var/tmp/holdfast-guest.XXXXXX)
trap 'rm -rf --one-file-system "$work"' EXIT
root=$work/root
[ "$steps" != microvm ] || more=,qemu-system-x86,erofs-utils
mmdebstrap --quiet --variant=minbase --include=systemd-sysv,dbus,udev,runc,conmon,nftables,iproute2,tini,wireguard-tools,wireguard-go,btrfs-progs,e2fsprogs,kmod,openssh-client,ca-certificates,linux-image-cloud-amd64,initramfs-tools"${more:-}" \
    bookworm "$root"
case $steps in
package) cp "$(COMPRESSION=none scripts/package.sh | sed -n 1p)" "$root/root/holdfast.deb" ;;
*) install -s "${PROGRAM:-target/debug/holdfast}" "$root/usr/bin/holdfast" ;;
esac
[ "$steps" != microvm ] || { scripts/microvm.sh && mkdir "$root/usr/lib/holdfast" && cp -R target/microvm "$_"; }
if [ "$steps" = kernel ]; then
    pool_tests=$(scripts/cargo.sh build --quiet --workspace --test pool --message-format json |
        sed -n 's|.*"executable":"\([^"]*/pool-[^"]*\)".*|\1|p')
    install -s "$pool_tests" "$root/root/pool-tests"
fi
layout=$root/root/image
umoci init --layout "$layout"
umoci new --image "$layout:web"
umoci insert --image "$layout:web" /bin/busybox /bin/sh
umoci insert --image "$layout:web" /bin/busybox /bin/httpd
umoci config --image "$layout:web" --config.cmd httpd --config.cmd -f --config.cmd -p --config.cmd 8080
[ "$steps" != user-namespaces ] || scripts/guest/user-namespaces-image.sh "$layout"

cp "scripts/guest/$steps.sh" "$root/root/steps.sh"
cat >"$root/root/test.sh" <<'END'
exec >/dev/ttyS0 2>&1
set -Eeuo pipefail
export HOME=/root
trap 'echo "failed in line $LINENO"; journalctl -u holdfast --no-pager -n 40; tail -n 30 /root/*.log' ERR
ip link set lo up
expect() { # WHAT FOUND WANTED
    [[ "$2" = $3 ]] || { echo "$1 is '$2', not '$3'"; false; }
}
eventually() { # COMMAND…
    for _ in $(seq 60); do "$@" >/dev/null && return || sleep 3; done 2>/dev/null
    "$@"
}
says() { # PATTERN COMMAND…
    [[ "$("${@:2}")" = $1 ]]
}
. /root/steps.sh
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
truncate -s 6G "$work/disk"
mke2fs -q -t ext4 -d "$root" "$work/disk"
rm -rf --one-file-system "$root"

# Where /dev/kvm is there and does not work, it waits for ever; so it is only taken if asked for.
timeout 2400 qemu-system-x86_64 -accel "${ACCEL:-tcg,thread=multi}" -cpu max -m 2048 -smp 2 -net none -display none -no-reboot \
    -kernel "$work/kernel" -initrd "$work/initrd" -append "root=/dev/vda rw console=ttyS0 quiet systemd.mask=serial-getty@ttyS0.service" \
    -drive "file=$work/disk,if=virtio,format=raw,cache=unsafe" -serial stdio </dev/null | tee "$work/said"
grep -q "all of it holds" "$work/said"
