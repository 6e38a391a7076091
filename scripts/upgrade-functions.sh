# What the parts of scripts/upgrade-test.sh share. A part runs in namespaces of its own, whose end kills its processes,
# and in an empty folder. OLD and NEW are the two programs. Its output goes to a log, and descriptor 3 is the terminal.
# shellcheck shell=bash
set -Eeuo pipefail
: "${OLD:?run this through scripts/upgrade-test.sh}" "${NEW:?}"
trap 'echo "${BASH_SOURCE[0]##*/}:$LINENO has failed: $BASH_COMMAND" >&2' ERR

say() { echo "  ${SECONDS}s: $*" >&3; }

fail() {
    echo "$*" >&2
    exit 1
}

# Repeats a command until it succeeds, for at most two minutes.
until_true() {
    local deadline=$((SECONDS + 120))
    until "$@" &>last-attempt; do
        [ "$SECONDS" -lt "$deadline" ] || fail "timed out: $*: $(cat last-attempt)"
        sleep 0.2
    done
}

has_ended() { ! kill -0 "$1"; }

stop() { # PID
    kill "$1"
    until_true has_ended "$1"
    wait "$1" || fail "process $1 did not stop cleanly"
}

has_lines() { [ "$(wc -l <"$1")" -ge "$2" ]; }

# Waits until a client has noted five more acknowledged writes in a file.
grows() { until_true has_lines "$1" $(($(wc -l <"$1") + 5)); }

# Explains a guarded action, and confirms it.
confirmed() { # COMMAND…
    local token
    token=$("$@" --reason test --explain --json | jq -er .token) || return
    "$@" --reason test --confirm "$token"
}

# The body is a subshell, so that until_true can repeat it.
refuses() ( # TEXT COMMAND…
    if "${@:2}" &>refusal; then fail "not refused: ${*:2}"; fi
    grep -q "$1" refusal || fail "refused without \"$1\": $(cat refusal)"
)

says() { # TEXT COMMAND…
    "${@:2}" &>answer && grep "$1" answer
}

version() { "$1" --version | awk 'NR == 1 { print $2 }'; }

# Only a new minor version has a new format, which the old program is refused for.
raises_format() { [ "$(version "$OLD" | cut -d. -f1,2)" != "$(version "$NEW" | cut -d. -f1,2)" ]; }
