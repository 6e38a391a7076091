#!/usr/bin/env bash
# Builds target/builder, which the package holdfast-builder puts at /usr/lib/holdfast/builder. It is the root file system
# in which hosts build images. The agent adds its own program.
#
# Git and the libraries are Debian's packages, which are unpacked and never installed. Buildah is conda-forge's, because
# no release of Debian has 1.43 yet. Does nothing if the result is up to date. Needs micromamba.
set -euo pipefail
cd "$(dirname "$0")/.."
umask 022
out=target/builder
buildah=1.43.0
packages=(git git-lfs openssh-client dash coreutils sed grep libgpgme11 libgcc-s1 netavark)

[ ! $out/packages -nt scripts/builder.sh ] || exit 0
if ! command -v micromamba >/dev/null; then
    echo "builder: micromamba is missing, which fetches Buildah $buildah; see https://mamba.readthedocs.io" >&2
    exit 1
fi

mkdir -p target
new=$(mktemp -d "$PWD/target/builder.XXXX")
trap 'rm -rf "$new"' EXIT
root=$new/root
mkdir -p "$new/debs/partial" "$root"/{cache,etc/containers,etc/ssl/certs,root,run,tmp,var/tmp}

# With an empty list of installed packages, apt fetches all that they depend on.
apt-get install -qq --download-only --no-install-recommends -o Debug::NoLocking=1 -o APT::Sandbox::User=root \
    -o Dir::State::status=/dev/null -o Dir::Cache::archives="$new/debs" -o Dir::Cache::pkgcache= \
    -o Dir::Cache::srcpkgcache= "${packages[@]}" >/dev/null
for package in "$new"/debs/*.deb; do
    # These only install other packages, or serve commands of Git that a fetch does not run.
    [[ ${package##*/} != @(*perl*|git-man_*|dpkg_*|passwd_*|adduser_*|gnupg*|gpg*|dirmngr_*|pinentry*) ]] || continue
    dpkg-deb --extract "$package" "$root"
    dpkg-deb --show --showformat '${Package} ${Version}\n' "$package"
done >"$new/packages"
micromamba create --quiet --yes --no-deps --prefix "$new/conda" --channel conda-forge "buildah=$buildah" libseccomp=2.6 \
    >/dev/null
install "$new/conda/bin/buildah" "$root/usr/bin/"
install -m 644 "$new/conda/lib/libseccomp.so.2" "$root/usr/lib/"
printf '%s (conda-forge)\n' "buildah $buildah" "libseccomp 2.6" >>"$new/packages"

rm -rf "$root"/usr/share/{man,locale,info} "$root"/usr/lib/*/gconv
find "$root/usr/share/doc" -type f ! -name copyright -delete
# The package puts these files on a host, where none of them may raise anyone's privileges.
chmod -R a-s,go-w "$root"
printf 'root:x:0:0::/root:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n' >"$root/etc/passwd"
printf 'root:x:0:\nnogroup:x:65534:\n' >"$root/etc/group"
cp "$new/packages" "$root/"
rm -rf $out
mv "$root" $out
