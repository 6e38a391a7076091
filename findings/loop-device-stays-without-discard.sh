#!/usr/bin/env bash
# Linux 7.3: writing 0 to a loop device's `queue/discard_max_bytes` cannot be undone, and outlives the attached file.
#
# The limit is documented as a setting between 0 and `discard_max_hw_bytes`. After 0, writing the old value back fails
# with EINVAL. The next program that gets this device from `losetup -f` has no discards: its `fstrim` fails.
#
# Way round: use a device number that others do not get, and remove the device afterwards (LOOP_CTL_REMOVE).
#
# Needs root and python3. Fails when the behaviour has changed.
set -euo pipefail
place=$(mktemp -d)
number=900
control() { python3 -c 'import fcntl, sys; fcntl.ioctl(open("/dev/loop-control"), int(sys.argv[1], 16), int(sys.argv[2]))' "$1" $number; }
control 4C80
trap 'losetup -d /dev/loop$number; control 4C81; rm -rf "$place"' EXIT
cd "$place"
truncate -s 1M first second
limit=/sys/block/loop$number/queue/discard_max_bytes
discard() { if blkdiscard /dev/loop$number 2>/dev/null; then echo "$1: discards"; else echo "$1: refuses"; fi; }

losetup /dev/loop$number first
before=$(cat $limit)
{
    discard "a new device"
    echo 0 > $limit
    { echo "$before" > $limit; } 2>/dev/null || echo "the old limit is rejected"
    losetup -d /dev/loop$number
    losetup /dev/loop$number second
    discard "with another file"
} | tee seen
diff - seen <<'SEEN' || { echo "loop devices behave otherwise now" >&2; exit 1; }
a new device: discards
the old limit is rejected
with another file: refuses
SEEN
