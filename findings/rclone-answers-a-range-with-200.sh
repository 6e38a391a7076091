#!/usr/bin/env bash
# rclone 1.73.3: `rclone serve s3` answers a ranged GET with the range and its `Content-Range`, but with status 200.
#
# S3 and HTTP say 206. With 200 a client must take the body for the whole object (RFC 9110, 15.3.1 and 14.4), so it
# either gets wrong data or refuses the answer. Rust's `object_store` refuses it: backups work, and restores fail.
#
# Way round: take 200 with a `Content-Range` for 206, as `crates/libs/backup-store/src/http.rs` does.
#
# Needs root, micromamba and curl. Fails when the behaviour has changed.
set -euo pipefail
place=$(mktemp -d)
trap 'rm -rf "$place"' EXIT
cd "$place"
micromamba create -q -y -p "$place/installed" -c conda-forge rclone=1.73.3
mkdir -p served/bucket
printf 0123456789 > served/bucket/digits

unshare --net --pid --fork --kill-child bash -e <<'END' | tee seen
ip link set lo up
installed/bin/rclone serve s3 --config /dev/null --addr 127.0.0.1:9000 served 2> log &
get() { curl -sf --noproxy '*' --retry 30 --retry-delay 1 --retry-connrefused "$@" http://127.0.0.1:9000/bucket/digits; }
get --range 2-4 --write-out ', status %{http_code}, %header{content-range}\n'
END
diff - seen <<'SEEN' || { echo "rclone behaves otherwise now" >&2; exit 1; }
234, status 200, bytes 2-4/10
SEEN
