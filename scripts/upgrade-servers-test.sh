#!/usr/bin/env bash
# Takes three servers to the new program, back, and forward again, while a client writes configuration. Each build has to
# elect the other, replicate to it and hand over to it. Every acknowledged write must be on every server.
# scripts/upgrade-test.sh runs this part.
# shellcheck source=scripts/upgrade-functions.sh
source "$(dirname "$0")/upgrade-functions.sh"

programs=("$OLD" "$OLD" "$OLD")
pids=()
url() { echo "http://127.0.0.1:716$1"; }
cli() { "${programs[$1]}" "${@:2}" --server "$(url "$1")"; }
leads() { cli "$1" cluster status --json | jq -e '.quorum and .leader == .own'; }
all_vote() { cli 0 cluster status --json | jq -e '[.members[] | select(.votes)] | length == 3'; }

start() { # SERVER
    "${programs[$1]}" server --data-dir "s$1" --listen "127.0.0.1:716$1" &>>"s$1.log" &
    pids[$1]=$!
    until_true curl -sf --max-time 5 "$(url "$1")/health/ready"
}

join_with() { # PROGRAM SERVER
    local secret
    secret=$(cli 0 cluster join-token | grep -o '[^ ]*$' | tail -n1)
    "$1" cluster join 127.0.0.1:7170 --secret "$secret" --data-dir "s$2" --name "s$2" --peer "127.0.0.1:717$2" --api "$(url "$2")"
}

write_keys() {
    local key=0
    while [ ! -e written ]; do
        key=$((key + 1))
        if timeout 20 "$OLD" config set upgrade "k$key=$key" --server "$(url 0),$(url 1),$(url 2)"; then
            echo "k$key" >>acknowledged
        fi
        sleep 0.05
    done
}

switch_to() { # PROGRAM SERVER…
    local server
    for server in "${@:2}"; do
        stop "${pids[server]}"
        programs[server]=$1
        start "$server"
        grows acknowledged
    done
}

make_leader() { leads "$1" || confirmed cli "$1" cluster handover "s$1"; }

hand_over() { # FROM TO
    until_true make_leader "$1"
    until_true leads "$1"
    grows acknowledged
    confirmed cli "$1" cluster handover "s$2"
    until_true leads "$2"
    grows acknowledged
}

# The voter misses some writes, so it cannot win. With server 2 dead, the winner needs it for its vote and for each write.
elect() { # WINNER VOTER
    until_true make_leader 2
    stop "${pids[$2]}"
    grows acknowledged

    kill -KILL "${pids[2]}"
    wait "${pids[2]}" || true
    start "$2"
    until_true leads "$1"
    grows acknowledged
    start 2
}

# With --stale a server answers from its own copy.
has_expected_keys() { # SERVER
    cli "$1" config export upgrade --format json --stale | jq -r 'keys[]' | sort >found || return
    ! comm -23 expected found | grep .
}

check_keys() {
    local server
    sort acknowledged >expected
    for server in 0 1 2; do until_true has_expected_keys "$server"; done
}

HOLDFAST_TOKEN=$("$OLD" cluster init --data-dir s0 --name s0 --peer 127.0.0.1:7170 --api "$(url 0)" --election-ms 1000-2000 |
    grep -o 'hf_[A-Za-z0-9_]*' | tail -n1)
export HOLDFAST_TOKEN
start 0
join_with "$OLD" 1
start 1
# The old program has to admit the new one, and to read the data directory that the new one creates.
join_with "$NEW" 2
start 2
until_true all_vote
until_true cli 0 config namespaces create upgrade
touch acknowledged
write_keys &>writes.log &
writer=$!
grows acknowledged

switch_to "$NEW" 1
hand_over 0 1
hand_over 1 0
elect 1 0
elect 0 1
check_keys
if raises_format; then until_true refuses "different versions" cli 0 upgrade finalise --explain; fi
say "each build has handed over to the other, elected it and replicated to it"

switch_to "$NEW" 2 0
for server in 0 1 2; do cli "$server" cluster snapshot; done
switch_to "$OLD" 0 1 2
check_keys
say "all servers have run the new program, and have gone back"

switch_to "$NEW" 1 2 0
if raises_format; then until_true says "holdfast upgrade finalise" cli 0 upgrade status; fi
until_true confirmed cli 0 upgrade finalise
grows acknowledged
touch written
wait "$writer"
check_keys
say "upgraded again and finalised; each server has all $(wc -l <acknowledged) acknowledged writes"

if raises_format; then
    refuses "needs Holdfast" join_with "$OLD" 3
    stop "${pids[2]}"
    refuses "start the newer holdfast" timeout 60 "$OLD" server --data-dir s2 --listen 127.0.0.1:7162
    start 2
    check_keys
    say "the old program can neither join nor start"
fi
