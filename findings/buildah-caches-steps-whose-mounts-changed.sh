#!/usr/bin/env bash
# Buildah 1.43.0: `build --layers` takes a `RUN` from its cache although the files that the step mounts have changed.
#
# There are two cases, and neither has a warning. `bind` is the default type of a mount, but the mounted files count for
# the cache only if `type=bind` is written. And a step that mounts a stage is taken from the cache whenever that stage
# is, so after a revert the image has what the step made of the reverted change.
#
# Way round: write the type. Build a mounted stage first, and mount it by the id of its image.
#
# Needs root, a static busybox, and the result of scripts/builder.sh. Fails when the behaviour has changed.
set -euo pipefail
builder=$(realpath "${BUILDER:-$(dirname "$0")/../target/builder}")
place=$(mktemp -d)
trap 'rm -rf "$place"' EXIT
cd "$place"
printf "[engine]\nhelper_binaries_dir = ['%s']\n[containers]\ndefault_ulimits = []\n" "$builder/usr/lib/podman" > containers.conf
buildah() {
    # Buildah starts itself again without LD_LIBRARY_PATH, so its libseccomp is mounted over this machine's.
    # shellcheck disable=SC2016
    CONTAINERS_CONF=$place/containers.conf unshare --mount sh -c \
        'mount --bind "$0/usr/lib/libseccomp.so.2" /usr/lib/*/libseccomp.so.2 && exec "$0/usr/bin/buildah" "$@"' \
        "$builder" --storage-driver vfs --root "$place/root" --runroot "$place/run" "$@"
}

mkdir context
cp /bin/busybox context/
built_from() { # built_from MOUNT VALUE... prints what each image has got from the mount
    printf 'FROM scratch AS stage\nCOPY value /\nFROM scratch\nCOPY busybox /bin/sh\nRUN --mount=%s cat /m/value >/seen\n' \
        "$1" > Dockerfile
    echo 'LABEL last=step' >> Dockerfile
    for value in "${@:2}"; do
        printf %s "$value" > context/value
        image=$(buildah build -q --layers --isolation=chroot --ulimit=nofile=1024:1024 --ulimit=nproc=1024:1024 -f Dockerfile context)
        cat "$(buildah mount "$(buildah from "$image")")/seen"
    done
}

seen="typed: $(built_from type=bind,target=/m a b), untyped: $(built_from target=/m a b)"
seen+=", stage: $(built_from type=bind,from=stage,target=/m a b a)"
echo "$seen"
[[ $seen == 'typed: ab, untyped: aa, stage: abb' ]] || { echo "Buildah behaves otherwise now" >&2; exit 1; }
