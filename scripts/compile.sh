#!/usr/bin/env bash
# A RUSTC_WORKSPACE_WRAPPER that compiles a crate incrementally only from its second build on. Filling the cache adds an eighth
# to the time, and most crates of a fresh clone are never changed.
command=()
while [ $# -gt 0 ]; do
    case "$1 ${2:-}" in
    "-C incremental="*)
        incremental=("$1" "$2")
        shift 2
        continue
        ;;
    "-C extra-filename="*) suffix=${2#*=} ;;
    "--crate-name "*) name=$2 ;;
    "--out-dir "*) directory=$2 ;;
    esac
    command+=("$1")
    shift
done
[ -e "$directory/$name$suffix.d" ] || incremental=()
exec "${command[@]}" "${incremental[@]}"
