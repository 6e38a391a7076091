#!/usr/bin/env bash
# cargo-nextest 0.9.132: on a terminal with TERM=dumb, a run names no failed test and prints no summary.
#
# It ends with "error: test run failed" alone. The same run names the test when it writes to a pipe, or to another kind of
# terminal. The shells of editors and some CI runners are such terminals.
#
# Way round: NEXTEST_SHOW_PROGRESS=counter.
#
# Needs cargo, micromamba and `script` of util-linux. Fails when the behaviour has changed.
set -euo pipefail
place=$(mktemp -d)
trap 'rm -rf "$place"' EXIT
cd "$place"
micromamba create --quiet --yes --prefix "$place/tools" --channel conda-forge cargo-nextest=0.9.132 >/dev/null

cargo init --quiet --lib --vcs none look
cd look
echo '#[test] fn wrong_sum() { assert_eq!(1 + 1, 3); }' >src/lib.rs

for setting in TERM=xterm TERM=dumb 'TERM=dumb NEXTEST_SHOW_PROGRESS=counter'; do
    script --quiet --command "env -u CI $setting $place/tools/bin/cargo-nextest nextest run" /dev/null >output </dev/null
    grep -q 'test run failed' output
    if grep -qE 'wrong_sum|Summary' output; then echo "$setting: shown"; else echo "$setting: hidden"; fi
done | tee seen

diff - seen <<'SEEN' || { echo "cargo-nextest behaves otherwise now" >&2; exit 1; }
TERM=xterm: shown
TERM=dumb: hidden
TERM=dumb NEXTEST_SHOW_PROGRESS=counter: shown
SEEN
