# shellcheck shell=bash
# Finds out what this machine allows. Other scripts source this file from the root of the repository.

# Debian leaves these out of an ordinary user's path.
export PATH=$PATH:/usr/sbin:/sbin

has_program() {
    command -v "$1" >/dev/null
}

has_apt() {
    has_program apt-get && has_program dpkg-query
}

# Succeeds if scripts/as-root.sh will work without a question until the calling script ends. It asks for the password of
# sudo at most once: the scripts that the caller starts inherit the result.
can_be_root() {
    if [ -z "${HOLDFAST_CAN_BE_ROOT:-}" ]; then
        export HOLDFAST_CAN_BE_ROOT=no
        if [ "$(id -u)" -eq 0 ]; then
            HOLDFAST_CAN_BE_ROOT=yes
        elif log_in_to_sudo; then
            HOLDFAST_CAN_BE_ROOT=yes
            (keep_sudo_fresh </dev/null &>/dev/null &)
        fi
    fi
    [ "$HOLDFAST_CAN_BE_ROOT" = yes ]
}

log_in_to_sudo() {
    has_program sudo || return 1
    if sudo -n true 2>/dev/null; then
        return 0
    fi

    # Without a terminal, there is no one to ask.
    (: </dev/tty) 2>/dev/null || return 1
    echo "Installing packages and running containers need root. To go on without root, press Ctrl-D." >&2
    sudo -v && sudo -n true
}

# A first build takes longer than sudo remembers a password.
keep_sudo_fresh() {
    while sleep 30 && kill -0 $$; do
        sudo -n true || return
    done
}

# Succeeds if containers can run here. Otherwise it sets `obstacle` to the reason, as a clause that can follow "because".
# The arguments are those of scripts/probe-containers.sh.
can_run_containers() {
    if ! can_be_root; then
        obstacle="you are not root and cannot use sudo"
        return 1
    fi

    obstacle=$(scripts/as-root.sh scripts/probe-containers.sh "$@") && return 0
    obstacle=${obstacle:-"scripts/probe-containers.sh could not be run as root"}
    return 1
}
