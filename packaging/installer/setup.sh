# shellcheck shell=sh
# The steps that `holdfast setup` runs on a server, as root. The command line has this file built in, and sends it with
# release.sh and packages.sh. Each step can be interrupted and run again. It answers with lines of the form NAME=VALUE.

SETTINGS=/etc/holdfast/up.toml
# Exists from a change of the settings until the service has been restarted.
RESTART_NEEDED=/run/holdfast-restart-needed
# How long a new server may take until it answers.
READY_SECONDS=180
export HOME=/root
unset HOLDFAST_CONFIG HOLDFAST_CONTEXT HOLDFAST_SERVER HOLDFAST_TOKEN XDG_CONFIG_HOME
umask 022
cd /

# fact NAME COMMAND… prints the fact if the command succeeds.
fact() {
    name=$1
    shift
    ! "$@" >/dev/null 2>&1 || echo "$name=yes"
}

# Tries, in namespaces that vanish again, what a container needs and what a surrounding container often forbids.
can_run_containers() {
    { [ -w /sys/fs/cgroup/cgroup.procs ] || [ -w /sys/fs/cgroup/memory/cgroup.procs ]; } &&
        grep -q ' 4294967295$' /proc/self/uid_map && unshare --user true &&
        unshare --mount --net --pid --fork --mount-proc sh -ec \
            'mount -t tmpfs probe /mnt; cd /mnt; mkdir lower upper work; mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work probe lower'
}

# Only a devtmpfs shows the devices that Holdfast adds.
has_loop_devices() {
    [ -e /dev/loop-control ] && grep -q ' /dev devtmpfs ' /proc/self/mounts
}

has_data() {
    [ -d /var/lib/holdfast/log ] || [ -e /etc/holdfast/node.toml ]
}

# Describes the machine, and changes nothing.
facts() {
    set +e
    echo "time=$(date +%s)"
    # shellcheck disable=SC1091
    (. /etc/os-release && printf '%s\n' "system=$ID" "release=${VERSION_ID:-}" "title=$PRETTY_NAME") 2>/dev/null
    echo "kernel=$(uname -r)"
    echo "architecture=$(dpkg --print-architecture 2>/dev/null || uname -m)"
    echo "memory_mib=$(awk '/^MemTotal:/ { print int($2 / 1024) }' /proc/meminfo)"
    echo "free_mib=$(df -Pk /usr /var/lib /var/lib/holdfast 2>/dev/null | awk 'NR > 1 { print int($4 / 1024) }' | sort -n | head -n1)"
    echo "container=$(systemd-detect-virt --container 2>/dev/null | grep -vx none)"
    echo "installed=$(installed_version holdfast)"
    fact systemd test -d /run/systemd/system
    fact memory_controller grep -qw memory /sys/fs/cgroup/cgroup.controllers
    fact memory_controller test -e /sys/fs/cgroup/memory/memory.limit_in_bytes
    fact containers can_run_containers
    fact loop_devices has_loop_devices
    echo "builder=$(installed_version holdfast-builder)"
    fact joined test -e /etc/holdfast/node.toml
    fact data has_data
    sed -n 's/^node = "\(.*\)"/first_node=\1/p' /var/lib/holdfast/node.toml 2>/dev/null
    sed -n 's/^node = "\(.*\)"/joined_node=\1/p' /var/lib/holdfast/node/node.toml 2>/dev/null
    fact own_ports grep -q '^http-listen' $SETTINGS /etc/holdfast/node.toml
    fact public_address grep -q '^public-address' $SETTINGS /etc/holdfast/node.toml
    sed -n 's/^console-host *= *"\(.*\)".*/console_host=\1/p' $SETTINGS 2>/dev/null
    command -v ufw >/dev/null && grep -qsx ENABLED=yes /etc/ufw/ufw.conf && echo firewall=ufw
    {
        systemctl is-active --quiet firewalld && echo firewall=firewalld
        { systemctl is-active --quiet docker || systemctl is-enabled --quiet docker docker.socket; } && echo firewall=Docker
        ss -Hltnp | sed -n 's/^[^:]*[^ ]*:\([0-9][0-9]*\) .*users:(("\([^"]*\)".*/listener=\1 \2/p' | sort -u
        # The addresses of the default routes come first. Nothing is sent to these two addresses from the documentation.
        { ip route get 203.0.113.1; ip route get 2001:db8::1; } | sed -n 's/.* src \([^ ]*\).*/address=\1/p'
        ip -o address show scope global | sed -n 's/.* inet6* \([^/ ]*\).*/address=\1/p'
    } 2>/dev/null
}

# Waits for the installation of a setup whose connection was cut, and makes room for packages.
begin() {
    lock_installer
    clear_incoming
}

discard_incoming() {
    rm -rf "$INCOMING"
    rmdir "$STATE" 2>/dev/null || true
}

# install_release RELEASE_URL KEYS VERSION. An empty version stands for the newest.
install_release() {
    begin
    trap discard_incoming EXIT
    # Without these, a minimal system cannot download from an https:// address.
    [ -e /etc/ssl/certs/ca-certificates.crt ] || install_packages ca-certificates
    version=${3:-$(newest_version "$1" "$INCOMING")}
    # shellcheck disable=SC2046 # Each file is an argument.
    fetch_signed "$1" "$version" "$(trusted_keys && echo "$2")" "$INCOMING" $(package_files "$version" holdfast holdfast-builder)
    install_incoming "$version"
}

# install_uploaded VERSION. An empty version stands for that of the packages.
install_uploaded() {
    lock_installer
    trap discard_incoming EXIT
    version=$1
    for file in "$INCOMING"/*.deb; do
        found=$(dpkg-deb --field "$file" Version 2>/dev/null) || fail "${file##*/} is not a Debian package."
        version=${version:-$found}
    done
    install_incoming "$version"
}

install_incoming() {
    present=$(installed_version holdfast)
    if has_data && [ "${present:-$1}" != "$1" ]; then
        fail "This machine runs Holdfast $present, and setup does not change that to $1. Use holdfast upgrade."
    fi
    check_not_too_old "$1"
    keep_incoming "$1"
    tunnel=
    [ -d /sys/module/wireguard ] || modprobe --quiet --dry-run wireguard 2>/dev/null || tunnel=wireguard-go
    (install_packages "$KEPT/$1"/*.deb $tunnel) || {
        [ -n "$present" ] || rm -rf "${KEPT:?}/$1"
        exit 1
    }
    # A machine that boots before the next step must not begin a cluster of its own.
    has_data || systemctl --quiet disable --now holdfast.service
    echo "version=$1"
    echo "builder=$(installed_version holdfast-builder)"
}

# trust_key KEYS. A key that the package has gets no second file, which would keep it trusted after it is replaced.
trust_key() {
    public_keys "$1" | while read -r key; do
        trusted_keys | grep -qxF "$key" || echo "$key" >"/etc/holdfast/release-keys/setup-$(echo "$key" | sha256sum | cut -c1-8).pub"
    done
}

open_firewalls() {
    lock_installer
    /usr/lib/holdfast/installer/firewall.sh add >/dev/null
}

# start_first SERVER_URL LINE… puts lines such as `listen = "0.0.0.0:7070"` into the settings, and starts the service.
start_first() {
    lock_installer
    server=$1
    shift
    for line; do
        ! grep -qxF "$line" $SETTINGS || continue
        touch $RESTART_NEEDED
        cp -p $SETTINGS $SETTINGS.new
        LINE=$line awk -v key="^#?${line%% *} *=" '
            $0 !~ key { print; next }
            !written++ { print ENVIRON["LINE"] }
            END { if (!written) print "\n" ENVIRON["LINE"] }' $SETTINGS >$SETTINGS.new
        sync $SETTINGS.new
        mv $SETTINGS.new $SETTINGS
    done
    systemctl --quiet enable holdfast.service
    if [ -e $RESTART_NEEDED ]; then action=restart; else action=start; fi
    systemctl $action holdfast.service 2>/dev/null || fail "Holdfast did not start. It wrote:
$(journalctl --unit holdfast --output cat --lines 8 --no-pager)"
    rm -f $RESTART_NEEDED
    # At its first start the service gives root the token of the first owner.
    deadline=$(($(date +%s) + READY_SECONDS))
    until status=$(holdfast cluster status --json --server "$server" 2>&1); do
        [ "$(date +%s)" -lt $deadline ] || fail "Holdfast runs, but does not answer to root's token: $status"
        sleep 1
    done
    echo "status=$status"
}

# create_token SERVER_URL NAME LIFETIME
create_token() {
    receipt=$(holdfast tokens create "$2" --role owner --expires-in "$3" --json --server "$1")
    echo "receipt=$receipt"
}

# join_cluster TOKEN OLDEST ARGUMENT…. A new host can go back as far as its cluster can, which is to OLDEST.
join_cluster() {
    lock_installer
    token=$1
    has_data || [ -z "$2" ] || echo "$2" >"$STATE/oldest"
    shift 2
    result=$(HOLDFAST_TOKEN=$token holdfast join --timeout ${READY_SECONDS}s "$@" 2>&1) || fail "$result"
    echo "$result" | sed -e '/^[^ ]*Z  *INFO /d' -e 's/^/line=/'
}
