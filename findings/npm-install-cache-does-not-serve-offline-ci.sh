#!/usr/bin/env bash
# npm 11.19.1: if the lock file has no `resolved` URLs (omit-lockfile-registry-resolved), a cache that `npm install NAME`
# has just filled does not serve `npm ci --offline` of the same project. A cache that `npm ci` has filled does.
# Seen: "npm error code ENOTCACHED", for the package's metadata.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
npm install --silent --prefix "$dir/tool" npm@11.19.1
mkdir "$dir/project" && cd "$dir/project" && echo '{}' >package.json
pinned() { "$dir/tool/node_modules/.bin/npm" --cache "$dir/cache" --omit-lockfile-registry-resolved --no-audit "$@"; }
pinned install ms@2.1.3
output=$(pinned ci --offline 2>&1) && { echo "changed: the cache was enough"; exit 1; }
grep 'code ENOTCACHED' <<<"$output"
pinned ci
pinned ci --offline
