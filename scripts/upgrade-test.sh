#!/usr/bin/env bash
# Upgrades running clusters from the program of an earlier commit to the present one, goes back, upgrades again and finalises.
#
#   scripts/upgrade-test.sh REVISION    builds the program of that commit once, and keeps it in target/upgrade
#   OLD=path scripts/upgrade-test.sh    takes a program that is built already
#
# NEW=path names another present program than target/debug/holdfast. PARTS="…" runs only some of these parts:
#
#   servers    three servers of both builds, while a client writes configuration
#   machine    one machine with an app, a database under a writer, and backups
#   hosts      three hosts under load through two edges
#
# Only a release freezes a format, so the old program must be a release, or have the same formats. Run this as root.
set -euo pipefail
cd "$(dirname "$0")/.."

build() { # REVISION PROGRAM
    local tree=$PWD/target/upgrade/source
    rm -rf "$tree"
    mkdir -p "$tree"
    git archive "$1" | tar -x -C "$tree"
    (cd "$tree" && CARGO_TARGET_DIR=target cargo build --locked -p holdfast --bin holdfast)
    mv "$tree/target/debug/holdfast" "$2"
    rm -rf "$tree"
}

if [ -z "${OLD:-}" ]; then
    revision=$(git rev-parse --verify "${1:?a revision, or OLD=path}^{commit}")
    OLD=target/upgrade/$revision/holdfast
    mkdir -p "$(dirname "$OLD")"
    [ -x "$OLD" ] || build "$revision" "$OLD"
fi
OLD=$(realpath -e "$OLD")
NEW=$(realpath -e "${NEW:-target/debug/holdfast}")
export OLD NEW
unset HOLDFAST_SERVER HOLDFAST_TOKEN HOLDFAST_CONFIG HOLDFAST_CONTEXT XDG_CONFIG_HOME

for part in ${PARTS:-servers machine hosts}; do
    echo "$part: from $("$OLD" --version) to $("$NEW" --version)"
    work=$(mktemp -d /var/tmp/holdfast-upgrade.XXXXXX)
    if ! HOME=$work scripts/isolate.sh timeout 15m env -C "$work" "$PWD/scripts/upgrade-$part-test.sh" 3>&1 &>"$work/test.log"; then
        tail -n 20 "$work/test.log" >&2
        echo "upgrade-test: the part $part has failed; its logs are in $work" >&2
        exit 1
    fi
    rm -rf --one-file-system "$work"
done
