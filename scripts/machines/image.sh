#!/usr/bin/env bash
# Builds target/machines/SUITE-KIND, the disk and the kernel of a Debian server as a hosting provider delivers it: systemd, an
# SSH server, and nothing of Holdfast. Does nothing if the result is up to date.
#
#   image.sh bookworm|trixie full|short
#
# The machines have no internet. A full image has an archive on its disk, from which apt installs what Holdfast depends on.
# It also has the neighbours of Holdfast, which are installed but turned off. A short image has the dependencies installed.
set -euo pipefail
cd "$(dirname "$0")/../.."
umask 022
suite=$1 kind=$2
out=target/machines/$suite-$kind
[ ! "$out/disk" -nt scripts/machines/image.sh ] || exit 0
[ "$(id -u)" -eq 0 ] || exec scripts/as-root.sh "$0" "$@"

work=$(mktemp -d /var/tmp/holdfast-image.XXXXXX)
trap 'rm -rf --one-file-system "$work"' EXIT
root=$work/root
system="systemd-sysv dbus udev kmod iproute2 openssh-server sudo curl ca-certificates linux-image-cloud-amd64 tiny-initramfs"
dependencies="runc conmon nftables tini wireguard-tools btrfs-progs e2fsprogs"
neighbours="docker.io ufw firewalld nginx-light systemd-resolved caddy"
[ "$suite" = bookworm ] || neighbours+=" docker-cli"
if [ "$kind" = full ]; then
    options=(--include="$system $neighbours" --customize-hook="mkdir -p \$1/srv/archive/partial &&
        APT_CONFIG=\$MMDEBSTRAP_APT_CONFIG apt-get install -qq --reinstall --download-only \
            -o Dir::Cache::archives=\$1/srv/archive $dependencies git wireguard-go")
else
    options=(--include="$system $dependencies")
fi
mmdebstrap --quiet --variant=apt --dpkgopt=force-unsafe-io "${options[@]}" \
    --dpkgopt='path-exclude=/usr/share/locale/*' --dpkgopt='path-exclude=/usr/share/man/??/*' \
    --essential-hook='mkdir -p $1/etc/tiny-initramfs && chroot $1 dpkg-divert --quiet --no-rename --divert /etc/tiny-initramfs/hook /etc/kernel/postinst.d/tiny-initramfs' \
    "$suite" "$root" ${DEBIAN_MIRROR:+"$DEBIAN_MIRROR"}

mkdir -p "$root/srv/archive"
(cd "$root/srv/archive" && dpkg-scanpackages . >Packages 2>/dev/null)
rm -f "$root"/etc/apt/sources.list.d/* "$root/etc/resolv.conf" "$root/etc/hostname"
echo "deb [trusted=yes] file:/srv/archive ./" >"$root/etc/apt/sources.list"
: >"$root/etc/machine-id"
echo "nameserver 192.0.2.1" >"$root/etc/resolv.conf"
echo "127.0.0.1 localhost" >"$root/etc/hosts"
printf '[Match]\nName=eth0 host0\n[Network]\nDHCP=ipv4\n' >"$root/etc/systemd/network/10-wired.network"
for unit in docker.socket docker containerd firewalld nginx systemd-resolved caddy apt-daily.timer apt-daily-upgrade.timer; do
    chroot "$root" systemctl --quiet disable "$unit" >/dev/null 2>&1 || true
done
chroot "$root" systemctl --quiet enable systemd-networkd

# One key logs in as root, as admin, who may use sudo, and as guest, who may not.
mkdir -p "$out"
[ -e target/machines/key ] || ssh-keygen -q -t ed25519 -N '' -C tests -f target/machines/key
cp target/machines/key.pub "$root/etc/ssh/authorized_keys"
echo "AuthorizedKeysFile /etc/ssh/authorized_keys" >"$root/etc/ssh/sshd_config.d/tests.conf"
for user in admin guest; do chroot "$root" useradd --create-home --shell /bin/bash "$user"; done
echo "admin ALL=(ALL) NOPASSWD: ALL" >"$root/etc/sudoers.d/admin"

chroot "$root" mktirfs -o /boot/initrd -m no -M no --include-modules=virtio_pci,virtio_blk,ext4 "$(ls "$root/lib/modules")"
mv "$root"/boot/vmlinuz-* "$out/kernel"
mv "$root/boot/initrd" "$out/initrd"
truncate -s 20G "$work/disk"
mke2fs -q -t ext4 -d "$root" "$work/disk"
mv "$work/disk" "$out/disk"
