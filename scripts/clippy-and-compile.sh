#!/usr/bin/env bash
# A RUSTC_WRAPPER that builds test executables without optimisation; the libraries and programs that they test keep
# theirs. That saves most of their build time. A Cargo profile cannot say it without building the libraries twice.
for argument; do
    [ "$argument" != --test ] || exec "$@" -C opt-level=0
done
exec "$@"
