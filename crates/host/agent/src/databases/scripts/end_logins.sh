#!/bin/sh
# Sends SIGTERM to each child of the server whose process id is not a line of the input. It runs in the data directory.
known=" $(tr '\n' ' ') "
read -r server <postmaster.pid || exit

for stat in /proc/[0-9]*/stat; do
    read -r pid _ _ parent _ <"$stat" || continue
    case $known in
    *" $pid "*) ;;
    *) [ "$parent" != "$server" ] || kill "$pid" ;;
    esac
done 2>/dev/null
exit 0
