#!/usr/bin/env bash
# Upgrades three hosts from an old program to a new one, host by host, under load through two edges:
#   OLD=path NEW=path scripts/upgrade-hosts-test.sh [HOST…]      the order; default: 1 0 2. Host 0 has the server
# No instance may restart, no node go offline, no tunnel be replaced, and no request fail except at an edge that is
# restarting. The default order has a new node with the old server, and an old node with the new one. The app listens
# on 0.0.0.0 only.
# As root: it works in namespaces of its own. scripts/upgrade-test.sh runs it.
set -euo pipefail
if [ $$ -ne 1 ]; then
    OLD=$(realpath "${OLD:?the old program}") NEW=$(realpath "${NEW:?the new program}")
    work=$(mktemp -d /var/tmp/holdfast-upgrade.XXXXXX)
    export OLD NEW work HOME=$work
    unset HOLDFAST_SERVER HOLDFAST_TOKEN XDG_CONFIG_HOME
    unshare --net --pid --mount-proc --kill-child bash "$0" "$@" || { echo "failed; logs are in $work" >&2; exit 1; }
    exec rm -rf --one-file-system "$work"
fi

[ $# -gt 0 ] || set -- 1 0 2
cd "$work"
mount -t tmpfs tmpfs /run
fail() { echo "upgrade-hosts-test: $*" >&2; exit 1; }
until_true() { for _ in $(seq 300); do "$@" >/dev/null 2>&1 && return; sleep 0.2; done; fail "timed out: $*"; }
on() { nsenter "--net=/run/netns/h$1" "${@:2}"; }
cli() { on 0 "${programs[0]}" "$@"; }

programs=("$OLD" "$OLD" "$OLD") roles=("" agent,edge agent) edges=(0 1) pids=()
start() { # HOST [FLAG…]
    local role=(join https://10.77.0.1:7070 --foreground --roles "${roles[$1]}")
    [ "$1" -ne 0 ] || role=(up --listen 0.0.0.0:7070 --acme-directory off)
    nsenter "--net=/run/netns/h$1" "${programs[$1]}" "${role[@]}" --name "h$1" --data-dir "h$1" "${@:2}" >>"h$1.log" 2>&1 &
    pids[$1]=$!
}
ask() { curl -sf --max-time 5 "http://10.77.0.$(($1 + 1)):18080/cgi-bin/host"; }
all_answer() { for edge in "${edges[@]}"; do [ "$(for _ in $(seq 20); do ask "$edge"; done | sort -u | wc -l)" -eq 3 ] || return; done; }
all_ready() { [ "$(cli nodes | grep -c ' ready ')" -eq 3 ] && [ "$(cli nodes links | grep -c ' up ')" -eq 6 ]; }
instances() { pgrep -f '^/dev/init -- httpd' | xargs; }
tunnels() { for n in 0 1 2; do on "$n" ip -oneline link | grep -o '^[0-9]*: hfw[0-9a-f]*'; done | xargs; }
stopped() { [ -z "$(instances)" ]; }

ip link add br0 up type bridge
ip address add 10.77.0.9/24 dev br0
for n in 0 1 2; do
    ip netns add "h$n"
    ip link add "h$n" up master br0 type veth peer name eth0 netns "h$n"
    on "$n" sh -ec "ip link set lo up; ip link set eth0 up; ip address add 10.77.0.$((n + 1))/24 dev eth0
        ip route add default via 10.77.0.9"
done
start 0
until_true cli whoami
for n in 1 2; do
    start "$n" --token "$(cli nodes join-token 2>>app.log | grep -o 'hf_[^ ]*')"
done
until_true all_ready

mkdir -p root/bin root/cgi-bin
for name in httpd sh hostname; do cp /bin/busybox "root/bin/$name"; done
printf '#!/bin/sh\necho; /bin/hostname\n' >root/cgi-bin/host
chmod -R a+rx root
umoci init --layout image
umoci new --image image:web
umoci insert --image image:web root /
umoci config --image image:web --config.cmd httpd --config.cmd -f --config.cmd -p --config.cmd 0.0.0.0:8080
cat >holdfast.toml <<TOML
schema = 1
app = "upgrade"
image.ref = "oci:$work/image:web"
deploy.stable = "200ms"
[processes.web]
memory = "64Mi"
replicas = 3
ports = [{ name = "http", port = 8080 }]
health = { type = "tcp", port = "http" }
[[routes]]
mode = "tcp"
listen = 18080
process = "web"
port = "http"
TOML
cli apply -y >>app.log 2>&1
until_true all_answer
before="$(instances); $(tunnels)"

# A request holds the lock of its edge, so that none is under way while that edge restarts.
touch answers failures
for edge in "${edges[@]}"; do
    while [ ! -e done ]; do
        { flock 9 && ask "$edge" >>answers; } 9>"edge$edge.lock" || echo "curl: $? at edge $edge, $(date +%T.%N)" >>failures
        sleep 0.05
    done &
    clients+=($!)
done
check() { # WHEN
    [ ! -s failures ] || fail "$1: requests failed: $(cat failures)"
    cli events --limit 1000 >events
    grep -q node.enrolled events || fail "$1: the list of events is incomplete"
    ! grep '"health":"offline"' events || fail "$1: a node was offline"
}
for n in "$@"; do
    exec 9>"edge$n.lock"
    flock 9
    kill "${pids[$n]}"
    wait "${pids[$n]}" || fail "h$n did not stop cleanly"
    programs[n]=$NEW
    start "$n" 9>&-
    [ -z "${edges[$n]:-}" ] || until_true ask "$n"
    exec 9>&-
    until_true all_ready
    # Longer than a lease, and than the time that a new leader gives nodes to find it.
    sleep 25
    until_true all_ready
    until_true all_answer
    check "after h$n"
    [ "$(instances); $(tunnels)" = "$before" ] || fail "after h$n: $before became $(instances); $(tunnels)"
done
cli restart >>app.log 2>&1
[ "$(instances); $(tunnels)" != "$before" ] || fail "a restart has made no new instances"
until_true all_answer
touch done
wait "${clients[@]}"
check "after a restart of the app"
cli scale web=0 >>app.log 2>&1
until_true stopped
kill "${pids[@]}"
wait "${pids[@]}"
echo "three hosts: upgraded in the order $*; $(wc -l <answers) requests, none failed; instances and tunnels kept running"
