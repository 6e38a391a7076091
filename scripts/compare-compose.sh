#!/usr/bin/env bash
# shellcheck disable=SC2317,SC2329 # Some functions are called by a composed name.
# Runs the same small stacks under podman-compose and under Holdfast, and compares what their programs see:
#   HOLDFAST_PROGRAM=path scripts/compare-compose.sh [STACK…]      default: target/debug/holdfast, and all stacks
# The stacks are in scripts/compose-stacks.sh, with the known differences. Their programs print lines that begin with "saw".
# As root, on Debian: it downloads its tools into a temporary folder, and then works in namespaces of its own.
set -euo pipefail
scripts=$(realpath "$(dirname "$0")")

if [ $$ -ne 1 ]; then
    HOLDFAST_PROGRAM=$(realpath -e "${HOLDFAST_PROGRAM:-$scripts/../target/debug/holdfast}")
    # A short path, because that of a socket has at most 107 bytes.
    work=$(mktemp -d /var/tmp/hfcc.XXXX)
    chmod 755 "$work"
    python3 -m venv "$work/python"
    "$work/python/bin/pip" install --quiet podman-compose==1.6.0 python-dotenv==1.2.5 PyYAML==6.0.5
    # Podman needs these two for the names of services. If they were installed, other tests would get another network.
    (cd "$work" && apt-get download -qq netavark aardvark-dns 2>download.log) || { cat "$work/download.log" >&2; exit 1; }
    for package in "$work"/*.deb; do dpkg-deb --extract "$package" "$work/helpers"; done
    export HOLDFAST_PROGRAM work HOME=$work
    unset HOLDFAST_SERVER HOLDFAST_TOKEN HOLDFAST_CONFIG XDG_CONFIG_HOME
    status=0
    unshare --net --pid --mount-proc --kill-child bash "$0" "$@" || status=$?
    # Control groups and loop devices belong to no namespace.
    agent=$(printf %s "$work/data/agent" | sha256sum | cut -c1-12)
    find /sys/fs/cgroup/{,*/}{"holdfast-$agent","${work##*/}"} -depth -type d -delete 2>/dev/null || true
    losetup -ln -O NAME,BACK-FILE | awk -v below="$work/" 'index($2, below) == 1 { print $1 }' | xargs -rn1 losetup -d
    [ "$status" -eq 0 ] || { echo "failed; logs are in $work" >&2; exit "$status"; }
    exec rm -rf --one-file-system "$work"
fi

# A stack has ended when its programs have printed nothing new for this many seconds.
QUIET_S=15
# The longest time for one start of a stack, and for its output to end.
TIMEOUT_S=${TIMEOUT_S:-180}

cd "$work"
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /dev/shm
ip link set lo up
holdfast() { "$HOLDFAST_PROGRAM" "$@"; }

make_image() {
    mkdir -p root/{bin,etc/site.d,srv/site,seeded,tmp}
    cp /bin/busybox root/bin/
    for name in $(/bin/busybox --list); do [ -e "root/bin/$name" ] || ln -s busybox "root/bin/$name"; done
    for file in etc/site.d/default.conf srv/site/welcome.html seeded/seed; do echo image >"root/$file"; done
    printf '#!/bin/sh\necho "saw $*"\n' >root/bin/saw
    # `count FILE` prints how often it was called with that file.
    printf '#!/bin/sh\necho >>"$1"; wc -l <"$1"\n' >root/bin/count
    printf '#!/bin/sh\ntrap "exit 0" TERM; sleep 9999 & wait\n' >root/bin/idle
    chmod -R a+rx root
    umoci init --layout image
    umoci new --image image:1
    umoci insert --image image:1 root /
    umoci config --image image:1 --config.env PATH=/bin --config.env OF_IMAGE=image --config.env REPLACED=image
    chmod -R a+rX image
}

prepare_podman() {
    export CONTAINERS_CONF=$work/containers.conf CONTAINERS_STORAGE_CONF=$work/storage.conf
    printf '[storage]\ndriver = "vfs"\ngraphroot = "%s/storage"\nrunroot = "/run/storage"\n' "$work" >storage.conf
    # The default limits are rejected on machines where root's hard limits are low.
    cat >containers.conf <<TOML
[containers]
default_ulimits = ["nofile=10000:10000", "nproc=10000:10000"]
log_driver = "k8s-file"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "none"
helper_binaries_dir = ["$work/helpers/usr/lib/podman"]
[network]
network_backend = "netavark"
network_config_dir = "$work/networks"
TOML
    podman tag "$(podman pull --quiet oci:image:1)" localhost/busybox:1
}

prepare_holdfast() {
    holdfast up --data-dir "$work/data" --acme-directory off >holdfast.log 2>&1 &
    for _ in $(seq "$TIMEOUT_S"); do
        if holdfast nodes 2>/dev/null | grep active >/dev/null; then return; fi
        sleep 1
    done
    echo "compare-compose: Holdfast has not started" >&2
    exit 1
}

podman_compose() {
    timeout "$TIMEOUT_S" "$work/python/bin/podman-compose" --in-pod false "--podman-run-args=--cgroup-parent=/${work##*/}" "$@"
}

# These take the name of a stack, and run in its folder.
start_podman() { podman_compose up --detach; }
start_holdfast() { holdfast apply --yes --timeout "${TIMEOUT_S}s"; }
logs_podman() { podman ps --all --quiet --filter "label=com.docker.compose.project=$1" | xargs -rn1 podman logs; }
logs_holdfast() { holdfast logs --app "$1" --since 1h; }

# Prints what the programs of a stack saw, once that has stopped changing.
settled() { # PLATFORM STACK
    local seen="" now since=$SECONDS deadline=$((SECONDS + TIMEOUT_S))
    while [ $((SECONDS - since)) -lt "$QUIET_S" ] && [ "$SECONDS" -lt "$deadline" ]; do
        sleep 3
        now=$("logs_$1" "$2" | sed -n 's/^\(.* \)\?saw //p' | sort) || continue
        [ "$now" = "$seen" ] || { seen=$now; since=$SECONDS; }
    done
    echo "$seen"
}

# Runs a copy of a stack, and then its next.yaml if it has one.
observe() { # PLATFORM IMAGE STACK
    cp -a "stacks/$3" "$1/$3"
    cd "$1/$3"
    sed -i "s|image: IMAGE|image: $2|" ./*.yaml
    "start_$1" "$3" || echo "the start has failed" >>"../$3.saw"
    settled "$1" "$3" >>"../$3.saw"
    [ -e next.yaml ] || return 0
    [ "$1" = holdfast ] || podman_compose down
    cp next.yaml compose.yaml
    "start_$1" "$3" || echo "the next start has failed" >>"../$3.saw"
    settled "$1" "$3" >>"../$3.saw"
}

observe_all() { # PLATFORM IMAGE STACK…
    local stack pids=()
    for stack in "${@:3}"; do
        observe "$1" "$2" "$stack" >"$1/$stack.log" 2>&1 </dev/null &
        pids+=($!)
        # Podman 4 can give one subnet to two networks that are created at once.
        sleep 2
    done
    wait "${pids[@]}"
}

mkdir stacks podman holdfast
(cd stacks && . "$scripts/compose-stacks.sh")
# shellcheck disable=SC2046 # Each stack is an argument.
[ $# -gt 0 ] || set -- $(ls stacks)
make_image
prepare_podman
observe_all podman localhost/busybox:1 "$@"
podman stop --all --time 0 >podman-stop.log 2>&1 || true
# Holdfast starts only now, so that Podman does not meet its firewall.
prepare_holdfast
observe_all holdfast "oci:$work/image:1" "$@"

status=0
for stack in "$@"; do
    touch "stacks/$stack/known"
    # A known difference is a line `PODMAN => SPECIFICATION`. Both platforms may print the second.
    awk -F ' => ' 'FILENAME ~ /known$/ { if (NF == 2) wanted[$1] = $2; next } { print ($0 in wanted) ? wanted[$0] : $0 }' \
        "stacks/$stack/known" "podman/$stack.saw" | sort -u >"podman/$stack.wanted"
    if ! grep -q . "podman/$stack.wanted" || grep -q 'start has failed' "podman/$stack.wanted"; then
        echo "$stack: podman-compose could not run it"
        status=1
    elif sort -u "holdfast/$stack.saw" | diff -U0 --label Compose --label Holdfast "podman/$stack.wanted" - >difference; then
        echo "$stack: the same $(wc -l <"podman/$stack.wanted") observations"
    else
        echo "$stack: DIFFERENT"
        grep -v '^@@' difference | sed 's/^/    /'
        status=1
    fi
    sed -n 's/^# /    known: /p' "stacks/$stack/known"
done
exit "$status"
