#!/usr/bin/env bash
# Takes three hosts to the new program, back, and forward again, host by host, under load through two edges.
# No instance may restart, no node go offline, no tunnel be replaced, and no request fail except at an edge that is
# restarting. Host 0 has the server. The order has a new node with the old server, and an old node with the new one.
# The app listens on 0.0.0.0 only.
# scripts/upgrade-test.sh runs this part.
# shellcheck source=scripts/upgrade-functions.sh
source "$(dirname "$0")/upgrade-functions.sh"

on() { nsenter "--net=/run/netns/h$1" "${@:2}"; }
cli() { on 0 "${programs[0]}" "$@"; }

programs=("$OLD" "$OLD" "$OLD") roles=("" "agent,edge" agent) edges=(0 1) pids=()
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
join_token() { cli nodes join-token | grep -o 'hf_[^ ]*'; }
was_offline() { cli events --json --limit 1000 | grep '"health":"offline"'; }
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
    start "$n" --token "$(join_token)"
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
image.ref = "oci:$PWD/image:web"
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
    while [ ! -e finished ]; do
        { flock 9 && ask "$edge" >>answers; } 9>"edge$edge.lock" || echo "curl: $? at edge $edge, $(date +%T.%N)" >>failures
        sleep 0.05
    done &
    clients+=($!)
done
check() { # WHEN
    [ ! -s failures ] || fail "$1: requests failed: $(cat failures)"
    cli events --json --limit 1000 >events.txt
    grep -q node.enrolled events.txt || fail "$1: the list of events is incomplete"
    ! grep '"health":"offline"' events.txt || fail "$1: a node was offline"
}

reports_version() { # HOST
    cli upgrade status --json |
        jq -e --arg name "h$1" --arg version "$(version "${programs[$1]}")" 'any(.hosts[]; .name == $name and .version == $version)'
}

switch_to() { # PROGRAM HOST…
    local host
    for host in "${@:2}"; do
        exec 9>"edge$host.lock"
        flock 9
        stop "${pids[host]}"
        programs[host]=$1
        start "$host" 9>&-
        [ -z "${edges[host]:-}" ] || until_true ask "$host"
        exec 9>&-
        until_true reports_version "$host"
        until_true all_ready
    done
}

stays_well() { # WHEN
    # Longer than a lease, and than the time that a new leader gives nodes to find it.
    sleep 25
    until_true all_ready
    until_true all_answer
    check "$1"
    [ "$(instances); $(tunnels)" = "$before" ] || fail "$1: $before became $(instances); $(tunnels)"
    say "all is well $1"
}

switch_to "$NEW" 1
stays_well "with a new node and the old server"
switch_to "$NEW" 0
stays_well "with an old node and the new server"
if raises_format; then until_true refuses "different versions" cli upgrade finalise --explain; fi
switch_to "$NEW" 2

switch_to "$OLD" 1 0 2
stays_well "after the way back"

switch_to "$NEW" 1 2 0
until_true confirmed cli upgrade finalise
stays_well "after finalising"

cli restart >>app.log 2>&1
[ "$(instances); $(tunnels)" != "$before" ] || fail "a restart has made no new instances"
until_true all_answer
touch finished
wait "${clients[@]}"
check "after a restart of the app"
cli scale web=0 >>app.log 2>&1
until_true stopped
say "$(wc -l <answers) requests, none failed; instances and tunnels kept running"

if raises_format; then
    stop "${pids[2]}"
    refuses "needs Holdfast" on 2 timeout 60 "$OLD" join https://10.77.0.1:7070 --foreground --roles agent \
        --name late --data-dir late --token "$(join_token)"

    programs[2]=$OLD
    start 2
    until_true was_offline
    until_true says "needs Holdfast" cli nodes
    until_true says "on the others yourself" cli upgrade status
    says "^h2 .*offline" cli nodes || fail "the old program has got a lease"

    # A disabled node is answered, so that it can be upgraded.
    confirmed cli nodes disable h2
    until_true reports_version 2
    refuses "needs Holdfast" cli nodes activate h2
    stop "${pids[2]}"
    programs[2]=$NEW
    start 2
    until_true reports_version 2
    cli nodes activate h2
    say "a host with the old program can neither join nor return"
fi
kill "${pids[@]}" || true
for pid in "${pids[@]}"; do until_true has_ended "$pid"; done
