# shellcheck shell=bash
# In the guest of scripts/guest-test.sh. The package with control groups of version 2: limits, a process killed for
# memory, a restart, a purge.
dpkg -i /root/holdfast.deb >/dev/null
deploy() { # NAME MEMORY [COMMAND]
    cat >/root/holdfast.toml <<TOML
schema = 1
app = "$1"
image = { ref = "oci:/root/image:web" }
processes.web = { memory = "$2" ${3:+, command = [\"/bin/sh\", \"-c\", \"$3\"]} }
deploy = { stable = "3s" }
TOML
    holdfast apply -f /root/holdfast.toml --yes --timeout 200s 2>&1 | tail -n 1
}
expect "the file system of control groups" "$(stat -fc %T /sys/fs/cgroup)" cgroup2fs
deploy web 64Mi
group=$(echo /sys/fs/cgroup/holdfast-*/ins_*)
expect "the cap of memory" "$(cat "$group/memory.max")" 67108864
expect "the cap of processes" "$(cat "$group/pids.max")" 1024
before=$(cat "$group/cgroup.procs")
systemctl restart holdfast
until holdfast ps --app web | grep -q ready; do sleep 0.5; done
expect "what runs after a restart of the service" "$(cat "$group/cgroup.procs")" "$before"
deploy greedy 16Mi '(x=aaaaaaaaaaaaaaaa; while :; do x=$x$x; done); sleep 1000'
until holdfast status --app greedy | grep "1 process was killed at its memory cap"; do sleep 0.5; done
dpkg --purge holdfast >/dev/null
# The group that is shared by all agents of a machine, holdfast-detached, may stay.
expect "what a purge leaves" "$(ls -d /sys/fs/cgroup/holdfast-???????????? /var/lib/holdfast 2>/dev/null || true)" ""
