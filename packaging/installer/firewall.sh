#!/bin/sh
# Lets Holdfast through the other firewalls of this machine. A packet has to pass all of them, so Holdfast's own table of
# nftables cannot do this. That table still decides what instances may reach.
#
#   firewall.sh add      adds lasting rules to each of ufw, firewalld and Docker that is in use
#   firewall.sh remove   removes exactly the rules that were added; the removal of the package runs this
#   firewall.sh docker   adds the rules for Docker again; holdfast-docker.service runs this when Docker starts
set -eu
PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
export LC_ALL=C

# The commands that take the rules away again, one on each line. Each is written before its rule is added.
UNDO=/var/lib/holdfast-installer/firewall-undo
# Apps, the API, other servers, and WireGuard.
PORTS="80/tcp 443/tcp 7070/tcp 7071/tcp 51820/udp"
# The interfaces of instances and of the network between hosts.
INTERFACES=hf+
REPLIES="-o $INTERFACES -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT"
# ufw itself waits without a limit while another of its commands runs.
UFW="timeout --verbose 120 ufw"

undo_with() {
    grep -qsxF -- "$*" $UNDO || echo "$*" >>$UNDO
}

add_to_ufw() {
    # The rule of a profile is separate from a rule that the machine already has for one of these ports.
    undo_with rm -f /etc/ufw/applications.d/holdfast
    printf '[Holdfast]\ntitle=Holdfast\ndescription=Apps, the API, and the other hosts of the cluster\nports=%s\n' \
        "$(echo "$PORTS" | tr ' ' '|')" >/etc/ufw/applications.d/holdfast
    added=$($UFW show added)
    for rule in "allow Holdfast" "allow in on $INTERFACES" "route allow in on $INTERFACES"; do
        ! echo "$added" | grep -qxF "ufw $rule" || continue
        undo_with "$UFW ${rule%%allow*}delete allow${rule#*allow}"
        # shellcheck disable=SC2086 # A rule has several words.
        $UFW $rule
    done
}

# firewalld_rule ARGUMENT… adds a rule without a reload, which would drop the rules that others have not made permanent.
firewalld_rule() {
    # shellcheck disable=SC2046 # A rule has several words.
    ! firewall-cmd --quiet --permanent $(echo "$*" | sed s/--add-/--query-/) || return 0
    undo_with firewalld_remove "$(echo "$*" | sed s/--add-/--remove-/)"
    firewall-cmd --quiet "$@"
    firewall-cmd --quiet --permanent "$@"
}

firewalld_remove() {
    if systemctl is-active --quiet firewalld; then
        firewall-cmd --quiet "$@" || true
        firewall-cmd --quiet --permanent "$@"
    else
        firewall-offline-cmd "$@"
    fi
}

add_to_firewalld() {
    uplink=$(ip route show default | sed -n '1s/.* dev \([^ ]*\).*/\1/p')
    zone=$(firewall-cmd --get-zone-of-interface="$uplink" 2>/dev/null) || zone=$(firewall-cmd --get-default-zone)
    for port in $PORTS; do firewalld_rule --zone="$zone" --add-port="$port"; done
    firewalld_rule --zone=trusted --add-interface=$INTERFACES
    # A reload of firewalld empties the chains of iptables, and Docker then puts back only its own rules.
    has_docker || return 0
    for family in ipv4 ipv6; do
        firewalld_rule --direct --add-rule $family filter FORWARD 0 -i $INTERFACES -j ACCEPT
        # shellcheck disable=SC2086 # A rule has several words.
        firewalld_rule --direct --add-rule $family filter FORWARD 0 $REPLIES
    done
}

has_docker() {
    systemctl is-active --quiet docker.service || systemctl is-enabled --quiet docker.service docker.socket 2>/dev/null
}

# Docker sets the policy of FORWARD to DROP. These rules come last in that chain, so Docker's own rules still apply.
docker_rules() {
    for program in iptables ip6tables; do
        $program --wait -S FORWARD >/dev/null 2>&1 || continue
        for rule in "-i $INTERFACES -j ACCEPT" "$REPLIES"; do
            # shellcheck disable=SC2086 # A rule has several words.
            if $program --wait -C FORWARD -m comment --comment holdfast $rule 2>/dev/null; then
                [ "$1" = add ] || $program --wait -D FORWARD -m comment --comment holdfast $rule
            else
                [ "$1" = remove ] || $program --wait -A FORWARD -m comment --comment holdfast $rule
            fi
        done
    done
}

add_to_docker() {
    undo_with docker_rules remove
    undo_with systemctl --quiet disable holdfast-docker.service
    systemctl --quiet enable holdfast-docker.service
    docker_rules add
}

[ "$(id -u)" = 0 ] || { echo "Only root can change the firewall. Run this with sudo." >&2 && exit 1; }
case ${1:-} in
add)
    ! grep -qsx ENABLED=yes /etc/ufw/ufw.conf || ! command -v ufw >/dev/null || add_to_ufw
    ! systemctl is-active --quiet firewalld || add_to_firewalld
    ! has_docker || add_to_docker
    ;;
remove)
    [ -e $UNDO ] || exit 0
    tac $UNDO | while read -r command; do
        $command >/dev/null </dev/null || echo "A rule of Holdfast may be left in a firewall, because this failed: $command" >&2
    done
    rm $UNDO
    ;;
docker) docker_rules add ;;
*)
    echo "usage: $0 add|remove" >&2
    exit 2
    ;;
esac
