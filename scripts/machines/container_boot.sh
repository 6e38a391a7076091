#!/bin/sh
# Gives a container of the lab what a real machine has, and systemd-nspawn withholds: control groups that it can write to, and
# the loop devices that volumes and builds need. It runs inside the container, before the SSH server starts.
set -eu
[ ! -d /run/whole-sys ] || exit 0

mount -o remount,rw /sys/fs/cgroup
for hierarchy in /sys/fs/cgroup/*/; do mount -o remount,rw,bind "$hierarchy"; done

# Holdfast changes the settings of its loop devices, and reads those of the file systems on them.
mkdir /run/whole-sys
mount -t sysfs sysfs /run/whole-sys
mount -o remount,rw /run/whole-sys
mount -o remount,rw /sys
for part in devices/virtual/block fs/btrfs fs/ext4; do
    mkdir -p /sys/$part
    mount --bind /run/whole-sys/$part /sys/$part
done

# This /dev does not show the devices that the kernel adds, so their files are made in advance. All users of the kernel share the numbers.
# `holdfast setup` still warns that there are no loop devices, because it looks for a devtmpfs.
mknod -m 600 /dev/loop-control c 10 237
mknod -m 600 /dev/btrfs-control c 10 234
for number in $(seq 0 2047); do mknod -m 600 "/dev/loop$number" b 7 "$number"; done
