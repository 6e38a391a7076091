#!/usr/bin/env bash
# Runs ShellCheck on each file that ends in .sh or has a shell in its first line. Its settings are in .shellcheckrc.
set -euo pipefail
cd "$(dirname "$0")/.."

files=()
while IFS= read -r -d '' file; do
    first_line=''
    read -r -n 40 first_line <"$file" || :
    if [[ $file = *.sh || $first_line =~ ^#!.*[/\ ](ba|da)?sh($|\ ) ]]; then
        files+=("$file")
    fi
done < <(find . \( -name target -o -name .git -o -name node_modules -o -name corpus \) -prune -o -type f ! -name '*.rs' -print0)

exec shellcheck "$@" "${files[@]}"
