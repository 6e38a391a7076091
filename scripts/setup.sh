#!/usr/bin/env bash
# Installs what is missing for a purpose, and says what it does. What it cannot install, it names before anything else.
#
#   scripts/setup.sh [PURPOSE] [-- COMMAND…]
#
#   build                           a C compiler, which every other purpose includes
#   check                           what the tests without containers need; without root it goes on without packages
#   quick                           what `make test` needs
#   tests                           what both tiers of tests need; the default
#   long                            also what the long runs and the benchmarks need
#   pictures                        also the console's font
#   up                              what `make up` needs
#   demo [full] [stack] [microvm] [standby]   what that demo needs
#   package                         what the Debian packages are made with
#   docs                            mdBook, which builds the manual
#
# COMMAND is a build, which needs only the compilers. It runs meanwhile, and the script ends with its status.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/machine.sh

words=()
while [ $# -gt 0 ] && [ "$1" != -- ]; do
    words+=("$1")
    shift
done
purpose=${words[0]:-tests}

# Of these only the programs are wanted: docker-registry, etcd, nginx, haproxy, pgbouncer and rsyslog are started by tests on
# free ports, the servers run in images, and of prometheus promtool alone is used.
services=(docker-registry prometheus etcd-server nginx-light redis-server postgresql mosquitto postfix rsyslog haproxy pgbouncer
    mariadb-server memcached nats-server)

fail() {
    echo "setup: $1" >&2
    exit 1
}

# is_for WORD… succeeds if one of the words is the purpose, or one of its options.
is_for() {
    local word
    for word in "$@"; do
        [[ " $purpose ${words[*]} " != *" $word "* ]] || return 0
    done
    return 1
}

# Fails if something is missing that apt cannot provide.
check_prerequisites() {
    has_program cargo || fail "there is no Rust toolchain; install one from https://rustup.rs"

    local wanted found
    wanted=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
    found=$(rustc --version | cut -d' ' -f2)
    if ! printf '%s\n' "$wanted" "$found" | sort --version-sort --check=quiet; then
        fail "Rust $wanted or newer is needed, this is $found; run: rustup update stable"
    fi

    if is_for check quick tests && ! { cargo clippy --version && cargo fmt --version; } &>/dev/null; then
        fail "the tests need clippy and rustfmt; run: rustup component add clippy rustfmt"
    fi
    if is_for microvm && [ "$(uname -m)" != x86_64 ]; then
        fail "microVMs need an amd64 machine; run the demo without RUNTIME=microvm"
    fi
    if is_for tests long pictures package stack microvm && ! has_apt; then
        fail "this makes packages or images from those of Debian, so it needs a system with apt"
    fi
    if is_for tests long pictures && ! node -e 'process.exit(parseInt(process.versions.node) >= 26 ? 0 : 1)' &>/dev/null; then
        fail "these tests need Node.js 26 or newer, with npm; see https://nodejs.org/en/download"
    fi
    if is_for tests && ! has_program micromamba; then
        fail "these tests need micromamba, which fetches Buildah and Gitea; see https://mamba.readthedocs.io"
    fi
    if is_for long && ! has_program micromamba; then
        fail "the long runs need micromamba, which fetches Valkey and PostgreSQL; see https://mamba.readthedocs.io"
    fi
    if is_for package && [[ ${PACKAGES:-builder} = *builder* ]] && ! has_program micromamba; then
        fail "the package holdfast-builder needs micromamba, which fetches Buildah; see https://mamba.readthedocs.io
To make only the main package, run: make package PACKAGES=holdfast"
    fi
}

# Sets `packages` to the Debian packages of the purpose.
choose_packages() {
    packages=()

    # What Holdfast itself runs, and what images are made and served with.
    if is_for demo up quick tests long pictures; then
        packages+=(runc conmon tini nftables iproute2 mount e2fsprogs umoci)
    fi
    if is_for full up quick tests long pictures; then
        packages+=(btrfs-progs wireguard-go wireguard-tools docker-registry skopeo busybox-static)
    fi
    if is_for up quick tests long pictures; then
        packages+=(buildah)
    fi
    if is_for check quick tests; then
        packages+=(shellcheck git)
    fi
    if is_for full tests long pictures; then
        packages+=(postgresql redis-server pebble curl)
    fi
    if is_for stack tests long pictures; then
        packages+=(python3-django python3-celery python3-psycopg2 python3-redis gunicorn)
    fi

    if is_for tests long pictures; then
        packages+=(wrk prometheus etcd-server chromium chromium-headless-shell chromium-driver python3-venv python3-yaml
            python3-dotenv openssl faketime logrotate mosquitto postfix rsyslog podman dnsmasq-base haproxy
            nghttp2-client python3-grpcio python3-websockets restic sqlite3 mariadb-server-core mariadb-client-core iperf3
            sockperf pgbouncer fossil git git-lfs openssh-client procps xz-utils python3-aiosmtpd)
        # Streams are read through it; any build will do, and two of them do not go together.
        [ -x /usr/sbin/nginx ] || packages+=(nginx-light)
    fi
    if is_for long; then
        packages+=(adminer php-fpm php-mysql node-express node-redis podman-compose iptables containernetworking-plugins
            golang-github-containernetworking-plugin-dnsname systemd-container mariadb-server memcached nats-server rsync
            python3-sqlalchemy mmdebstrap)
    fi
    if is_for pictures; then
        packages+=(fonts-inter)
    fi

    # What scripts/microvm.sh builds the guest with, and what runs it.
    if is_for tests microvm package && [ "$(uname -m)" = x86_64 ]; then
        packages+=(lz4 cpio binutils erofs-utils e2fsck-static tini)
        is_for package || packages+=(qemu-system-x86)
    fi
    # What scripts/machines makes virtual machines with.
    if is_for tests; then
        packages+=(mmdebstrap dpkg-dev qemu-utils jq)
    fi
    if is_for package; then
        packages+=(binutils jq openssh-client)
    fi
    # Fetches the console's libraries; any npm will do.
    if is_for package && ! has_program npm; then
        packages+=(npm)
    fi
}

# find_missing PACKAGE… sets `missing` to those that are not installed.
find_missing() {
    local package
    missing=()
    for package in "$@"; do
        if [ "$(dpkg-query -W -f '${db:Status-Status}' "$package" 2>/dev/null)" != installed ]; then
            missing+=("$package")
        fi
    done
}

install_packages() {
    echo "setup: installing $*" >&2
    scripts/as-root.sh scripts/apt.sh update -q

    # A qemu-utils from backports conflicts with the release's QEMU, and apt would remove it. Keep it, in QEMU's version.
    local plan version downgrade=()
    plan=$(apt-get install -s --no-install-recommends "$@" || true)
    version=$(sed -n 's/^Inst qemu-system-x86 (\([^ ]*\).*/\1/p' <<<"$plan")
    if [ -n "$version" ] && grep -q '^Remv qemu-utils ' <<<"$plan"; then
        echo "setup: replacing qemu-utils with version $version, which suits qemu-system-x86" >&2
        downgrade=(--allow-downgrades "qemu-utils=$version")
    fi

    # Services that come with the packages stay off, from the first moment. Those that were there before stay as they are.
    local package service new_services=()
    for package in "${services[@]}"; do
        case $package in
        etcd-server | mariadb-server | nginx-light) service=${package%-*} ;;
        *) service=$package ;;
        esac
        if [[ " $* " = *" $package "* ]]; then
            new_services+=("$service")
            try_systemctl mask --runtime "$service"
        fi
    done

    scripts/as-root.sh scripts/apt.sh install -y -q --no-install-recommends "${downgrade[@]}" "$@"

    for service in "${new_services[@]}"; do
        try_systemctl disable "$service"
        try_systemctl unmask --runtime "$service"
    done
}

# A container has no systemd, and starts no service anyway.
try_systemctl() {
    scripts/as-root.sh systemctl "$@" &>/dev/null || :
}

# Rust links with a C compiler, and Cargo downloads over TLS.
install_compiler() {
    if ! has_apt; then
        has_program cc || fail "the build needs a C compiler; install gcc or clang"
        return
    fi

    find_missing libc6-dev ca-certificates
    has_program cc || missing+=(gcc)
    if [ ${#missing[@]} -gt 0 ]; then
        can_be_root || fail "the build needs packages that only root can install: apt-get install ${missing[*]}"
        install_packages "${missing[@]}"
    fi
}

# The builder and the guest are made of packages that apt downloads, and a fresh container has no lists of them.
check_package_lists() {
    if [ -z "$(apt-get indextargets)" ]; then
        can_be_root || fail "apt has no lists of packages; as root run: apt-get update"
        scripts/as-root.sh scripts/apt.sh update -q
    fi

    if [[ ${PACKAGES:-microvm} = *microvm* && $(uname -m) = x86_64 ]] && ! apt-cache show linux-image-cloud-amd64 &>/dev/null; then
        fail "microVMs use Debian's linux-image-cloud-amd64, which apt does not know here.
To make the packages that do not need it, run: make package PACKAGES='holdfast builder'"
    fi
}

# The console's plots and terminal. A program in target/debug or target/release looks for them there.
fetch_console_libraries() {
    scripts/npm-files.sh target/share/holdfast/console <crates/server/console/libraries.txt
}

fetch_tools_of_system_tests() {
    [ "$(uname -m)" != x86_64 ] || scripts/machines/image.sh trixie short

    # The image that builds run in, and the forge that tests push to. Debian has no Gitea.
    scripts/builder.sh
    [ -x target/tools/gitea/bin/gitea ] ||
        micromamba create --quiet --yes --no-deps --prefix "$PWD/target/tools/gitea" --channel conda-forge gitea=1.25.5 >/dev/null

    # What the browser tests judge pages with. Not in the repository: 550 kB that others keep.
    scripts/npm-files.sh target/tools \
        <<<"axe.min.js axe-core@4.14.2 axe.min.js 4f9b0b180ddb9182920e95d5ae9cf1c4d55b71b9ceacf1d1cf42b06b13de7e34"

    # What the tests drive, an OpenID provider, a server that speaks S3 and readers of YAML and .env files: each file by
    # the hash in its lock file, no script run.
    local source place
    for source in crates/holdfast/tests/{provider,bucket} crates/model/formats/tests/readers; do
        place=target/tools/${source##*/}
        cmp -s "$source/package-lock.json" "$place/installed.json" && continue

        echo "setup: fetching the ${source##*/} for the tests" >&2
        rm -rf "$place"
        mkdir -p "$place"
        cp "$source/package.json" "$source/package-lock.json" "$place/"
        (cd "$place" && npm ci --silent --ignore-scripts --no-audit --no-fund >/dev/null)
        mv "$place/package-lock.json" "$place/installed.json"
    done
}

check_prerequisites
install_compiler
if is_for package; then
    check_package_lists
fi

# Any question of sudo comes before the output of the build. Without apt, the callers look for the programs themselves.
missing=()
if has_apt; then
    choose_packages
    find_missing "${packages[@]}"
fi
if [ ${#missing[@]} -gt 0 ] && ! can_be_root; then
    is_for check || fail "you are not root and cannot use sudo; as root run: apt-get install ${missing[*]}"
    missing=()
fi

if [ $# -gt 1 ]; then
    "${@:2}" &
    build=$!
    trap 'if [ $? -eq 0 ]; then wait $build; exit $?; else kill $build 2>/dev/null || :; fi' EXIT
    # A background command ignores Ctrl-C.
    trap 'kill $build 2>/dev/null; exit 130' INT TERM
fi

if [ ${#missing[@]} -gt 0 ]; then
    install_packages "${missing[@]}"
fi

if is_for tests long pictures package; then
    fetch_console_libraries
elif is_for up && ! { has_program npm && fetch_console_libraries; }; then
    # They are not worth the hundreds of packages that Debian's npm brings.
    echo "setup: the console will have no plots and no terminal; they are fetched with npm" >&2
fi

# A client of databases with a standby. Debian's package of it goes only with Debian's Node.js.
if is_for long && [ ! -d target/tools/node-pg/node_modules/pg ]; then
    npm install --silent --ignore-scripts --no-audit --no-fund --prefix target/tools/node-pg pg@8.23.1 >/dev/null
fi

mdbook=0.5.2
if is_for docs && [ "$(PATH=target/tools/bin:$PATH mdbook --version 2>/dev/null)" != "mdbook v$mdbook" ]; then
    echo "setup: building mdBook $mdbook, which builds the manual, into target/tools" >&2
    cargo install --locked --quiet --root target/tools "mdbook@$mdbook"
fi

# Older versions cannot select tests by their group. It only starts and awaits processes, so it is not worth optimising.
nextest=0.9.143
if is_for check quick tests; then
    found=$(PATH=target/tools/bin:$PATH cargo-nextest --version 2>/dev/null | awk 'NR == 1 { print $2 }') || found=0
    if ! printf '%s\n' $nextest "$found" | sort --version-sort --check=quiet; then
        echo "setup: building cargo-nextest $nextest, which runs the tests, into target/tools" >&2
        CARGO_PROFILE_DEV_DEBUG=false cargo install --locked --quiet --debug --root target/tools "cargo-nextest@$nextest"
    fi
fi

if is_for tests stack standby; then
    scripts/postgres-images.sh
fi
if is_for tests; then
    fetch_tools_of_system_tests
fi
# The peer of the benchmark of standbys, with the same version of PostgreSQL as Holdfast's side.
if is_for long && [ ! -x target/tools/patroni/bin/patroni ]; then
    micromamba create --quiet --yes --prefix "$PWD/target/tools/postgresql" --channel conda-forge postgresql=18.6 >/dev/null
    /usr/bin/python3 -m venv target/tools/patroni
    target/tools/patroni/bin/pip install --quiet 'patroni[etcd3,psycopg3]==4.1.6'
fi
if is_for long; then
    scripts/peers.sh
fi
# The peers of the benchmarks of compression and logins.
if is_for long && [ ! -x target/tools/caddy/bin/oauth2-proxy ]; then
    micromamba create --quiet --yes --prefix "$PWD/target/tools/caddy" --channel conda-forge caddy=2.11.2 oauth2-proxy=7.15.1 >/dev/null
fi
# Debian 12 has no Valkey.
if is_for long && [ ! -x target/tools/valkey/bin/valkey-server ]; then
    micromamba create --quiet --yes --prefix "$PWD/target/tools/valkey" --channel conda-forge valkey-server=9.1 >/dev/null
fi
