#!/usr/bin/env bash
# Runs a command as root, with the caller's environment: as-root.sh COMMAND…
set -euo pipefail
[ "$EUID" -ne 0 ] || exec "$@"

# The variables are named one by one, because sudo-rs has no -E. The path needs `env`, because sudo always replaces it.
variables=$(compgen -e | paste -sd,)
exec sudo --preserve-env="$variables" env "PATH=$PATH:/usr/sbin:/sbin" "$@"
