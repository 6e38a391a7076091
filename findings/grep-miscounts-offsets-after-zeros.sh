#!/usr/bin/env bash
# GNU grep 3.12: with --null-data, --byte-offset leaves out most of a long run of zeros.
#
# A disk image is mostly zeros, and --null-data is the usual way to keep grep from reading them as one huge line. For a
# word that follows 10 MiB of zeros, grep then prints an offset below 1 MiB, without a warning. The line number of the
# same match is right. A patch at that offset would change other bytes.
#
# Way round: leave out --null-data, and give grep the memory for the longest run.
#
# Needs micromamba. Fails when the behaviour has changed.
set -euo pipefail
place=$(mktemp -d)
trap 'rm -rf "$place"' EXIT
micromamba create -q -y -p "$place/installed" -c conda-forge grep=3.12
grep="$place/installed/bin/grep"
export LC_ALL=C

zeros=$((10 << 20))
{ head -c "$zeros" /dev/zero; printf needle; } >"$place/image"

first_field() {
    "$grep" --text --only-matching --fixed-strings "$@" needle "$place/image" | cut -d: -f1
}
plain=$(first_field --byte-offset)
with_null_data=$(first_field --byte-offset --null-data)
line=$(first_field --line-number --null-data)
echo "offset: $plain; offset with --null-data: $with_null_data; line with --null-data: $line"

if ((plain != zeros || with_null_data >= 1 << 20 || line != zeros + 1)); then
    echo "grep behaves otherwise now" >&2
    exit 1
fi
