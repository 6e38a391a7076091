#!/usr/bin/env bash
# Tries what containers need, as root and with the programs of a minimal system. It leaves nothing behind. If something
# is not allowed, it prints the reason as a clause that can follow "because", and exits with 1.
# The arguments are the programs that the caller needs besides those of the short demo.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/machine.sh

refuse() {
    echo "$1"
    exit 1
}

# The numbers of the bits are those of capabilities(7).
capabilities=0x$(sed -n 's/^CapEff:\s*//p' /proc/self/status)
missing=''
((capabilities >> 21 & 1)) || missing=CAP_SYS_ADMIN
((capabilities >> 12 & 1)) || missing+=${missing:+ and }CAP_NET_ADMIN
[ -z "$missing" ] || refuse "root lacks $missing here, as it does in a container without privileges"

if [ -e /proc/self/uid_map ] && ! grep -qw 4294967295 /proc/self/uid_map; then
    refuse "root is confined to a user namespace here, as it is in a rootless container"
fi

if ! error=$(unshare --ipc --net --mount-proc --pid --fork true 2>&1); then
    refuse "namespaces cannot be created ($error)"
fi

# Version 1 of control groups has a directory for each controller.
groups=/sys/fs/cgroup
[ -e $groups/cgroup.procs ] || groups+=/memory
[ -w "$groups/cgroup.procs" ] || refuse "the control groups in /sys/fs/cgroup are missing or read-only"

# The tests keep their containers in /tmp, and the demo keeps them in the repository.
for place in /tmp "$PWD"; do
    # The smallest Debian gets this program only from scripts/setup.sh.
    has_program mount || break

    layers=$(mktemp -d "$place/.probe.XXXXXX") || refuse "root cannot write to $place"
    mkdir "$layers"/{lower,upper,work,merged}
    status=0
    env -C "$layers" unshare --mount mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work overlay merged \
        2>/dev/null || status=$?
    rm -r "$layers"
    [ $status -eq 0 ] || refuse "the file system of $place cannot hold an overlay mount (in a container, make it a volume)"
done

# With apt, scripts/setup.sh installs these.
if ! has_apt; then
    for program in runc conmon tini tini-static nft ip mount mkfs.ext4 umoci "$@"; do
        has_program "$program" || missing+=" $program"
    done
    [ -z "$missing" ] || refuse "these programs are missing, and there is no apt to install them:$missing"
fi
