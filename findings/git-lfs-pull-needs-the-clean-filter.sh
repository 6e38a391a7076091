#!/usr/bin/env bash
# Git LFS 3.7.1 (and 3.3.0): with `filter.lfs.process` as the only filter, `git checkout` writes the content of LFS files, but
# `git lfs pull` leaves their pointers and exits with 0.
#
# Git uses `process` in place of `clean` and `smudge` (gitattributes(5)), so the other two look needless in a minimal
# configuration. `git lfs pull` takes a missing `filter.lfs.clean` to mean that LFS is not installed, and only prints a note.
#
# Way round: set `filter.lfs.clean` too, as `crates/libs/git/src/remote.rs` does.
#
# Needs micromamba. Fails when the behaviour has changed.
set -euo pipefail
place=$(mktemp -d)
trap 'rm -rf "$place"' EXIT
cd "$place"
micromamba create -q -y -p "$place/installed" -c conda-forge git=2.56.0 git-lfs=3.7.1
export PATH=$place/installed/bin:$PATH GIT_CONFIG_NOSYSTEM=1 GIT_CONFIG_GLOBAL=$place/config
git config --global filter.lfs.process 'git-lfs filter-process'
git config --global filter.lfs.required true

git init -q -b main origin
echo 'large filter=lfs -text' >origin/.gitattributes
echo content >origin/large
git -C origin add .
git -C origin -c user.name=Team -c user.email=team@example.com commit -qm first

git clone -q origin checked-out
GIT_LFS_SKIP_SMUDGE=1 git clone -q origin pulled
{
    echo "checkout: $(head -c 7 checked-out/large)"
    git -C pulled lfs pull >&2
    echo "pull: $(head -c 7 pulled/large)"
    git -C pulled -c filter.lfs.clean='git-lfs clean -- %f' lfs pull >&2
    echo "pull with the clean filter: $(head -c 7 pulled/large)"
} | tee seen
diff - seen <<'SEEN' || { echo "Git LFS behaves otherwise now" >&2; exit 1; }
checkout: content
pull: version
pull with the clean filter: content
SEEN
