#!/usr/bin/env bash
# PostgreSQL 18.6 reads pages from disk during recovery although it replaces each of them with an image from the WAL.
#
# recovery_prefetch skips a page whose record has a full image. With data checksums, which are the default since 18, setting a hint
# bit writes that image in a record of its own, and the change follows without one. The prefetcher looks ahead at that second
# record before the image is replayed, and asks the disk for the page. So replaying ordinary updates into a restored copy, which
# is in no cache, costs one random read for each page, and none of them is used.
#
# Way round: recovery_prefetch = off, wherever full_page_writes is on.
#
# Needs root and micromamba. Fails when the behaviour has changed.
set -euo pipefail
place=$(mktemp -d)
trap 'rm -rf --one-file-system "$place"' EXIT
micromamba create --quiet --yes --prefix "$place/pg" --channel conda-forge postgresql=18.6 >/dev/null
chown -R nobody "$place"

unshare --net --pid --fork setpriv --reuid=nobody --regid=nogroup --clear-groups sh -es "$place" <<'END' | tee "$place/seen"
cd "$1"
export LC_ALL=C PATH="$1/pg/bin:$PATH" PGHOST="$1" PGDATABASE=postgres
start() { pg_ctl --silent --pgdata="$1" --log=log --options="-k $PGHOST -c listen_addresses= -c autovacuum=off" start; }

# Changes one row on each of 1,000 pages, and recovers from a crash.
for checksums in no-data-checksums data-checksums; do
    initdb --no-sync --auth=trust "--$checksums" "$checksums" >/dev/null
    start "$checksums"
    psql -q -c 'create table pages (n int) with (fillfactor = 10)' -c 'insert into pages select generate_series(1, 22000)' \
        -c checkpoint -c 'update pages set n = 0 where n % 22 = 0'
    pg_ctl --silent --pgdata="$checksums" --mode=immediate stop
    start "$checksums"
    echo "$checksums: $(psql -At -c "select 'images ' || round(skip_fpw, -2) || ', pages read ' || round(prefetch, -2)
        from pg_stat_recovery_prefetch")"
    pg_ctl --silent --pgdata="$checksums" stop
done
END
diff - "$place/seen" <<'SEEN' || { echo "PostgreSQL behaves otherwise now" >&2; exit 1; }
no-data-checksums: images 1000, pages read 0
data-checksums: images 1000, pages read 1000
SEEN
