#!/bin/sh
# shellcheck disable=SC3028 # BusyBox runs this, and has RANDOM.
# The program of every image in the pictures. It acts as a web app, a worker, a database or a task.
[ -z "$HEAP_MB" ] || dd if=/dev/zero of=/dev/shm/heap bs=1M count=$((HEAP_MB + RANDOM % 8)) 2>/dev/null
case $1 in
serve)
    echo "INFO  starting $HOLDFAST_APP $VERSION"
    if [ "$VERSION" = 2.8.0 ]; then
        cat >&2 <<END
Traceback (most recent call last):
  File "/srv/api/main.py", line 12, in <module>
    from api import settings
  File "/srv/api/settings.py", line 41, in <module>
    PAYMENTS_URL = os.environ["PAYMENTS_URL"]
KeyError: 'PAYMENTS_URL'
END
        exit 1
    fi
    echo "INFO  listening on port 8000"
    HEAP_MB='' exec nc -ll -p 8000 -e "$0" request 3>&1
    ;;
request)
    read -r method path _ || exit
    while read -r header && [ ${#header} -gt 1 ]; do :; done
    status=200 ms=$((4 + RANDOM % 40))
    [ "$path" != /checkout ] || ms=$((ms * 4))
    usleep ${ms}000
    if [ "$path" = /checkout ] && [ $((RANDOM % 5)) = 0 ]; then
        status=502
        echo "ERROR $method $path $status ${ms}ms: the payment provider closed the connection" >&2
    else
        echo "INFO  $method $path $status ${ms}ms" >&3
    fi
    printf 'HTTP/1.1 %s \r\ncontent-length: 0\r\nconnection: close\r\n\r\n' $status
    ;;
work)
    trap 'exit 0' TERM
    for order in $(seq 48211 58211); do
        echo "INFO  sent the confirmation of order $order in $((80 + RANDOM % 200))ms"
        sleep $((1 + RANDOM % 3))
    done
    ;;
postgres)
    dd if=/dev/urandom of=/var/lib/postgresql/data/base bs=1M count=48 2>/dev/null
    nc -ll -p 5432 -e true &
    echo "LOG:  database system is ready to accept connections"
    while sleep 5; do echo "LOG:  checkpoint complete: wrote $((RANDOM % 300)) buffers"; done
    ;;
migrate)
    echo "Applying the migrations of $VERSION"
    sleep 1
    echo "2 migrations applied"
    ;;
report) echo "Sent the sales report: 312 orders, 18,440 EUR" ;;
esac
