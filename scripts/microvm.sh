#!/usr/bin/env bash
# Builds target/microvm, which the package holdfast-microvm puts at /usr/lib/holdfast/microvm:
#
#   vmlinux         Debian's cloud kernel, uncompressed. Its package is unpacked, never installed.
#   initrd          our init, tini, and the kernel's modules for virtio, erofs and overlayfs
#   tools           our program and e2fsck: the shim, and the image of microVMs that check and copy volumes
#   tools.erofs     the root disk of that image
#   kernel-package  the name and version of the kernel's package
#
# Does nothing if they are up to date. Needs lz4, cpio, binutils, erofs-utils, e2fsck-static and tini.
set -euo pipefail
cd "$(dirname "$0")/.."
umask 022
out=target/microvm
modules=(virtio_ring virtio virtio_mmio virtio_blk failover net_failover virtio_net virtio_balloon libcrc32c erofs overlay)

# At a fixed address, so that an emulator translates it once. The lints run when the tests are built.
cargo rustc --quiet -p holdfast-guest --bin holdfast-guest --profile guest -- \
    -C target-feature=+crt-static -C relocation-model=static
program=target/guest/holdfast-guest

package=$(apt-cache depends linux-image-cloud-amd64 2>/dev/null | awk '/Depends:/ { print $2; exit }' || :)
if [ -z "$package" ]; then
    echo "microvm: apt does not know Debian's linux-image-cloud-amd64; on Debian for amd64, run: apt-get update" >&2
    exit 1
fi
if grep -qs "^$package " $out/kernel-package && [ $out/initrd -nt $program ] && [ $out/initrd -nt "$0" ]; then
    exit 0
fi

new=$(mktemp -d target/microvm.XXXX)
trap 'rm -rf "$new"' EXIT
mkdir -p "$new"/{out/tools,initrd/modules}
(cd "$new" && apt-get download -qq -o APT::Sandbox::User=root "$package")
dpkg-deb --show --showformat '${Package} ${Version}\n' "$new"/*.deb >"$new/out/kernel-package"
dpkg-deb --extract "$new"/*.deb "$new/kernel"

# The boot protocol of x86 says where the compressed kernel is. Its last four bytes are the size.
image=$(echo "$new"/kernel/boot/vmlinuz-*)
number() { od -An -j $(($1)) -N "$2" -t "u$2" "$image"; }
start=$((($(number 0x1f1 1) + 1) * 512 + $(number 0x248 4)))
dd if="$image" iflag=skip_bytes,count_bytes bs=1M skip=$start count=$(($(number 0x24c 4) - 4)) status=none |
    lz4 -dc >"$new/out/vmlinux"

# Without type information and signatures, which the guest would check at each boot.
for index in "${!modules[@]}"; do
    found=$(find "$new/kernel" -name "${modules[index]}.ko")
    objcopy --remove-section .BTF "$found" "$new/initrd/modules/$(printf %02d "$index")-${modules[index]}.ko"
done
install $program "$new/initrd/init"
install /usr/bin/tini-static "$new/initrd/tini"
(cd "$new/initrd" && find . | sort | cpio --quiet --create --format newc --owner 0:0) >"$new/out/initrd"

install $program "$new/out/tools/"
install /sbin/e2fsck.static "$new/out/tools/e2fsck"
mkfs.erofs --quiet --all-root "$new/out/tools.erofs" "$new/out/tools"
rm -rf $out
mv "$new/out" $out
