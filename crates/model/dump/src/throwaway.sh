#!/bin/sh
# The programs of an import in its throw-away instance: throwaway.sh DIRECTORY SUPERUSER COMMAND [ARGUMENT…]
# The file "dump" is first what the client sent, then its SQL, and last the archive for the serving database.
set -eu
cd "$1"
export PGHOST=/tmp PGUSER="$2" PGDATA="$1/throwaway" HOME=/tmp LC_ALL=C
# The dump may set any of these for its database.
export PGOPTIONS='-c role=none -c statement_timeout=0 -c transaction_timeout=0 -c lock_timeout=0 -c idle_session_timeout=0
    -c idle_in_transaction_session_timeout=0 -c default_transaction_read_only=off'
shift 2

# Nothing here has to survive a crash, and nothing may begin work by itself.
serve() {
    initdb --username="$PGUSER" --no-sync --encoding=UTF8 --locale-provider=builtin --locale=C.UTF-8 --auth=trust >/dev/null
    exec postgres --listen_addresses= --unix_socket_directories=/tmp --fsync=off --full_page_writes=off --wal_level=minimal \
        --max_wal_senders=0 --max_wal_size=64MB --min_wal_size=32MB --max_connections=10 --max_locks_per_transaction=2048 \
        --autovacuum=off --max_parallel_workers=0 --max_logical_replication_workers=0 --event_triggers=off \
        --cron.launch_active_jobs=off --restart_after_crash=off --lc_messages=C --log_min_messages=log --log_checkpoints=off "$@"
}

await_server() { until pg_isready --quiet --dbname=postgres; do sleep 0.05; done; }

receive() { cat >dump; }

unpack_gzip() {
    gzip -dc <dump >unpacked
    mv unpacked dump
}

# Only with --create does the SQL have the settings of the database.
unpack_custom() {
    pg_restore --create --file=unpacked "${1:-dump}"
    mv unpacked dump
}

# Only a whole archive goes to pg_restore. pg_dump writes restore.sql last.
unpack_tar() {
    tar -tf dump >members
    grep -qx restore.sql members || { echo "the tar archive lacks its last file, restore.sql" >&2 && exit 1; }
    unpack_custom
}

unpack_directory() {
    mkdir files
    tar -xf dump -C files
    rm dump
    contents=$(find files -name toc.dat)
    unpack_custom "$(dirname "${contents:?the tar archive has no toc.dat}")"
    rm -rf files
}

query() { PGDATABASE=$1 PGCLIENTENCODING=UTF8 psql -XAtqw -v ON_ERROR_STOP=1 -c 'set search_path = pg_catalog' -f -; }

# A tolerated error must not undo the transaction around it. The last statement fails in a transaction that is still open.
load() {
    { PGDATABASE=$1 psql -Xqw -v VERBOSITY=verbose -v ON_ERROR_ROLLBACK=on -f dump -c 'discard all' >/dev/null; } 2>&1
}

archive() {
    export PGDATABASE="$1"
    shift
    pg_dump --format=custom --compress=0 --encoding=UTF8 --no-sync --no-acl --no-tablespaces --file=dump "$@"
    pg_restore --list dump
}

"$@"
