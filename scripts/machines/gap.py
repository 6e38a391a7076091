"""gap.py HOST PORT connects again and again until its input ends.

It prints the longest time, in milliseconds, between two connections with a failed attempt between them.
"""
import os
import select
import socket
import sys
import time

INTERVAL_SECONDS = 0.005
CONNECT_SECONDS = 1

last_success, has_failed, longest, is_open = time.monotonic(), False, 0, True
while is_open:
    if select.select([sys.stdin], [], [], INTERVAL_SECONDS)[0]:
        is_open = bool(os.read(sys.stdin.fileno(), 65536))
    try:
        socket.create_connection((sys.argv[1], int(sys.argv[2])), CONNECT_SECONDS).close()
    except OSError:
        has_failed = True
        continue
    now = time.monotonic()
    if has_failed:
        longest = max(longest, now - last_success)
    last_success, has_failed = now, False
if has_failed:
    sys.exit("The host still takes no connection.")
print(round(longest * 1000))
