#!/usr/bin/env bash
# ntfy 2.21.0: a message of exactly 4096 bytes, which is the default `message-size-limit`, is not taken as a message.
#
# The server reads as many bytes as the limit allows, and counts a full buffer as a sign that there is more. It then treats
# the text as a file. A server without attachments, which is the default, answers 400 and speaks of an attachment that the
# client has never sent. So a sender that cuts its text to the limit loses just the long messages.
#
# Way round: cut the text below the limit, as `crates/server/server-services/src/webhooks/formats.rs` does.
#
# Needs micromamba and curl. Fails when the behaviour has changed.
set -euo pipefail
place=$(mktemp -d)
server=''
trap '[ -z "$server" ] || kill "$server"; rm -rf "$place"' EXIT
cd "$place"
micromamba create -q -y -p "$place/installed" -c conda-forge ntfy=2.21.0

installed/bin/ntfy serve --listen-http '' --listen-unix "$place/socket" 2>log &
server=$!
curl -fsS --retry 20 --retry-all-errors --retry-delay 1 --unix-socket socket http://ntfy/v1/health >/dev/null 2>&1

publish() { # BYTES
    head -c "$1" /dev/zero | tr '\0' a |
        curl -sS --unix-socket socket --data-binary @- http://ntfy/alerts |
        grep -o '"event":"message"\|"error":"[^"]*"'
}
{
    echo "4095: $(publish 4095)"
    echo "4096: $(publish 4096)"
} | tee seen
diff - seen <<'SEEN' || { echo "ntfy behaves otherwise now" >&2; exit 1; }
4095: "event":"message"
4096: "error":"invalid request: attachments not allowed"
SEEN
