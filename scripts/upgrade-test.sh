#!/usr/bin/env bash
# Upgrades running Holdfast clusters from the program of an earlier commit to the present one:
#   scripts/upgrade-test.sh REVISION        builds the program of that commit first (some minutes)
#   OLD=path scripts/upgrade-test.sh        takes a program that was built before
# 1. Three servers are stopped and started with the new program one by one while a client writes configuration.
#    Every acknowledged write must be on every server afterwards.
# 2. One machine is upgraded, and started again, while an app serves. The app's processes must stay the same.
#    One of them listens on 0.0.0.0 only.
# 3. Three hosts are upgraded one by one under load: upgrade-hosts-test.sh. 
# Only a release freezes a format, so the old program must be a release, or have the same formats.
# As root: it works in a network namespace of its own. NEW=path: another present program than target/debug/holdfast.
set -euo pipefail
cd "$(dirname "$0")/.."
if [ -z "${inside:-}" ]; then
    if [ -z "${OLD:-}" ]; then
        revision=$(git rev-parse --verify "${1:?a revision, or OLD=path}^{commit}")
        tree=target/upgrade/tree
        [ -e "$tree" ] || git worktree add --quiet --detach "$tree" "$revision"
        git -C "$tree" checkout --quiet --detach "$revision"
        CARGO_TARGET_DIR=$PWD/target/upgrade cargo build --manifest-path "$tree/Cargo.toml" -p holdfast --bin holdfast
        OLD=target/upgrade/debug/holdfast
    fi
    OLD=$(realpath "$OLD") NEW=$(realpath "${NEW:-target/debug/holdfast}")
    work=$(mktemp -d /var/tmp/holdfast-upgrade.XXXXXX)
    export OLD NEW work inside=yes HOME=$work
    unset HOLDFAST_SERVER HOLDFAST_TOKEN XDG_CONFIG_HOME
    unshare --net bash "$PWD/scripts/upgrade-test.sh"
    exec scripts/upgrade-hosts-test.sh
fi

ip link set lo up
cd "$work"
pids=()
finish() {
    for pid in "${pids[@]}"; do kill "$pid" 2>/dev/null || true; done
    wait 2>/dev/null || true
    [ -z "${app:-}" ] || kill $(processes) 2>/dev/null || true
    [ "$1" -ne 0 ] && echo "failed; logs are in $work" >&2 || rm -rf --one-file-system "$work" 2>/dev/null || true
}
trap 'finish $?' EXIT
fail() { echo "upgrade-test: $*" >&2; exit 1; }
until_true() { for _ in $(seq 300); do "$@" >/dev/null 2>&1 && return; sleep 0.1; done; fail "timed out: $*"; }
stop() { kill "$1"; until_true bash -c "! kill -0 $1"; }

# --- a cluster -------------------------------------------------------------------------------------------------------
names=(one two three)
start() { # SERVER PROGRAM
    "$2" server --data-dir "${names[$1]}" --listen "127.0.0.1:716$1" >>"${names[$1]}.log" 2>&1 &
    pids[$1]=$!
    until_true curl -sf "http://127.0.0.1:716$1/health/live"
}
leads() { "$OLD" cluster status 2>/dev/null | grep -q leader; }
HOLDFAST_TOKEN=$("$OLD" cluster init --data-dir one --name one --peer 127.0.0.1:7170 --api http://127.0.0.1:7160 2>>setup.log |
    grep -o 'hf_[A-Za-z0-9_]*' | head -n1)
export HOLDFAST_TOKEN HOLDFAST_SERVER=http://127.0.0.1:7160
start 0 "$OLD"
for n in 1 2; do
    secret=$("$OLD" cluster join-token 2>>setup.log | grep -o '[^ ]*$' | tail -n1)
    "$OLD" cluster join 127.0.0.1:7170 --secret "$secret" --data-dir "${names[$n]}" --name "${names[$n]}" \
        --peer "127.0.0.1:717$n" --api "http://127.0.0.1:716$n" >>setup.log 2>&1
    start "$n" "$OLD"
done
until_true "$OLD" config namespaces create upgrade
touch acknowledged
(
    for ((key = 1; ; key++)); do
        [ ! -e written ] || exit 0
        for n in 0 1 2; do
            timeout 20 "$OLD" config set upgrade "k$key=$key" --server "http://127.0.0.1:716$n" >>writes.log 2>&1 || continue
            echo "k$key" >>acknowledged
            break
        done
    done
) &
writer=$!
more_writes() { # they go on
    local before
    before=$(wc -l <acknowledged)
    until_true bash -c "[ \$(wc -l <acknowledged) -gt $((before + 20)) ]"
}
more_writes
for n in 1 2 0; do
    stop "${pids[$n]}"
    start "$n" "$NEW"
    more_writes
done
touch written
wait "$writer"
for n in 0 1 2; do
    "$NEW" config export upgrade --format json --server "http://127.0.0.1:716$n" >"values.$n"
    while read -r key; do
        grep -q "\"$key\"" "values.$n" || fail "$key was acknowledged, and ${names[$n]} does not have it"
    done <acknowledged
done
"$NEW" cluster status >/dev/null
echo "cluster: upgraded server by server, $(wc -l <acknowledged) acknowledged writes, none lost"
for pid in "${pids[@]}"; do stop "$pid"; done
pids=()

# --- one machine with an app -----------------------------------------------------------------------------------------
app=yes
unset HOLDFAST_TOKEN HOLDFAST_SERVER
umoci init --layout image
umoci new --image image:web
umoci insert --image image:web /bin/busybox /bin/httpd
umoci config --image image:web --config.cmd httpd --config.cmd -f --config.cmd -p --config.cmd 8080
cat >holdfast.toml <<TOML
schema = 1
app = "upgrade"
[image]
ref = "oci:$work/image:web"
[processes.web]
memory = "64Mi"
replicas = 2
ports = [{ name = "http", port = 8080 }]
health = { type = "tcp", port = "http" }
[processes.ipv4]
memory = "64Mi"
command = ["httpd", "-f", "-p", "0.0.0.0:8080"]
ports = [{ name = "http", port = 8080 }]
[[routes]]
mode = "tcp"
listen = 18081
process = "ipv4"
port = "http"
[[routes]]
mode = "tcp"
listen = 18080
process = "web"
port = "http"
TOML
processes() { pgrep -f 'httpd -f -p (0.0.0.0:)?8080' | sort | tr '\n' ' '; }
stopped() { [ -z "$(processes)" ]; }
up() { # PROGRAM
    "$1" up --data-dir data --listen 127.0.0.1:7070 >>up.log 2>&1 &
    pids=($!)
    until_true curl -sf http://127.0.0.1:7070/health/ready
}
answers() { [ "$(curl -s -o /dev/null -w '%{http_code}' "http://127.0.0.1:$1/")" = 404 ]; }
serves() { answers 18080 && answers 18081; }
up "$OLD"
until_true "$OLD" whoami
"$OLD" apply -y >>app.log 2>&1
until_true serves
before=$(processes)
[ -n "$before" ] || fail "the app does not run"
for program in "$NEW" "$NEW"; do
    stop "${pids[0]}"
    serves_meanwhile=$(processes)
    up "$program"
    until_true serves
    [ "$(processes)" = "$before" ] && [ "$serves_meanwhile" = "$before" ] || fail "instances were restarted: $before, then $(processes)"
done
sed -i 's/^replicas/env = { RELEASE = "2" }\nreplicas/' holdfast.toml
"$NEW" apply -y >>app.log 2>&1
until_true serves
[ "$(processes)" != "$before" ] || fail "a new release has no new instances"
"$NEW" scale web=0 >>app.log 2>&1
"$NEW" scale ipv4=0 >>app.log 2>&1
until_true stopped
app=
echo "one machine: upgraded and restarted; the instances kept running"
