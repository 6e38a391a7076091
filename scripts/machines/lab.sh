# shellcheck shell=bash
# A laptop, a web server with releases, and servers, all in the namespaces of scripts/isolate.sh. The shell that reads this
# file is the laptop, at 192.0.2.1. The servers one, two, three and four have the addresses that end in 11 to 14.

project=$PWD
program=$(realpath "${PROGRAM:-target/release/holdfast}")
releases=http://192.0.2.1:8000
declare -A number=([one]=11 [two]=12 [three]=13 [four]=14) machine_pid

fail() {
    echo "FAILED: $*" >&2
    exit 1
}

# equal WHAT FOUND WANTED
equal() { [ "$2" = "$3" ] || fail "$1 is '$2', not '$3'"; }

# prints PATTERN COMMAND… runs a command that has to succeed, and to print something that matches.
prints() {
    local output
    output=$("${@:2}" 2>&1) || fail "${*:2} failed: $output"
    grep -qE -- "$1" <<<"$output" || fail "${*:2} did not print '$1': $output"
}

# refuses PATTERN COMMAND… is the same for a command that has to fail. It shows the message.
refuses() {
    local output
    ! output=$("${@:2}" 2>&1) || fail "${*:2} succeeded: $output"
    echo "$output"
    grep -qE -- "$1" <<<"$output" || fail "${*:2} did not print '$1'"
}

eventually() {
    local deadline=$((SECONDS + ${WAIT_SECONDS:-300}))
    until ("$@") >/dev/null 2>&1; do
        [ $SECONDS -lt $deadline ] || { "$@" && break || fail "timed out: $*"; }
        sleep 1
    done
}

# typing ANSWERS COMMAND… runs a command on a terminal, and types the answers, one on each line.
typing() {
    SHELL=/bin/bash script --quiet --return --command "$(printf '%q ' env TERM=dumb "${@:2}")" /dev/null <<<"$1"
}

# on MACHINE COMMAND runs a command as root.
on() { ssh -o ControlMaster=auto -o ControlPersist=600 -o ControlPath="$TMPDIR/ssh-$1" "root@$1" "${@:2}"; }

start_lab() {
    lab=$TMPDIR
    mkdir -p "$lab"/{bin,home,releases}
    export HOME=$lab/home PATH=$lab/bin:$PATH USER=ann
    unset XDG_CONFIG_HOME HOLDFAST_CONFIG SUDO_USER SUDO_UID {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
    ln -s "$program" "$lab/bin/holdfast"
    ip link add lab type bridge
    ip address add 192.0.2.1/24 dev lab
    ip link set lab up
    local name leases=()
    for name in "${!number[@]}"; do
        printf 'Host %s\n  HostName 192.0.2.%s\n' "$name" "${number[$name]}"
        leases+=(--dhcp-host="02:00:00:00:00:${number[$name]},192.0.2.${number[$name]},infinite")
    done >"$lab/ssh_config"
    printf '%s\n' 'Host *' "IdentityFile $project/target/machines/key" "UserKnownHostsFile $lab/known_hosts" \
        'StrictHostKeyChecking accept-new' 'BatchMode yes' 'LogLevel ERROR' 'KexAlgorithms curve25519-sha256' \
        'ConnectTimeout 60' 'ServerAliveInterval 20' >>"$lab/ssh_config"
    # ssh does not go by $HOME.
    printf '#!/bin/sh\nexec /usr/bin/ssh -F %s "$@"\n' "$lab/ssh_config" | install /dev/stdin "$lab/bin/ssh"
    dnsmasq --conf-file= --no-resolv --no-hosts --no-ping --leasefile-ro --pid-file= --dhcp-range=192.0.2.0,static "${leases[@]}" \
        --local=/test/ --host-record=outside.test,192.0.2.1 --address=/apps.test/192.0.2.11
    echo outside >"$lab/releases/index.html"
    busybox httpd -p 8000 -h "$lab/releases"
    ssh-keygen -q -t ed25519 -N '' -f "$lab/key"
    start_registry
}

# Serves Debian's BusyBox as the image library/busybox:stable.
start_registry() {
    local image=$lab/image:stable applet
    mkdir -p "$lab/busybox"/{bin,www}
    cp /bin/busybox "$lab/busybox/bin/"
    for applet in sh httpd wget rm cat; do ln -s busybox "$lab/busybox/bin/$applet"; done
    echo hello >"$lab/busybox/www/index.html"
    umoci init --layout "${image%:*}"
    umoci new --image "$image"
    umoci insert --image "$image" "$lab/busybox" /
    umoci config --image "$image" --config.env PATH=/bin
    echo "{version: 0.1, storage: {inmemory: {}}, http: {addr: ':5000'}}" >"$lab/registry.yml"
    docker-registry serve "$lab/registry.yml" &>"$lab/registry.log" &
    eventually skopeo copy --dest-tls-verify=false "oci:$image" docker://192.0.2.1:5000/library/busybox:stable
}

# Lets the next start of Holdfast on a machine take Docker Hub's images from that registry.
use_registry() {
    on "$1" sh -e <<'END'
printf '["docker.io"]\nmirrors = ["http://192.0.2.1:5000"]\n' >/etc/registries.toml
for unit in holdfast holdfast-node; do
    mkdir -p /etc/systemd/system/$unit.service.d
    printf '[Service]\nEnvironment=HOLDFAST_REGISTRY_CONFIG=/etc/registries.toml\n' >/etc/systemd/system/$unit.service.d/lab.conf
done
END
}

# release VERSION TARGET… [VARIABLE=VALUE…] runs targets of the workflow for releases.
release() {
    make --silent -C "$project" PROGRAM="$program" CLI="$program" COMPRESSION=none PACKAGES="${PACKAGES:-holdfast builder}" \
        RELEASES="$lab/releases" RELEASE_URL=$releases SIGNING_KEY="$lab/key" RELEASE_KEYS="$lab/key.pub" VERSION="$1" "${@:2}" >/dev/null
}

# publish VERSION releases the program under that number.
publish() { release "$1" release-programs release-sign; }

# package VERSION [NAME] prints the path of a package of a release.
package() { echo "$lab/releases/download/v$1/${2:-holdfast}_$1_amd64.deb"; }

# power_on MACHINE boots it from $image, or from the disk that it has had.
power_on() {
    if [ "${MACHINES:-}" = containers ]; then start_container "$1"; else start_virtual_machine "$1"; fi </dev/null &>>"$lab/$1.log"
    machine_pid[$1]=$!
}

await_boot() {
    eventually on "$1" true
    use_registry "$1"
}

reboot_host() {
    local boot
    boot=$(on "$1" cat /proc/sys/kernel/random/boot_id)
    on "$1" systemctl reboot || true
    eventually on "$1" "! grep $boot /proc/sys/kernel/random/boot_id"
}

power_off() {
    ssh -O exit -o ControlPath="$TMPDIR/ssh-$1" "root@$1" 2>/dev/null || true
    pkill -KILL --parent "${machine_pid[$1]}" || kill -KILL "${machine_pid[$1]}"
    wait "${machine_pid[$1]}" 2>/dev/null || true
}

start_virtual_machine() {
    if [ ! -e "$lab/$1.disk" ]; then
        qemu-img create -q -f qcow2 -F raw -b "$image/disk" "$lab/$1.disk"
        ip tuntap add dev "$1" mode tap
        ip link set dev "$1" master lab up
    fi
    # With random addresses the emulator translates each program anew, and a process takes three times as long to start.
    local cheap="norandmaps mitigations=off init_on_alloc=0"
    # Where /dev/kvm is there and does not work, QEMU waits for ever. So KVM is only used with ACCEL=kvm.
    qemu-system-x86_64 -accel "${ACCEL:-tcg,thread=multi}" -cpu Westmere -m 3072 -smp "${CORES:-1}" -display none -nodefaults -serial stdio \
        -kernel "$image/kernel" -initrd "$image/initrd" -device virtio-rng-pci \
        -append "root=/dev/vda rootfstype=ext4 rw console=ttyS0 quiet no_timer_check $cheap net.ifnames=0 systemd.hostname=$1" \
        -drive "file=$lab/$1.disk,if=virtio,cache=unsafe" \
        -nic "tap,ifname=$1,script=no,downscript=no,model=virtio-net-pci,mac=02:00:00:00:00:${number[$1]}" &
}

# Many times faster than emulation, but with the kernel of this machine, which has to have control groups of version 1.
start_container() {
    local root=$lab/$1.root group
    if [ ! -d "$root" ]; then
        mkdir "$root"
        debugfs -R "rdump / $root" "$image/disk"
        chmod u+s "$root/usr/bin/sudo"
        chmod 1777 "$root"/{,var/}tmp
        # Nested in version 1, systemd does not learn that a session has ended, and the next login would wait for that.
        sed -i /pam_systemd/d "$root/etc/pam.d/common-session"
        printf '[Match]\nName=host0\n[Network]\nAddress=192.0.2.%s/24\nGateway=192.0.2.1\n' "${number[$1]}" >"$root/etc/systemd/network/10-wired.network"
        install "$project/scripts/machines/container_boot.sh" "$root/usr/local/sbin/"
        printf '[Service]\nExecStartPre=/usr/local/sbin/container_boot.sh\n' |
            install -D -m 644 /dev/stdin "$root/etc/systemd/system/ssh.service.d/container.conf"
        # The devices belong to the machine around the container.
        ln -s /dev/null "$root/etc/systemd/system/systemd-udevd.service"
    fi
    (
        for group in /sys/fs/cgroup/*/; do
            mkdir -p "$group${lab##*/}-$1" && echo $BASHPID >"$group${lab##*/}-$1/cgroup.procs" || true
        done
        SYSTEMD_SECCOMP=0 SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=no exec systemd-nspawn --quiet --boot --register=no --keep-unit \
            --machine "$1" --network-bridge lab --resolv-conf=off --directory "$root"
    ) &
}
