#!/bin/sh
# Runs PostgreSQL for Holdfast, in the official image or one like it. An agent puts this script into each database instance.
#
#   start                      the instance's program
#   set-password ROLE          sets the password on standard input; an empty line locks the role
#   import                     replaces the app's database by the dump on standard input
#
# The others work on a copy of the volume, in an instance without a network:
#
#   restore LSN, prove LSN     replay the WAL on standard input, which must reach LSN
#   scrub                      removes credentials and subscriptions, for a preview
#   pack STAGE, upgrade STAGE  the old and the new image's part of a major upgrade; STAGE is rehearsal or final
set -eu
umask 077
top=/var/lib/postgresql
segment_bytes=16777216
# The app owns its database, so it can set anything there for all sessions.
export PGOPTIONS='-c search_path=pg_catalog -c role=none -c statement_timeout=0 -c transaction_timeout=0 -c lock_timeout=0
    -c idle_session_timeout=0 -c default_transaction_read_only=off -c client_min_messages=error -c log_statement=none
    -c log_min_duration_statement=-1 -c local_preload_libraries= -c client_encoding=UTF8'
export PGDATABASE=postgres PGUSER=postgres
cd /tmp

fail() {
    echo "$*" >&2
    exit 1
}

sql() { psql -XAtqw -v ON_ERROR_STOP=1 "$@"; }

has_database() { [ -n "$(sql -c "select 1 from pg_database where datname = '$1' and datconnlimit <> -2")" ]; }

# Runs statements in every database. Names pass through the variable, where libpq takes them literally.
in_each_database() {
    oids=$(sql -c 'select oid from pg_database where datallowconn and datconnlimit <> -2')
    for oid in $oids; do
        name=$(sql -c "select datname || '.' from pg_database where oid = $oid")
        printf '%s\n' "$1" | PGDATABASE=${name%.} psql -XAtqw -v ON_ERROR_STOP=1
    done
}

check_image() {
    found=$(postgres --version 2>/dev/null | sed 's/[^0-9]*\([0-9]*\).*/\1/')
    [ -n "$found" ] || fail "This image has no postgres in its PATH. Use the official image, or one that is built on it."
    [ "$found" = "$HOLDFAST_PG_VERSION" ] ||
        fail "This image has PostgreSQL $found, but the database has version = $HOLDFAST_PG_VERSION. Name an image of that version."
}

check_data() {
    [ -s "$PGDATA/PG_VERSION" ] || fail "The volume has no database in $PGDATA."
    [ "$(cat "$PGDATA/PG_VERSION")" = "$HOLDFAST_PG_VERSION" ] ||
        fail "The volume has the data of PostgreSQL $(cat "$PGDATA/PG_VERSION"), which version $HOLDFAST_PG_VERSION cannot open."
    # No other instance has this volume, and the process id in this file may be that of any process here.
    rm -f "$PGDATA/postmaster.pid" /tmp/.s.PGSQL.*
}

# mebibytes FIELD PATH: the size (b) or the free space (a) of a file system.
mebibytes() { echo $(($(stat -f -c "%$1 * %S" "$2") / 1048576)); }

# The shares of memory are those that PostgreSQL's manual suggests under "Resource Consumption". WAL that waits for the
# store gets half of the WAL's room. Checkpoints get a quarter, and the rest is for what is written while one runs.
configure() {
    wal_mb=$(mebibytes b $top/wal)
    [ "$(stat -c %d $top/wal)" != "$(stat -c %d $top)" ] || wal_mb=$((wal_mb / 4))
    preload=$(echo "$HOLDFAST_PG_EXTENSIONS" | tr ' ' '\n' | grep -xE 'pg_stat_statements|pgaudit|timescaledb' | paste -sd, -)
    cat - /etc/holdfast/postgresql.conf >/tmp/holdfast.conf <<END
shared_buffers = $((HOLDFAST_MEMORY_MB / 4))MB
effective_cache_size = $((HOLDFAST_MEMORY_MB * 3 / 4))MB
maintenance_work_mem = $((HOLDFAST_MEMORY_MB > 16384 ? 1024 : HOLDFAST_MEMORY_MB / 16))MB
work_mem = $((HOLDFAST_MEMORY_MB * 4))kB
max_wal_size = $((wal_mb / 4))MB
min_wal_size = 32MB
backend_flush_after = 2MB
random_page_cost = 1.1
tcp_keepalives_idle = 60
log_checkpoints = off
${preload:+shared_preload_libraries = '$preload'}
END
    fixed="-c port=5432 -c fsync=on -c full_page_writes=on -c archive_mode=off -c max_slot_wal_keep_size=$((wal_mb / 2))MB"
}

# Starts a server that no client can reach and that begins no work by itself. The arguments are further options.
start_privately() {
    export PGHOST=/tmp/private
    rm -rf $PGHOST && mkdir $PGHOST
    # shellcheck disable=SC2086
    postgres $fixed -c listen_addresses= -c unix_socket_directories=$PGHOST -c max_logical_replication_workers=0 \
        -c autovacuum=off -c cron.launch_active_jobs=off -c log_min_messages=fatal -c log_line_prefix= "$@" &
    server=$!
    trap 'kill -QUIT $server 2>/dev/null' EXIT
    until grep -qs '^ready' "$PGDATA/postmaster.pid"; do
        kill -0 $server 2>/dev/null || fail "PostgreSQL did not start."
        sleep 0.02
    done
}

stop_privately() {
    trap - EXIT
    kill -INT "$server"
    wait "$server"
    sync -f $top
}

# Starts the server of a copy. A crash discards the copy, so it is synced only at the end.
open_copy() {
    check_image
    check_data
    configure
    start_privately -c fsync=off -c wal_recycle=off -c checkpoint_completion_target=0 "$@"
}

# A slot would hold WAL for a client of the original.
drop_slots() { rm -rf "$PGDATA"/pg_replslot/*; }

# The builtin locale sorts alike in every image. pg_upgrade needs checksums in both versions or in neither.
new_cluster() {
    initdb --pgdata=$top/new --no-sync --data-checksums --encoding=UTF8 --locale-provider=builtin --locale=C.UTF-8 \
        --auth=trust "$@" >/dev/null
    echo "include_if_exists = '/tmp/holdfast.conf'" >>$top/new/postgresql.conf
}

create() {
    [ -d $top/new ] || [ -z "$(find $top -type f | sed 1q)" ] ||
        fail "The volume has files, but no database in $PGDATA, so no empty one is made. Restore it with: holdfast db restore"
    mkdir -p $top/new $top/wal
    rm -rf $top/new/* $top/wal/*
    : >/tmp/holdfast.conf
    new_cluster --waldir=$top/wal
    cat >$top/new/pg_hba.conf <<END
local all all                                    trust
host  all holdfast                127.0.0.1/32   password
host  all holdfast,app,app_import all            reject
host  all all                     all            scram-sha-256
END
    postgres --single -D $top/new -F -c exit_on_error=on -c log_checkpoints=off postgres >/dev/null <<END
create role holdfast login superuser
create role app login createdb
create role app_import login
create database app owner app
revoke connect on database postgres from public
END
    sync -f $top/wal && sync -f $top
    mv $top/new "$PGDATA"
}

# Both login roles act as the role app, so it owns all that either of them creates.
set_password() {
    ROLE=$1 PASSWORD=$2 psql -XAtqw -v ON_ERROR_STOP=1 <<'END'
\getenv role ROLE
\getenv password PASSWORD
begin;
select format('create role %I login in role app; alter role %1$I set role = app', :'role')
where not exists (select from pg_roles where rolname = :'role') \gexec
select format('alter role %I %s password %L valid until ''infinity''', :'role',
    case :'password' when '' then 'nologin' else 'login' end, nullif(:'password', '')) \gexec
commit;
END
}

create_extensions() {
    for extension in $HOLDFAST_PG_EXTENSIONS; do
        sql -d "$1" -c 'set search_path = public' -c "create extension if not exists \"$extension\" cascade" ||
            fail "The extension $extension cannot be created. If this image lacks it, name one that has it with image = \"…\"."
    done
}

# Rebuilds the indexes whose collation sorts by another version of glibc or ICU now; with "true", those of all such
# collations. It is one transaction, so after a failure the earlier image still finds its own order.
reindex() {
    in_each_database "begin;
with changed as (
    select oid from pg_collation
    where collversion is distinct from pg_collation_actual_version(oid) and collprovider in ('c', 'i')
        or $1 and collversion is not null and collprovider <> 'b'
    union select 'default'::regcollation::oid from pg_database
    where datname = current_database() and datlocprovider <> 'b'
        and (datcollversion is distinct from pg_database_collation_actual_version(oid) or $1 and datcollversion is not null)
)
select format('reindex index %s', indexrelid::regclass),
    format('select %L', format('Rebuilt the index %s for the collations of this image.', indexrelid::regclass))
from pg_index join pg_class on pg_class.oid = indexrelid
where relkind = 'i' and relpersistence <> 't' and indisvalid and (indcollation::oid[] && array(table changed) or indexrelid in (
    select objid from pg_depend where refclassid = 'pg_collation'::regclass and refobjid in (table changed)
)) \\gexec
update pg_collation set collversion = pg_collation_actual_version(oid)
where collprovider in ('c', 'i') and collversion is distinct from pg_collation_actual_version(oid);
update pg_database set datcollversion = pg_database_collation_actual_version(oid)
where datname = current_database() and datcollversion is distinct from pg_database_collation_actual_version(oid);
commit;"
}

start() {
    check_image
    [ -e "$PGDATA" ] || create
    check_data
    configure
    postgres -C port -c log_line_prefix= >/dev/null || fail "Correct that in the settings of the database."
    # After its WAL has filled the disk, PostgreSQL needs room for more before it can remove any.
    if [ "$(mebibytes a $top/wal)" -lt 64 ]; then
        rm -f $top/wal/spare
    elif [ ! -s $top/wal/spare ]; then
        head -c $((2 * segment_bytes)) /dev/zero >$top/wal/spare
    fi
    # Only once for each instance: a later start must not bring back a password that was rotated meanwhile.
    if [ "$(readlink $top/prepared)" != "$HOLDFAST_INSTANCE" ]; then
        start_privately
        set_password "$APP_USER" "$APP_PASSWORD"
        reindex false
        ! has_database app || create_extensions app
        # For the databases that the app creates, as test runners do.
        create_extensions template1
        ln -sfn "$HOLDFAST_INSTANCE" $top/prepared
        stop_privately
    fi
    # Foreign servers and subscriptions would connect with these.
    unset PGOPTIONS PGHOST PGUSER PGDATABASE APP_PASSWORD
    # shellcheck disable=SC2086
    exec postgres $fixed -c listen_addresses='*' -c unix_socket_directories=/tmp \
        ${HOLDFAST_PG_ISOLATED:+-c max_logical_replication_workers=0}
}

# The restore_command. Descriptor 3 has the segments in order, each after a line with its name and its length. The last
# one may be short. It is laid over the backup's own file, which can reach further.
fetch_wal() {
    case $1 in *.history) exit 1 ;; esac
    while :; do
        [ -s /tmp/next-segment ] || { read -r line <&3 && echo "$line" >/tmp/next-segment; } || exit 1
        read -r name length </tmp/next-segment
        # shellcheck disable=SC3012 # Dash and BusyBox compare texts too.
        [ ! "$name" \> "$1" ] || exit 1
        : >/tmp/next-segment
        [ "$name" != "$1" ] || break
        dd of=/dev/null bs=1M count="$length" iflag=fullblock,count_bytes status=none <&3
    done
    cd "$PGDATA"
    if [ "$length" -lt $segment_bytes ]; then
        cp "pg_wal/$1" "$2" 2>/dev/null || head -c $segment_bytes /dev/zero >"$2"
    fi
    dd of="$2" bs=1M count="$length" iflag=fullblock,count_bytes conv=notrunc status=none <&3
}

# The agent ends the WAL after the last commit that is wanted. PostgreSQL takes any end for a good one, so it is checked.
replay() {
    check_data
    drop_slots
    : >"$PGDATA/recovery.signal"
    open_copy -c hot_standby=off -c recovery_target_timeline=current -c restore_command="/bin/sh $0 fetch-wal %f %p" 3<&0
    [ "$(sql -c "select pg_last_wal_replay_lsn() >= '$1'")" = t ] ||
        fail "The replay of the WAL ended at $(sql -c 'select pg_last_wal_replay_lsn()'), and not at $1."
}

restore() {
    replay "$1"
    has_database app || fail "The database was already dropped at that time. Choose an earlier time."
    sql -c "update pg_authid set rolpassword = null where rolname in ('app_a', 'app_b', 'holdfast')"
    stop_privately
}

check_indexes() { pg_amcheck --all --install-missing --heapallindexed || fail "pg_amcheck has found damage."; }

# Earlier versions of the changed rows would stay in the files of the catalogs, in their statistics and in the WAL.
scrub() {
    drop_slots
    : >"$PGDATA/postgresql.auto.conf"
    open_copy
    sql -c "update pg_database set datallowconn = true where datname <> 'template0'"
    # VACUUM keeps every row that a prepared transaction could see.
    in_each_database "select format('rollback prepared %L', gid) from pg_prepared_xacts where database = current_database() \\gexec"
    in_each_database "select format('alter subscription %I disable', subname),
    format('alter subscription %I set (slot_name = none)', subname), format('drop subscription %I', subname)
from pg_subscription join pg_database on pg_database.oid = subdbid where datname = current_database() \\gexec
update pg_user_mapping set umoptions = null;
update pg_foreign_server set srvoptions = null;
update pg_foreign_data_wrapper set fdwoptions = null;
delete from pg_statistic where starelid::regclass in
    ('pg_user_mapping', 'pg_foreign_server', 'pg_foreign_data_wrapper', 'pg_subscription', 'pg_authid');
vacuum full pg_user_mapping, pg_foreign_server, pg_foreign_data_wrapper, pg_statistic;"
    sql -c 'update pg_authid set rolpassword = null' -c 'vacuum full pg_authid, pg_subscription'
    stop_privately
    rm -rf "$PGDATA"/log "$PGDATA"/pg_stat/*.stat "$PGDATA"/pg_stat_tmp/*
    pg_resetwal "$PGDATA" >/dev/null
    sync -f $top
}

# Leaves the programs of this image in the volume, with their own libraries and loader: the new image has others.
pack() {
    [ "$1" = final ] || drop_slots
    open_copy
    bin=$(sql -c "select setting from pg_config where name = 'BINDIR'")
    modules=$(sql -c "select setting from pg_config where name = 'PKGLIBDIR'")
    shared=$(sql -c "select setting from pg_config where name = 'SHAREDIR'")
    stop_privately
    old=$top/old-programs
    mkdir -p "$old$bin" "$old$modules" "$old$shared" $old/libraries
    cp -RL "$shared/extension" "$shared/timezonesets" "$shared/tsearch_data" "$old$shared"
    cp -L "$modules"/*.so "$old$modules"
    rm -f "$old$modules"/llvmjit*
    for file in "$bin/postgres" "$bin/pg_ctl" "$old$modules"/*.so; do
        ldd "$file" 2>/dev/null || :
    done | grep -o '/[^ ]* (' | tr -d ' (' | sort -u | while read -r library; do cp -fL "$library" $old/libraries; done
    for program in postgres pg_ctl pg_controldata pg_resetwal; do
        cp "$bin/$program" "$old$bin/$program.real"
        printf '#!/bin/sh\nexec %s --library-path %s %s "$@"\n' "$(echo $old/libraries/ld-*)" $old/libraries \
            "$old$bin/$program.real" >"$old$bin/$program"
        chmod +x "$old$bin/$program"
    done
    echo "$old$bin" >$old/bindir
    sync -f $top
}

# PostgreSQL 17.12 gives each column an option that 18.6, which is older, refuses (findings/postgres-upgrade-to-older-minor.sh).
remove_unknown_options() (
    ! grep -q pg_attver "$(command -v postgres)" || exit 0
    PATH=$(cat $top/old-programs/bindir):$PATH
    start_privately -c fsync=off
    in_each_database "update pg_attribute
set attoptions = (select array_agg(option) from unnest(attoptions) option where not option ^@ 'pg_attver=')
where attoptions is not null and attrelid >= 16384"
    stop_privately
)

upgrade() {
    check_image
    configure
    remove_unknown_options
    new_cluster
    cp "$PGDATA/pg_hba.conf" "$PGDATA/postgresql.auto.conf" $top/new
    if ! pg_upgrade --old-bindir="$(cat $top/old-programs/bindir)" --old-datadir="$PGDATA" --new-datadir=$top/new --link \
        --no-sync >/tmp/upgrade.log 2>&1; then
        grep -hsE '(FATAL|ERROR): ' $top/new/pg_upgrade_output.d/*/log/* | sed 's/.*\(FATAL\|ERROR\): *//' | tail -n 1 | grep . ||
            tail -n 8 /tmp/upgrade.log | tr -s ' \n' ' '
        cat $top/new/pg_upgrade_output.d/*/*.txt 2>/dev/null | sed 4q
        exit 1
    fi
    rm -rf "$PGDATA" $top/old-programs $top/wal
    mv $top/new/pg_wal $top/wal
    ln -s $top/wal $top/new/pg_wal
    mv $top/new "$PGDATA"
    open_copy
    [ ! -e update_extensions.sql ] || sql -f update_extensions.sql
    # pg_upgrade records the new image's versions of collations, whatever the indexes were built with.
    reindex true
    # This reads every table. The check of all indexes takes longer, and so it does not run while clients wait.
    vacuumdb --all --analyze-only --quiet
    [ "$1" = final ] || check_indexes
    stop_privately
}

unpack() { pg_restore --format="$1" --no-owner --no-acl --no-subscriptions --no-tablespaces --file=-; }

# Writes the dump on standard input as SQL, whatever its format.
as_sql() {
    head=$(mktemp -p "$work")
    dd of="$head" bs=1 count=5 status=none
    case $(od -An -tx1 "$head" | tr -d ' ') in
    '') fail "The dump is empty." ;;
    5047444d50) cat "$head" - | unpack custom ;;
    746f632e64) cat "$head" - | unpack tar ;;
    1f8b*) cat "$head" - | { gzip -d || : >"$work/failed"; } | as_sql ;;
    *) cat "$head" - ;;
    esac
}

# Removes what names the roles and the database of another server, and moves each extension to its schema in the dump.
# The hold space has the heading of the present entry.
only_content() {
    # With the commands of psql, a dump could run programs and connect as the superuser.
    printf '\\restrict %s\n' "$(od -An -N16 -tx1 /dev/urandom | tr -d ' ')"
    LC_ALL=C sed -E -e '/^COPY .* FROM stdin;$/,/^\\\.$/b' -e "/^-- PostgreSQL database dump/w $work/marks" -e '
        /^\\(un)?restrict /d
        /^(ALTER [A-Z]+ .* OWNER TO|COMMENT ON (EXTENSION|DATABASE)|DROP EXTENSION IF EXISTS) .*;$/d
        s/^CREATE EXTENSION IF NOT EXISTS "?([a-z0-9_-]+)"? WITH SCHEMA "?([a-z0-9_]+)"?;$/& CALL holdfast_move($$\1$$, $$\2$$);/
        /^-- .*; Type: /h
        x
        /; Type: (ACL|DEFAULT ACL|DATABASE|DATABASE PROPERTIES); /{
            x
            /^(GRANT|REVOKE|ALTER|CREATE DATABASE|\\connect|SET SESSION) /d
            x
        }
        x'
}

# The dump is loaded into a new database, by a role that has no rights in the app's. Only then are the names exchanged.
import() {
    work=$(mktemp -d)
    sql -c 'drop database if exists app_import' -c 'create database app_import owner app_import template template0' ||
        fail "Another import may be running. The database is as it was."
    trap 'rm -r "$work"; sql -c "drop database if exists app_import with (force)"' EXIT
    create_extensions app_import
    sql -d app_import <<'END'
create procedure pg_catalog.holdfast_move(extension text, schema text) security definer set search_path = pg_catalog, pg_temp
language plpgsql as $$ begin execute format('alter extension %I set schema %I', extension, schema); end $$;
END
    { (as_sql) || : >"$work/failed"; } | only_content |
        PGOPTIONS='-c client_min_messages=warning -c statement_timeout=0' psql -Xqw -v ON_ERROR_STOP=1 -U app_import \
            -d app_import -f - -o /dev/null || fail "The import has failed. The database is as it was."
    [ ! -e "$work/failed" ] && { [ ! -s "$work/marks" ] || grep -q complete "$work/marks"; } ||
        fail "The dump is damaged or incomplete. The database is as it was."
    sql -d app_import -c 'drop procedure holdfast_move' -c 'reassign owned by app_import to app' -c analyze \
        -c "insert into pg_db_role_setting select new.oid, setrole, setconfig from pg_db_role_setting, pg_database old, pg_database new
            where setdatabase = old.oid and old.datname = 'app' and new.datname = 'app_import' and not exists
                (select from pg_db_role_setting where setdatabase = new.oid)"
    sql -c 'drop database if exists app_before_import with (force)'
    has_database app || sql -c 'drop database if exists app' -c 'create database app'
    # The rename keeps new sessions out, and waits for the open ones. Those are ended meanwhile.
    sql -c 'alter database app rename to app_before_import; alter database app_import rename to app' &
    rename=$!
    oid=$(sql -c "select oid from pg_database where datname in ('app', 'app_before_import') order by datname desc limit 1")
    while kill -0 $rename 2>/dev/null; do
        sql -o /dev/null -c "select pg_terminate_backend(pid) from pg_stat_activity where datid = $oid"
    done
    wait $rename || fail "The import has failed. The database is as it was."
}

case ${1:-} in
start | scrub | import) $1 ;;
restore | pack | upgrade) $1 "$2" ;;
prove)
    replay "$2"
    check_indexes
    ;;
set-password)
    read -r password
    set_password "$2" "$password"
    ;;
fetch-wal) fetch_wal "$2" "$3" ;;
*) fail "Holdfast runs this script. See: holdfast db --help" ;;
esac
