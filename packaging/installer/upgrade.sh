#!/bin/sh
# The installer of a host, which holdfast-upgrade.service runs. It carries out the order that a role of Holdfast has
# passed on from the cluster (crates/holdfast/src/roles/installer.rs).
#
#   order ─► fetch and check both versions ─► install ─► restart ─► all roles are ready ─► succeeded
#                       │                        └──────────┴───────────┴─► put the old version back ─► failed
#                       └─► failed, and nothing has changed
#
# Invariants:
# - An order is not trusted. Only the keys and the oldest version on this host decide what is installed.
# - Each order is carried out at most once.
# - Before the first change, the old packages and a copy of these scripts are on disk. After a crash or a power cut that
#   copy runs, and puts the old version back.
set -eu
scripts=${0%/*}
# shellcheck source=packaging/installer/release.sh
. "$scripts/release.sh"
# shellcheck source=packaging/installer/packages.sh
. "$scripts/packages.sh"

RUN=/run/holdfast-installer
FALLBACK=$STATE/fallback
# The room for the downloads, and for dpkg, which has both versions unpacked for a moment.
FREE_MIB_MIN=1024
# Each role has to run after the first time, and to be in touch with the leader after the second.
START_SECONDS=60
READY_SECONDS=${HOLDFAST_READY_SECONDS:-300}
# The roles have to stay ready for this long.
STABLE_SECONDS=10
CRASHES_MAX=3
# A version that has failed gets this long to stop, and is then killed.
STOP_SECONDS=15

# report STATE [TEXT]. The copy in memory reaches the cluster even if the disk is full.
report() {
    echo "$*"
    for dir in $RUN $STATE; do
        { printf '%s\n' "$order" "$@" >"$dir/result.new" && sync "$dir/result.new" && mv "$dir/result.new" "$dir/result"; } || return 1
    done
    sync $STATE
}

finish() {
    report "$@" || true
    [ ! -d $FALLBACK ] || mv -T $FALLBACK $FALLBACK.old
    rm -rf $FALLBACK.old $FALLBACK.new $INCOMING
    exit 0
}

# Prints `ROLE PID VERSION STATE` for each role that runs.
running_roles() {
    for role in server agent edge; do
        ! { read -r pid rest <"$RUN/$role" && [ -d "/proc/$pid" ]; } 2>/dev/null || echo "$role $pid $rest"
    done
}

running_units() {
    for unit in holdfast holdfast-node holdfast-server holdfast-agent holdfast-edge; do
        ! systemctl is-active --quiet $unit.service || echo $unit.service
    done
}

# obtain VERSION makes sure that this host keeps that version of all its packages.
obtain() {
    missing=
    # shellcheck disable=SC2086 # Each package is an argument.
    for file in $(package_files "$1" $packages); do
        [ -e "$KEPT/$1/$file" ] || missing="$missing $file"
    done
    [ -n "$missing" ] || return 0
    clear_incoming
    # shellcheck disable=SC2086 # Each file is an argument.
    fetch_signed "$release_url" "$1" "$(trusted_keys)" "$INCOMING" $missing
    keep_incoming "$1"
}

kept_files() {
    # shellcheck disable=SC2086 # Each package is an argument.
    package_files "$1" $packages | sed "s|^|$KEPT/$1/|"
}

# Does all that changes nothing of what runs.
prepare() {
    is_version "$to" || fail "The order does not name a version."
    case $release_url in *[?\#@]*) fail "The order does not name an address of releases." ;; esac
    [ -n "$from" ] || fail "The package holdfast is not completely installed. Run: dpkg --configure --pending."
    check_not_too_old "$to"
    for dir in $STATE /usr; do
        free=$(df --output=avail --block-size=1M "$dir" | tr -dc 0-9)
        [ "$free" -ge $FREE_MIB_MIN ] || fail "The disk of $dir has $free MiB free, and an upgrade needs $FREE_MIB_MIN MiB."
    done
    obtain "$to"
    (obtain "$from") || fail "Without the packages of $from there would be no way back. Copy them to $KEPT/$from."
    {
        mkdir -p $FALLBACK.new && cp "$scripts"/*.sh $FALLBACK.new && echo "$from" >$FALLBACK.new/version &&
            kept_files "$from" >$FALLBACK.new/files && running_units >$FALLBACK.new/units &&
            running_roles | cut -d' ' -f1 >$FALLBACK.new/roles && sync --file-system $STATE && mv -T $FALLBACK.new $FALLBACK && sync $STATE
    } || fail "$FALLBACK could not be written."
    [ -s $FALLBACK/units ] && [ -s $FALLBACK/roles ] || fail "Holdfast is not running on this host."
}

# restart_and_wait VERSION restarts the services, and waits until each role that ran before is ready in that version.
restart_and_wait() {
    units=$(cat $FALLBACK/units)
    rm -f $RUN/server $RUN/agent $RUN/edge $RUN/starts
    # shellcheck disable=SC2086 # Each unit is an argument.
    systemctl reset-failed $units
    # shellcheck disable=SC2086 # Each unit is an argument.
    systemctl restart --no-block $units || fail "systemd could not restart Holdfast."
    stable=0 previous=''
    for second in $(seq "$READY_SECONDS"); do
        sleep 1
        roles=$(running_roles) waiting=''
        while read -r role; do
            # shellcheck disable=SC2126 # `grep -c` prints no number if the file is missing.
            [ "$(grep -sx "$role" $RUN/starts | wc -l)" -le $CRASHES_MAX ] || fail "The $role of $1 keeps crashing."
            [ "$second" -lt $START_SECONDS ] || [ -e "$RUN/$role" ] || fail "The $role of $1 did not start."
            echo "$roles" | grep -qx "$role [0-9]* $1 ready" || waiting=${waiting:-$role}
        done <$FALLBACK/roles
        for unit in $units; do
            [ "$(systemctl show --value --property NRestarts "$unit")" -lt $CRASHES_MAX ] || fail "Holdfast $1 keeps crashing."
        done
        if [ -z "$waiting" ] && [ "$roles" = "$previous" ]; then stable=$((stable + 1)); else stable=0; fi
        [ $stable -lt $STABLE_SECONDS ] || return 0
        previous=$roles
    done
    fail "The ${waiting:-service} of $1 was not ready after $READY_SECONDS seconds."
}

upgrade() {
    # shellcheck disable=SC2046 # Each file is an argument.
    install_packages $(kept_files "$to")
    timeout 60 /usr/bin/holdfast --version >/dev/null 2>&1 || fail "The program of $to does not run on this host."
    restart_and_wait "$to"
    sync --file-system /usr
}

# go_back CAUSE. dpkg needs no network for this, and also replaces a package that is half installed.
go_back() {
    from=$(cat $FALLBACK/version)
    journal="To see more, run there: journalctl -u 'holdfast*'"
    echo "Going back to $from: $1"
    INSTALL_LOG=$RUN/fallback.log
    # shellcheck disable=SC2046 # Each file is an argument.
    logged dpkg --force-confold --install $(cat $FALLBACK/files) ||
        finish failed "$1 The host could NOT go back to $from: $(logged_error)Run there: dpkg --install $KEPT/$from/*.deb"
    # If the old processes were never stopped, they need no restart.
    if [ "$(running_roles | grep " $from ready$" | cut -d' ' -f1)" != "$(cat $FALLBACK/roles)" ]; then
        units=$(cat $FALLBACK/units)
        # Instances are not in the control groups of these services.
        # shellcheck disable=SC2086 # Each unit is an argument.
        timeout $STOP_SECONDS systemctl stop $units || systemctl kill --signal=KILL $units || true
        second_cause=$(restart_and_wait "$from" 2>&1) || finish failed "$1 The host has $from again, but: $second_cause $journal"
    fi
    finish failed "$1 The host went back to $from, which is ready. $journal"
}

lock_installer
mkdir -p $RUN
result=$RUN/result
[ -e $result ] || result=$STATE/result
order='' state=''
[ ! -s $result ] || { read -r order && read -r state; } <$result
if [ "$state" = running ]; then
    [ ! -d $FALLBACK ] || go_back "The installation was interrupted."
    finish failed "The download was interrupted. Nothing was changed."
fi
rm -rf $FALLBACK.old
if [ -d $FALLBACK ]; then
    # The result was written, and this is the copy of the scripts that was not deleted any more.
    mv -T $FALLBACK $FALLBACK.old
    exit 0
fi

[ -e $RUN/order ] || exit 0
finished=$order
{ read -r order && read -r to && read -r release_url; } <$RUN/order || order=$finished
rm $RUN/order
[ "$order" != "$finished" ] || exit 0
report running || finish failed "$STATE could not be written. Is the disk full? Nothing was changed."

from=$(installed_version holdfast)
packages=$(for name in holdfast holdfast-builder holdfast-microvm; do [ -z "$(installed_version $name)" ] || echo $name; done)
cause=$(prepare 2>&1) || finish failed "$cause Nothing was changed."
cause=$(upgrade 2>&1) || go_back "$cause"
for dir in "$KEPT"/*; do
    case ${dir##*/} in "$from" | "$to" | "$(cat $STATE/oldest)") ;; *) rm -rf "$dir" ;; esac
done
finish succeeded
