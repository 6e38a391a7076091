#!/usr/bin/env bash
# Runs apt-get with these arguments, and waits up to APT_LOCK_SECONDS (default 900) while another program has one of its
# locks. Apt's own DPkg::Lock::Timeout does not cover the locks of the package lists and of the downloads.
set -euo pipefail
export LC_ALL=C DEBIAN_FRONTEND=noninteractive
limit=${APT_LOCK_SECONDS:-900}

is_waiting=no
until { errors=$(apt-get "$@" 2>&1 >&3 3>&- </dev/null); } 3>&2; do
    if ! holder=$(grep -m1 -E 'Could not get lock|lock was locked by another' <<<"$errors"); then
        echo "$errors" >&2
        exit 1
    fi

    if [ $SECONDS -ge "$limit" ]; then
        echo "setup: apt is still locked after $limit seconds. Try again when the other program has ended. ${holder#E: }" >&2
        exit 1
    fi

    if [ $is_waiting = no ]; then
        echo "setup: waiting up to $limit seconds for another program that uses apt. ${holder#E: }" >&2
        is_waiting=yes
        set -- -qq "$@"
    fi
    sleep 1
done
[ -z "$errors" ] || echo "$errors" >&2
