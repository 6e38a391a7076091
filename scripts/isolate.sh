#!/bin/sh
# Runs one test, as root, with its own network, process ids, /run and temporary directory. So tests can run side by
# side, and no process, mount, firewall rule or shared memory outlives its test. HOLDFAST_TEST_KEEP=1 keeps the temporary
# directory.
set -eu
if [ $$ -eq 1 ]; then
    ip link set lo up
    mount -t tmpfs -o mode=755 run /run
    # A test of the first tier must pass on a machine without privileges, unless it is in the group `root`.
    if [ "${HOLDFAST_TEST_TIER:-}" = quick ] && [ "${NEXTEST_TEST_GROUP:-}" != root ]; then
        set -- setpriv --bounding-set -sys_admin,-net_admin --inh-caps -all "$@"
    fi
    # The kernel shares the CPU among sessions, so a test with many busy processes does not starve another's leader.
    if [ "${NEXTEST_TEST_GROUP:-}" = pure ]; then
        # A low priority for the session, and for the process where the kernel does not group by session.
        set -- nice -n 10 sh -c 'echo 10 2>/dev/null >/proc/self/autogroup; exec "$@"' sh "$@"
    fi
    exec setsid tini -g -- "$@"
fi
# The pure tests of the first tier start no process and open no port.
if [ "${HOLDFAST_TEST_TIER:-}" = quick ] && [ "${NEXTEST_TEST_GROUP:-}" = pure ]; then
    [ "$(id -u)" -ne 0 ] || set -- setpriv --bounding-set -sys_admin,-net_admin --inh-caps -all "$@"
    exec nice -n 10 "$@"
fi
[ "$(id -u)" -eq 0 ] || exec "${0%/*}/as-root.sh" "$0" "$@"
# A short path, because that of a socket has at most 107 bytes.
TMPDIR=$(mktemp -d /tmp/hfXXXX)
export TMPDIR
chmod 1777 "$TMPDIR"
[ -n "${HOLDFAST_TEST_KEEP:-}" ] || trap 'rm -rf "$TMPDIR"' EXIT
# Signals to the process group do not reach the test's session. A shell ignores two signals in background commands.
env --default-signal=INT,QUIT unshare --ipc --net --mount-proc --pid --fork --kill-child "$0" "$@" &
trap 'kill -KILL $!; wait $! || :; exit 143' HUP INT TERM
wait $!
