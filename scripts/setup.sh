#!/usr/bin/env bash
# Installs the packages that are missing for a purpose, and checks the Rust toolchain. It says what it does and asks nothing.
#
#   scripts/setup.sh [PURPOSE] [-- COMMAND…]
#
#   check                    the tools of `make check`, and no package
#   quick                    what `make test` needs
#   tests                    what both tiers of tests need; the default
#   long                     also what the long runs and the benchmarks need
#   pictures                 also the console's font
#   up                       what `make up` needs
#   demo [stack] [microvm]   what that demo needs
#   package                  what the Debian packages are made with
#   docs                     mdBook, which builds the manual, and no package
#
# COMMAND is a build, which needs none of the packages. It runs meanwhile, and the script ends with its status.
set -euo pipefail

words=()
while [ $# -gt 0 ] && [ "$1" != -- ]; do
    words+=("$1")
    shift
done
if [ $# -gt 1 ] && command -v "$2" >/dev/null; then
    "${@:2}" &
    build=$!
    trap 'if [ $? -eq 0 ]; then wait $build; exit $?; else kill $build 2>/dev/null || :; fi' EXIT
    # A background command ignores Ctrl-C.
    trap 'kill $build 2>/dev/null; exit 130' INT TERM
fi
set -- "${words[@]}"

purpose=${1:-tests}
# What Holdfast itself runs, and what images are made and served with.
packages=(runc conmon tini nftables iproute2 e2fsprogs btrfs-progs wireguard-go wireguard-tools
    docker-registry skopeo umoci busybox-static)
case $purpose in
check | docs) packages=() ;;
quick | up) packages+=(buildah) ;;
*) packages+=(postgresql redis-server pebble) ;;
esac
if [[ $purpose = @(tests|long|pictures) || " $* " = *" stack "* ]]; then
    packages+=(python3-django python3-celery python3-psycopg2 python3-redis gunicorn)
fi
if [[ $purpose = @(tests|long|pictures) ]]; then
    packages+=(wrk prometheus etcd-server chromium chromium-headless-shell chromium-driver python3-venv python3-yaml
        python3-dotenv curl openssl faketime logrotate mosquitto postfix rsyslog podman buildah dnsmasq-base haproxy
        nghttp2-client python3-grpcio python3-websockets restic sqlite3 mariadb-server-core mariadb-client-core iperf3 sockperf
        pgbouncer fossil git git-lfs openssh-client procps xz-utils)
    # Streams are read through it; any build will do, and two of them do not go together.
    [ -x /usr/sbin/nginx ] || packages+=(nginx-light)
fi
if [ "$purpose" = long ]; then
    packages+=(adminer php-fpm php-mysql node-express node-redis podman-compose iptables containernetworking-plugins
        golang-github-containernetworking-plugin-dnsname systemd-container mariadb-server memcached nats-server)
fi
[ "$purpose" != pictures ] || packages+=(fonts-inter)
# MicroVMs: what scripts/microvm.sh builds the guest with, and what runs it.
guest=(lz4 cpio binutils erofs-utils e2fsck-static tini)
if [ "$(uname -m)" != x86_64 ]; then
    if [[ " $* " = *" microvm "* ]]; then
        echo "setup: microVMs need an amd64 machine; run the demo without RUNTIME=microvm" >&2
        exit 1
    fi
    guest=()
elif [ "$purpose" = tests ] || [[ " $* " = *" microvm "* ]]; then
    packages+=("${guest[@]}" qemu-system-x86)
fi
# What scripts/machines makes virtual machines with.
[ "$purpose" != tests ] || packages+=(mmdebstrap dpkg-dev qemu-utils jq)
[ "$purpose" != package ] || packages=("${guest[@]}" binutils jq openssh-client)
# Fetches the console's libraries, and what the browser tests judge pages with and log in at; any npm will do.
if [[ $purpose = @(tests|long|pictures|package) ]] && ! command -v npm >/dev/null; then
    packages+=(npm)
fi
# Of these only the programs are wanted: docker-registry, etcd, nginx, haproxy, pgbouncer and rsyslog are started by tests on
# free ports, the servers run in images, and of prometheus promtool alone is used.
services=(docker-registry prometheus etcd-server nginx-light redis-server postgresql mosquitto postfix rsyslog haproxy pgbouncer
    mariadb-server memcached nats-server)

if [ ${#packages[@]} -gt 0 ] && ! command -v dpkg-query >/dev/null; then
    echo "setup: this is not Debian or Ubuntu; install these yourself: ${packages[*]}" >&2
    exit 1
fi

missing=()
for package in "${packages[@]}"; do
    state=$(dpkg-query -W -f '${db:Status-Status}' "$package" 2>/dev/null || true)
    [ "$state" = installed ] || missing+=("$package")
done

if [ ${#missing[@]} -gt 0 ]; then
    root=()
    if [ "$(id -u)" -ne 0 ]; then
        command -v sudo >/dev/null || {
            echo "setup: not root and no sudo; as root run: apt-get install ${missing[*]}" >&2
            exit 1
        }
        root=(sudo)
    fi
    echo "setup: installing ${missing[*]}" >&2
    "${root[@]}" apt-get update -q >&2
    # A qemu-utils from backports conflicts with the release's QEMU, and apt would remove it. Keep it, in QEMU's version.
    plan=$(apt-get install -s --no-install-recommends "${missing[@]}" || true)
    version=$(sed -n 's/^Inst qemu-system-x86 (\([^ ]*\).*/\1/p' <<<"$plan")
    downgrade=()
    if [ -n "$version" ] && grep -q '^Remv qemu-utils ' <<<"$plan"; then
        echo "setup: replacing qemu-utils with version $version, which suits qemu-system-x86" >&2
        downgrade=(--allow-downgrades "qemu-utils=$version")
    fi
    # Services that come with it now stay off, from the first moment; those that were there before are left
    # as they are.
    fresh=()
    for package in "${services[@]}"; do
        case $package in
        etcd-server | mariadb-server | nginx-light) service=${package%-*} ;;
        *) service=$package ;;
        esac
        [[ " ${missing[*]} " = *" $package "* ]] && fresh+=("$service")
    done
    [ ${#fresh[@]} -eq 0 ] || "${root[@]}" systemctl mask --runtime "${fresh[@]}" >/dev/null 2>&1 || true
    "${root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends \
        "${downgrade[@]}" "${missing[@]}" >&2
    for service in "${fresh[@]}"; do
        "${root[@]}" systemctl disable "$service" >/dev/null 2>&1 || true
        "${root[@]}" systemctl unmask --runtime "$service" >/dev/null 2>&1 || true
    done
fi

if [[ $purpose = @(quick|tests|up|demo) ]] && [ "$(id -u)" -ne 0 ] && ! command -v sudo >/dev/null; then
    echo "setup: containers and network namespaces need root; run make as root or install sudo" >&2
    exit 1
fi

command -v cargo >/dev/null || {
    echo "setup: no Rust toolchain; install one from https://rustup.rs" >&2
    exit 1
}
wanted=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
found=$(rustc --version | cut -d' ' -f2)
if [ "$(printf '%s\n%s\n' "$wanted" "$found" | sort -V | head -n1)" != "$wanted" ]; then
    echo "setup: Rust $wanted or newer is needed, this is $found; run: rustup update stable" >&2
    exit 1
fi

# The console's plots and terminal. A program in target/debug or target/release looks for them there.
console_libraries() { scripts/npm-files.sh target/share/holdfast/console <crates/console/libraries.txt; }
case $purpose in
check | quick | demo | docs) ;;
up)
    # They are not worth the hundreds of packages that Debian's npm brings.
    { command -v npm >/dev/null && console_libraries; } ||
        echo "setup: the console will have no plots and no terminal; they are fetched with npm" >&2
    ;;
*) console_libraries ;;
esac

mdbook=0.5.2
if [ "$purpose" = docs ] && [ "$(PATH=target/tools/bin:$PATH mdbook --version 2>/dev/null)" != "mdbook v$mdbook" ]; then
    echo "setup: building mdBook $mdbook, which builds the manual, into target/tools" >&2
    cargo install --locked --quiet --root target/tools "mdbook@$mdbook"
fi

if [[ $purpose = tests || " $* " = *" stack "* ]]; then
    scripts/postgres-images.sh
fi

[[ $purpose = @(check|quick|tests) ]] || exit 0

if ! { cargo clippy --version && cargo fmt --version; } >/dev/null 2>&1; then
    echo "setup: the tests need clippy and rustfmt; run: rustup component add clippy rustfmt" >&2
    exit 1
fi

if ! PATH=$PATH:target/tools/bin command -v cargo-nextest >/dev/null; then
    echo "setup: building cargo-nextest, which runs the tests, into target/tools" >&2
    cargo install --locked --quiet --root target/tools cargo-nextest@0.9.143
fi

[ "$purpose" = tests ] || exit 0

[ "$(uname -m)" != x86_64 ] || scripts/machines/image.sh trixie short

# The image that builds run in, and the forge that tests push to. Debian has no Gitea.
scripts/builder.sh
[ -x target/tools/gitea/bin/gitea ] ||
    micromamba create --quiet --yes --no-deps --prefix "$PWD/target/tools/gitea" --channel conda-forge gitea=1.25.5 >/dev/null

# What the browser tests judge pages with. Not in the repository: 550 kB that others keep.
scripts/npm-files.sh target/tools \
    <<<"axe.min.js axe-core@4.14.1 axe.min.js 29348999450cdf2849a8e70b7912fc2da85a849da39c0d0d5394f51d4a9ed95c"

# What the tests drive, an OpenID provider, a server that speaks S3 and readers of YAML and .env files: each file by
# the hash in its lock file, no script run.
for wanted in crates/holdfast/tests/{provider,bucket} crates/formats/tests/readers; do
    tool=${wanted##*/}
    place=target/tools/$tool
    cmp -s "$wanted/package-lock.json" "$place/installed.json" && continue
    echo "setup: fetching the $tool for the tests" >&2
    rm -rf "$place"
    mkdir -p "$place"
    cp "$wanted/package.json" "$wanted/package-lock.json" "$place/"
    (cd "$place" && npm ci --silent --ignore-scripts --no-audit --no-fund >/dev/null)
    mv "$place/package-lock.json" "$place/installed.json"
done
