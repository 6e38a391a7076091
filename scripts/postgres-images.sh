#!/usr/bin/env bash
# Builds target/postgres, an OCI layout with stand-ins for the official images postgres:17 and postgres:18. They are made of
# Debian's packages, and have the paths, the user id, the variables and the stop signal of the official images. The two have
# different versions of glibc. Does nothing if the result is up to date.
set -euo pipefail
cd "$(dirname "$0")/.."
umask 022
out=target/postgres
[ ! $out/index.json -nt scripts/postgres-images.sh ] || exit 0
[ "$(id -u)" -eq 0 ] || exec scripts/as-root.sh "$0"

mkdir -p target
new=$(mktemp -d "$PWD/target/postgres.XXXX")
trap 'rm -rf "$new"' EXIT
mirror=${DEBIAN_MIRROR:-$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)}
if [ -z "$mirror" ]; then
    echo "postgres-images: apt knows no mirror of Debian; set DEBIAN_MIRROR to the URL of one" >&2
    exit 1
fi

# unpack SUITE ROOT PACKAGE…: unpacks packages of a suite with what they depend on, and installs nothing.
unpack() {
    local apt=$new/apt-$1 package
    mkdir -p "$apt"/{lists,debs}/partial "$2"/usr/{bin,sbin,lib,lib64}
    ln -s usr/bin usr/sbin usr/lib usr/lib64 "$2"
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $1 main" >"$apt/sources.list"
    local options=(-qq -o Debug::NoLocking=1 -o APT::Sandbox::User=root -o Acquire::Languages=none -o Acquire::Retries=3
        -o Dir::Etc::sourcelist="$apt/sources.list" -o Dir::Etc::sourceparts=- -o Dir::State::lists="$apt/lists"
        -o Dir::State::status=/dev/null -o Dir::Cache::archives="$apt/debs" -o Dir::Cache::pkgcache= -o Dir::Cache::srcpkgcache=)
    apt-get update "${options[@]}"
    apt-get install --download-only --no-install-recommends "${options[@]}" "${@:3}" >/dev/null
    for package in "$apt"/debs/*.deb; do
        # These are the compiler for queries, and Debian's own tools around PostgreSQL.
        [[ ${package##*/} != @(*perl*|libllvm*|libz3*|postgresql-*common_*|dpkg_*|passwd_*|adduser_*) ]] || continue
        dpkg-deb --fsys-tarfile "$package" | tar -C "$2" --keep-directory-symlink -xf -
    done
}

# image VERSION SUITE VOLUME PGDATA
image() {
    local root=$new/$1
    unpack "$2" "$root" "postgresql-$1" "postgresql-$1-pgvector" "postgresql-$1-cron" pgbackrest bash dash coreutils sed grep \
        findutils gzip tar libc-bin locales
    mkdir -p "$root"/{proc,sys,dev,usr/lib/locale}
    chroot "$root" localedef -i en_US -f UTF-8 en_US.UTF-8
    chroot "$root" ldconfig
    rm -rf "$root"/usr/share/{doc,man,locale,info,i18n} "$root"/usr/lib/*/gconv "$root"/usr/lib/postgresql/*/lib/{bitcode,llvmjit*}
    printf 'root:x:0:0::/root:/bin/sh\npostgres:x:999:999::/var/lib/postgresql:/bin/bash\n' >"$root/etc/passwd"
    printf 'root:x:0:\npostgres:x:999:\n' >"$root/etc/group"
    install -d -m 1777 "$root/tmp"
    install -d -m 1777 -o 999 -g 999 "$root/var/lib/postgresql" "$root$3" "$root/run/postgresql"
    rm -rf "$root/var/run"
    ln -s /run "$root/var/run"
    umoci new --image "$new/layout:$1"
    umoci insert --image "$new/layout:$1" "$root" /
    umoci config --image "$new/layout:$1" --config.cmd=postgres --config.stopsignal=SIGINT --config.volume="$3" \
        --config.exposedports=5432/tcp --config.env=LANG=en_US.utf8 --config.env="PG_MAJOR=$1" --config.env="PGDATA=$4" \
        --config.env="PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/usr/lib/postgresql/$1/bin"
}

umoci init --layout "$new/layout"
image 17 trixie /var/lib/postgresql/data /var/lib/postgresql/data
image 18 forky /var/lib/postgresql /var/lib/postgresql/18/docker
umoci gc --layout "$new/layout"
chmod -R a+rX "$new/layout"
rm -rf $out
mv "$new/layout" $out
