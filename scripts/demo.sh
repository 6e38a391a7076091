#!/usr/bin/env bash
# Installs what the demo needs, builds it and runs it. The arguments are those of `demo-run`.
# On a machine that cannot run containers, it says so before the build, and runs the demo that needs none.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/machine.sh

# With the features of the whole workspace, so that the tests reuse this build.
build=(scripts/cargo.sh build --workspace --bin holdfast --bin demo-run --bin demo-app)

# The short demo needs fewer programs than the others.
programs=()
[ $# -eq 0 ] || programs=(mkfs.btrfs wg docker-registry skopeo busybox)

if ! can_run_containers "${programs[@]}"; then
    echo "This machine cannot run containers, because $obstacle."
    if [ $# -gt 0 ]; then
        echo "What you asked for needs containers. To see what works without them, run: make demo" >&2
        exit 1
    fi

    echo "So the demo will run no app. After the build it shows Holdfast's servers, which need no privileges."
    scripts/setup.sh build -- "${build[@]}"
    exec target/debug/demo-run --no-containers
fi

purpose=(demo)
for argument in "$@"; do
    case $argument in
    --up) purpose=(up) ;;
    --app=stack) purpose+=(full stack) ;;
    --hosts=3) purpose+=(full standby) ;;
    --runtime=microvm) purpose+=(full microvm) ;;
    *) purpose+=(full) ;;
    esac
done

scripts/setup.sh "${purpose[@]}" -- "${build[@]}"
if [[ " $* " = *" --runtime=microvm "* ]]; then
    scripts/microvm.sh
fi
exec scripts/as-root.sh target/debug/demo-run "$@"
