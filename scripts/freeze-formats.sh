#!/usr/bin/env bash
# Writes compat/MAJOR.MINOR: what this version stores and describes, which every later build has to read. Run it once for
# each minor release, as root on amd64, after `make test`. The keys in the result protect nothing but these samples.
#
#   events.txt        a sample of each stored event
#   shapes.txt        the variants and fields of the types in events, plans and backups
#   openapi.json.gz   the description of the API
#   machine.tar.xz    the data directory of a machine that has lost power, its backups, their key, and the owner's context
set -euo pipefail
cd "$(dirname "$0")/.."
program=$PWD/target/debug/holdfast
holdfast() { "$program" "$@"; }

# Runs in namespaces whose end kills all processes. The log has the path of the backups, so readers use the same.
run_machine() {
    mkdir /run/compat
    mount --bind "$1" /run/compat
    export HOME=$TMPDIR HOLDFAST_CONFIG=/run/compat/context.toml
    mkdir "$HOME/app" /run/compat/store
    cd "$HOME/app"
    holdfast up --data-dir /run/compat/data --name one --memory 1Gi --acme-directory off &>"$HOME/up.log" &
    timeout 60 sh -c 'until grep -q "holdfast is up" "$HOME/up.log"; do sleep 0.1; done'
    # The image has only a program that calls pause(2).
    echo 'void _start(void) { for (;;) __asm__ volatile("syscall" : : "a"(34)); }' | cc -x c -static -nostdlib -s -o pause -
    printf 'FROM scratch\nCOPY pause /\nCMD ["/pause"]\n' >Dockerfile
    cat >holdfast.toml <<'END'
app = "shop"
image.build = "."
deploy.stable = "100ms"
processes.worker.memory = "16Mi"
volumes = [{ name = "data", process = "worker", path = "/data", size = "16Mi" }]
routes = [{ host = "shop.localhost", redirect_to = "https://shop.example" }]
END
    holdfast apply --yes
    printf swordfish | holdfast secrets set WORD
    holdfast config namespaces create shop
    holdfast config set shop db/pool=20
    echo 'correct horse battery' | holdfast users create ann --role developer
    echo 'Buy milk' >note.txt
    holdfast stop
    holdfast volumes copy-in note.txt data:note.txt
    holdfast start
    (umask 077 && head -c 32 /dev/urandom | base64 >/run/compat/key)
    holdfast backups enable /run/compat/store --key-file /run/compat/key
    holdfast volumes backup data
    holdfast volumes verify data
    holdfast cluster snapshot
    holdfast cluster backup
}

if [ "${1:-}" = --inside ]; then
    run_machine "$2"
    exit
fi
version=$(holdfast --version | cut -d' ' -f2)
out=compat/${version%.*}
[ ! -e "$out" ] || { echo "freeze-formats: $out exists, and a release's formats never change" >&2 && exit 1; }
work=$(mktemp -d)
trap 'rm -rf --one-file-system "$work"' EXIT
scripts/isolate.sh scripts/freeze-formats.sh --inside "$work"
mkdir -p "$out"
tar -C "$work" --sparse --numeric-owner --xattrs --warning=no-file-ignored -cJf "$out/machine.tar.xz" data store key context.toml
cp crates/model/domain/tests/golden/events.txt "$out/"
cp crates/dev/tidy/golden/shapes.txt "$out/"
gzip -9n <docs/openapi.json >"$out/openapi.json.gz"
