#!/usr/bin/env bash
# Takes real machines through the life of an installation, as their user would. `make machine-test` runs this.
#
#   scripts/isolate.sh scripts/machines/test.sh IMAGE [STEP…]
#
# IMAGE is a directory of target/machines, which image.sh builds. The steps are in steps.sh, and later ones need
# `first_machine`. PROGRAM=path tests another program than the release build. MACHINES=containers is for quick trials.
# The step `release_upgrade` is a story of its own, and runs without other steps. It is in release_upgrade.sh.
set -Eeuo pipefail
shopt -s inherit_errexit
cd "$(dirname "$0")/../.."
image=$PWD/target/machines/$1
shift
# shellcheck source=scripts/machines/lab.sh
. scripts/machines/lab.sh
# shellcheck source=scripts/machines/steps.sh
. scripts/machines/steps.sh
# shellcheck source=scripts/machines/benchmarks.sh
. scripts/machines/benchmarks.sh
# shellcheck source=scripts/machines/release_upgrade.sh
. scripts/machines/release_upgrade.sh

show_journals() {
    for name in "${!machine_pid[@]}"; do
        echo "== the journal of $name"
        on "$name" "journalctl --no-pager --lines 40 --unit 'holdfast*'" || tail -n 20 "$lab/$name.log"
    done
}

[ $# -gt 0 ] || set -- bad_input first_machine tutorial volume_growth second_machine beside_docker beside_ufw \
    beside_firewalld beside_resolved system_packages reboot_machine refused_upgrades broken_upgrade hanging_upgrade \
    interrupted_upgrade upgrade go_back finalise removal behind_nginx database replace_key
trap 'echo "FAILED: $BASH_COMMAND (${BASH_SOURCE[0]}:$LINENO)" >&2' ERR
trap '[ $? = 0 ] || show_journals' EXIT
start_lab
cd "$HOME"
power_on one
for step; do
    echo "== $step, after $SECONDS s"
    "$step"
done
echo "All steps hold, after $SECONDS s."
