#!/usr/bin/env bash
# Adds the image `debian` to the OCI layout that the argument names, for scripts/guest/user-namespaces.sh. It has nginx,
# PostgreSQL and MariaDB, a package source with cron on its own disk, and files of the user 1000650000, as on OpenShift.
set -euo pipefail

layout=$1
work=$(mktemp -d /var/tmp/holdfast-image.XXXXXX)
trap 'rm -rf --one-file-system "$work"' EXIT
root=$work/root
mmdebstrap --quiet --variant=apt --include=nginx-light,postgresql-15,mariadb-server,iputils-ping \
    --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
    --customize-hook='chroot "$1" apt-get install -y --download-only cron' \
    --customize-hook='mkdir "$1/srv/apt" && mv "$1"/var/cache/apt/archives/cron*.deb "$1/srv/apt"' bookworm "$root"
(cd "$root/srv/apt" && dpkg-scanpackages . >Packages 2>/dev/null)
echo 'deb [trusted=yes] file:/srv/apt ./' >"$root/etc/apt/sources.list"
# PostgreSQL's optional compiler is a third of the image, and each database makes its own data directory.
rm -rf "$root"/usr/lib/*/lib{LLVM,z3}* "$root"/usr/lib/postgresql/*/lib/{bitcode,llvmjit*} "$root"/var/lib/{mysql,postgresql}/*
ln -sf /dev/stdout "$root/var/log/nginx/access.log"
ln -sf /dev/stderr "$root/var/log/nginx/error.log"
install -d -o 1000650000 -g 1000650000 -m 700 "$root/srv/own" "$root/srv/own/deep" "$root/srv/kept"
install -o 1000650000 -g 1000650000 -m 600 /dev/null "$root/srv/own/deep/file"
umoci new --image "$layout:debian"
umoci insert --image "$layout:debian" "$root" /
