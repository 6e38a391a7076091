#!/bin/bash
# Writes five rows a second to the database, and reports to the laptop. Times are milliseconds on the database's own clock.
#
#   row ID WRITER TIME      The database has acknowledged this row. The time is from before its commit.
#   after ID WRITER TIME    This time is from after that acknowledgement.
#   broken WRITER           The connection has ended.
exec >/dev/tcp/outside.test/9001
writer=$SRANDOM
now="floor(extract(epoch from clock_timestamp()) * 1000)"

statements() {
    while sleep 0.2; do
        cat <<END || return
insert into orders (sent) values ($now) returning id, sent \gset
\echo row :id $writer :sent
select 'after', :'id', $writer, $now + 1;
END
    done
}

while true; do
    statements | PGCONNECT_TIMEOUT=5 psql --quiet --no-align --tuples-only --field-separator ' ' --set ON_ERROR_STOP=1 "$DATABASE_URL"
    echo "broken $writer"
done
