#!/usr/bin/env bash
# OpenSSH 10.5p1 (and 9.2p1): `KnownHostsCommand` fails when `ssh` runs in another group than the one that `/etc/passwd` gives
# its user, as after `newgrp`, with `Group=` in a unit, or with `docker run --user UID:GID`.
#
# The client starts the command with the code that the server uses to drop privileges. That code switches to the user's own
# group, which an unprivileged process may not do. The connection then ends. ssh_config(5) says nothing about groups.
#
# Way round: give the same lines in a file, as `crates/libs/git/src/remote.rs` does.
#
# Needs root, micromamba and setpriv. Fails when the behaviour has changed.
set -euo pipefail
place=$(mktemp -d)
trap 'rm -rf "$place"' EXIT
cd "$place"
micromamba create -q -y -p "$place/installed" -c conda-forge openssh=10.5p1
installed/bin/ssh-keygen -q -t ed25519 -N '' -f host_key
known="server $(cut -d' ' -f1,2 host_key.pub)"
echo "$known" >known_hosts
chown nobody . host_key

# No key is offered, so a connection that has accepted the server ends at the login.
connect() { # GROUP OPTION
    setpriv --reuid nobody --regid "$1" --clear-groups env SHELL=/bin/sh installed/bin/ssh -F none -o "$2" \
        -o BatchMode=yes -o StrictHostKeyChecking=yes -o UserKnownHostsFile=/dev/null \
        -o "ProxyCommand=$place/installed/bin/sshd -i -f /dev/null -h $place/host_key" server true 2>&1 |
        grep -om1 'setresgid.*permitted\|server: Permission denied' || true
}
{
    echo "own group, command: $(connect "$(id -g nobody)" "KnownHostsCommand=/bin/echo $known")"
    echo "other group, command: $(connect 100 "KnownHostsCommand=/bin/echo $known")"
    echo "other group, file: $(connect 100 "GlobalKnownHostsFile=$place/known_hosts")"
} | tee seen
diff - seen <<'SEEN' || { echo "ssh behaves otherwise now" >&2; exit 1; }
own group, command: server: Permission denied
other group, command: setresgid 65534: Operation not permitted
other group, file: server: Permission denied
SEEN
