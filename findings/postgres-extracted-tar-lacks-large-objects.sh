#!/usr/bin/env bash
# pg_dump 18.6: an extracted tar archive is no valid directory archive if the database has a large object.
#
# The manual of pg_dump says that extracting the tar format gives a valid directory archive. But the table of contents of a tar
# archive does not name the file that lists the large objects. pg_restore reads the tar archive itself, and fails on its files
# with "could not open large object TOC file". Without a large object both work.
#
# Way round: give the tar archive to pg_restore as it is.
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
initdb --no-sync --auth=trust data >/dev/null
pg_ctl --silent --pgdata=data --log=log --options="-k $1 -c listen_addresses=" start

try() {
    pg_dump --format=tar --file="$1.tar"
    mkdir "$1"
    tar -xf "$1.tar" -C "$1"
    for archive in "$1.tar" "$1"; do
        if pg_restore --file=/dev/null "$archive" 2>error; then
            echo "$archive: is read"
        else
            echo "$archive: $(grep -o 'could not open large object TOC file' error)"
        fi
    done
}
psql -qc 'create table notes as select 1 as id'
try table
psql -qc "select lo_from_bytea(0, 'text')" >/dev/null
try object
pg_ctl --silent --pgdata=data stop
END
diff - "$place/seen" <<'SEEN' || { echo "PostgreSQL behaves otherwise now" >&2; exit 1; }
table.tar: is read
table: is read
object.tar: is read
object: could not open large object TOC file
SEEN
