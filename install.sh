#!/bin/sh
# Installs the command line of Holdfast, or sets up the machine that it runs on as a server.
set -eu

# `make release` fills in these two, and puts the text of release.sh in place of the line after them.
release_url=''
keys=''
. "$(dirname "$0")/packaging/installer/release.sh"

usage() {
    cat <<'END'
usage: sh install.sh [OPTION…]            installs the command line on this computer
       sh install.sh --server [OPTION…]   makes this machine a server, and takes the options of `holdfast setup`

  --package FILE…      with --server: install these packages instead of a release
  --release VERSION    install this release instead of the newest
  --release-url URL    take releases from this address
  --release-key FILE   also trust this public SSH key

The command line goes to $HOLDFAST_BIN_DIR. That is ~/.local/bin by default, and /usr/local/bin for root.
END
}

# Reads the options that concern this script. With --server, `holdfast setup` gets all options and checks the others.
read_options() {
    is_server='' version='' package='' other=''
    while [ $# -gt 0 ]; do
        option=$1
        shift
        case $option in --*=*) set -- "${option#*=}" "$@" && option=${option%%=*} ;; esac
        case $option in --package | --release | --release-url | --release-key) [ $# -gt 0 ] || fail "$option needs a value." ;; esac
        case $option in
        -h | --help) usage && exit 0 ;;
        --server) is_server=yes ;;
        --release) version=${1#v} && shift ;;
        --release-url) release_url=${1%/} && shift ;;
        --release-key)
            keys=$(echo "$keys" && cat "$1") || fail "The key $1 cannot be read."
            shift
            ;;
        *.deb)
            name=$(dpkg-deb --field "$option" Package 2>/dev/null) || fail "$option is not a Debian package that can be read here."
            [ "$name" != holdfast ] || package=$option
            other=${other:-$option}
            ;;
        *) other=${other:-$option} ;;
        esac
    done
    [ -n "$is_server" ] || [ -z "$other" ] || fail "$other is not an option without --server. See: sh install.sh --help"
}

# Puts the program at $work/holdfast.
unpack_package() {
    architecture=$(dpkg-deb --field "$package" Architecture)
    [ "$architecture" = "$(dpkg --print-architecture)" ] || fail "$package is for $architecture, and this machine is $(dpkg --print-architecture)."
    dpkg-deb --fsys-tarfile "$package" | tar -C "$work" -xf - --strip-components 3 ./usr/bin/holdfast || fail "$package could not be unpacked into $work."
}

unpack_release() {
    [ -n "$release_url" ] || fail "This copy of install.sh is not from a release. Pass --release-url URL, or --server --package FILE."
    case $(uname -s) in Linux) system=linux ;; Darwin) system=macos ;; *) fail "Holdfast is not built for $(uname -s)." ;; esac
    case $(uname -m) in x86_64) architecture=amd64 ;; aarch64 | arm64) architecture=arm64 ;; *) fail "Holdfast is not built for $(uname -m)." ;; esac
    version=${version:-$(newest_version "$release_url" "$work")}
    archive=holdfast_${version}_${system}_$architecture.tar.gz
    fetch_signed "$release_url" "$version" "$keys" "$work" "$archive"
    tar -C "$work" -xzf "$work/$archive" holdfast || fail "$archive could not be unpacked into $work."
}

install_command_line() {
    if [ "$(id -u)" = 0 ]; then dir=/usr/local/bin; else dir=$HOME/.local/bin; fi
    dir=${HOLDFAST_BIN_DIR:-$dir}
    { mkdir -p "$dir" && cp "$work/holdfast" "$dir/.holdfast.new" && mv "$dir/.holdfast.new" "$dir/holdfast"; } ||
        fail "$dir cannot be written. Name another directory in HOLDFAST_BIN_DIR."
    echo "Installed Holdfast $version as $dir/holdfast."
    case :$PATH: in *:"$dir":*) ;; *) echo "Add that directory to your PATH: export PATH=\"$dir:\$PATH\"" ;; esac
    echo "To set up a server, run: holdfast setup root@SERVER"
    echo "To use one that is set up, run: holdfast login NAME --server URL"
}

set_up_server() {
    for argument; do
        shift
        [ "$argument" = --server ] || set -- "$@" "$argument"
    done
    [ -z "$release_url" ] || export HOLDFAST_RELEASE_URL="$release_url"
    # When this script comes through a pipe, the answers to questions have to come from the terminal.
    if (: </dev/tty) 2>/dev/null; then input=/dev/tty; else input=/dev/null; fi
    "$work/holdfast" setup --local "$@" <$input
}

main() {
    read_options "$@"
    if [ -z "$is_server${HOLDFAST_BIN_DIR:-}" ] && [ -e /usr/lib/holdfast/version.env ]; then
        fail "This machine has the package of Holdfast, which includes the command line. To upgrade, run: holdfast upgrade"
    fi
    # Hardened systems run no programs from /tmp.
    work=$(mktemp -d "$HOME/.holdfast-install.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    trap 'exit 130' HUP INT TERM
    if [ -n "$package" ]; then unpack_package; else unpack_release; fi
    "$work/holdfast" --version >/dev/null || fail "Holdfast does not run on this system. On Linux it needs glibc 2.36, as in Debian 12."
    if [ -n "$is_server" ]; then set_up_server "$@"; else install_command_line; fi
}

# This comes last, so a download that was cut short runs nothing.
main "$@"
