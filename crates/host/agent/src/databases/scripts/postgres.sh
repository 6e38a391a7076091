#!/bin/sh
# Runs PostgreSQL for Holdfast, in the official image or one like it. An agent puts this script into each database instance.
# It runs programs in order. The agent chooses the settings (database/settings.rs) and judges the results (database/findings.rs).
#
#   start                      the instance's program
#   start-copy                 the same for a standby: it first copies its primary, and follows it until it is promoted
#   name-primary HOST SLOT     tells start-copy which server to copy
#   reindex, analyze           follow a promotion
#   update-roles               follows a promotion, if version 1.0 had started the former primary
#   set-password ROLE          sets the password on standard input; an empty line locks the role
#   prepare-database NAME      gives a database the declared extensions and the login trigger
#
# The others run in an instance without a network, and print their findings on standard output. All but the first work on a
# copy of the volume:
#
#   preflight                  tries the image, the settings and the extensions on an empty database
#   restore LSN, prove LSN     replay the WAL on standard input, which must reach LSN. Further arguments name the timelines
#                              that it passes: TIMELINE END ... TIMELINE
#   scrub                      removes credentials and subscriptions, for a preview
#   pack STAGE, upgrade STAGE  the old and the new image's part of a major upgrade; STAGE is rehearsal or final
set -eu
umask 077
top=/var/lib/postgresql
files=/etc/holdfast
segment_bytes=16777216
export PGOPTIONS="$HOLDFAST_PG_SESSION_OPTIONS" PGDATABASE=postgres PGUSER=postgres
cd /tmp
# Findings go to this descriptor, each as a line with a step, an SQLSTATE and a text.
exec 4>/dev/null

fail() {
    echo "$*" >&2
    exit 1
}

# fail_at STEP TEXT: fails with a finding that has no SQLSTATE.
fail_at() {
    echo "$1 00000 $2" >&4
    fail "$2"
}

sql() { psql -XAtqw -v ON_ERROR_STOP=1 "$@"; }

has_database() { [ -n "$(sql -c "select 1 from pg_database where datname = '$1' and datconnlimit <> -2")" ]; }

# Runs psql with these arguments in every database. Names pass through the variable, where libpq takes them literally.
each_database() {
    oids=$(sql -c 'select oid from pg_database where datallowconn and datconnlimit <> -2')
    for oid in $oids; do
        name=$(sql -c "select datname || '.' from pg_database where oid = $oid")
        PGDATABASE=${name%.} psql -XAtqw -v ON_ERROR_STOP=1 "$@"
    done
}

in_each_database() {
    printf '%s\n' "$1" >/tmp/statements.sql
    each_database -f /tmp/statements.sql
}

check_image() {
    found=$(postgres --version 2>/dev/null | sed 's/[^0-9]*\([0-9]*\).*/\1/')
    [ -n "$found" ] || fail_at image "This image has no postgres in its PATH. Use the official image, or one that is built on it."
    [ "$found" = "$HOLDFAST_PG_VERSION" ] ||
        fail_at image "This image has PostgreSQL $found, but the database has version = $HOLDFAST_PG_VERSION. Name an image of that version."
}

check_data() {
    [ -s "$PGDATA/PG_VERSION" ] || fail_at data "The volume has no database in $PGDATA."
    [ "$(cat "$PGDATA/PG_VERSION")" = "$HOLDFAST_PG_VERSION" ] ||
        fail "The volume has the data of PostgreSQL $(cat "$PGDATA/PG_VERSION"), which version $HOLDFAST_PG_VERSION cannot open."
    # No other instance has this volume, and the process id in this file may be that of any process here.
    rm -f "$PGDATA/postmaster.pid" /tmp/.s.PGSQL.*
}

# mebibytes FIELD PATH: the size (b) or the free space (a) of a file system.
mebibytes() { echo $(($(stat -f -c "%$1 * %S" "$2") / 1048576)); }

# Only the instance can measure the room of its WAL. WAL that waits for the store gets half of it. Checkpoints get a quarter,
# and the rest is for what is written while one runs.
configure() {
    wal_mb=$(mebibytes b $top/wal)
    [ "$(stat -c %d $top/wal)" != "$(stat -c %d $top)" ] || wal_mb=$((wal_mb / 4))
    echo "max_wal_size = $((wal_mb / 4))MB" | cat - $files/postgresql.conf >/tmp/holdfast.conf
    fixed="-c max_slot_wal_keep_size=$((wal_mb / 2))MB"
}

# Starts a server that no client can reach and that begins no work by itself. The arguments are further options.
start_privately() {
    export PGHOST=/tmp/private
    rm -rf $PGHOST && mkdir $PGHOST
    # shellcheck disable=SC2086
    postgres $fixed $HOLDFAST_PG_PRIVATE_OPTIONS -c unix_socket_directories=$PGHOST -c log_line_prefix='start %e ' "$@" \
        2>$PGHOST/log 4>&- &
    server=$!
    trap 'kill -QUIT $server 2>/dev/null' EXIT
    until grep -qs '^ready' "$PGDATA/postmaster.pid"; do
        if ! kill -0 $server 2>/dev/null; then
            sed '/^start /!s/^/start 00000 /' $PGHOST/log | tail -n 20 >&4
            sed 's/^start ..... //' $PGHOST/log | tail -n 20 >&2
            fail "PostgreSQL did not start."
        fi
        sleep 0.02
    done
}

stop_privately() {
    trap - EXIT
    kill -INT "$server"
    wait "$server"
    sync -f $top
}

# remove_lines PATTERN FILE. The file is written only if it has such a line.
remove_lines() {
    grep -qE "$1" "$2" || return 0
    sed -E "/$1/d" "$2" >"$2.new"
    sync "$2.new"
    mv "$2.new" "$2"
}

# forget_pair DIRECTORY: the files come from a primary or a standby, and must neither wait for its partner nor admit it.
forget_pair() {
    remove_lines '^(synchronous_standby_names|primary_conninfo|primary_slot_name) ' "$1/postgresql.auto.conf"
    remove_lines '# holdfast$' "$1/pg_hba.conf"
    rm -rf "$1/standby.signal" "$1"/pg_replslot/standby_????????????????????????????????
}

# Starts the server of a copy. A crash discards the copy, so it is synced only at the end.
open_copy() {
    check_image
    check_data
    forget_pair "$PGDATA"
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
    ROLE=$1 PASSWORD=$2 psql -XAtqw -v ON_ERROR_STOP=1 -f - -f $files/copy_role_settings.sql <<'END'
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

# create_extensions DATABASE. Some extensions can exist only in the database app.
create_extensions() {
    extensions=$HOLDFAST_PG_PORTABLE_EXTENSIONS
    [ "$1" != app ] || extensions=$HOLDFAST_PG_EXTENSIONS
    for extension in $extensions; do
        if ! error=$(sql -d "$1" -v VERBOSITY=verbose -c 'set search_path = public' \
            -c "create extension if not exists \"$extension\" cascade" 2>&1); then
            echo "$error" | sed -n "s/^ERROR: *\(.....\): /extension \1 $extension: /p" >&4
            echo "$error" | sed '/^LOCATION: /d' >&2
            fail "The extension $extension cannot be created. If this image lacks it, name one that has it with image = \"…\"."
        fi
    done
}

# Gives a database the declared extensions, and what else the app expects there. It may run again.
prepare_database() {
    create_extensions "$1"
    sql -d "$1" -f $files/login_trigger.sql -f $files/extension_grants.sql
}

# The part of `prepare` that version 1.0 lacked. The role app_shell shows that it is done, so the roles come last.
update_roles() {
    ! has_database app || prepare_database app
    prepare_database template1
    sql -f $files/roles.sql -f $files/copy_role_settings.sql
}

# reindex ALL: see reindex.sql.
reindex() { each_database -v all="$1" -f $files/reindex.sql; }

# Whether the files were written in another volume, and have come here by a restore, a recovery or a copy. Version 1.0 did not
# note the volume, but it noted its instance, and ids sort by their time. After a move the data goes on without a break, so
# it keeps its logins and its logical slots.
is_from_other_volume() {
    if [ -L $top/volume ]; then
        noted=$(readlink $top/volume)
        [ "$noted" != "$HOLDFAST_VOLUME" ] && [ "$noted" != "${HOLDFAST_VOLUME_MOVED_FROM:-}" ]
    else
        # shellcheck disable=SC3012 # Dash and BusyBox compare texts too.
        [ "$(readlink $top/prepared)" \< "$HOLDFAST_VOLUME_FIRST_INSTANCE" ]
    fi
}

# Makes the next start treat the files as those of another volume.
forget_volume() { ln -sfn none $top/volume; }

# Runs before the first start of each instance. Whichever way the data has come back, this makes its logins today's.
prepare() {
    if is_from_other_volume; then
        forget_volume
        rm -f $top/prepared
        drop_slots
        forget_pair "$PGDATA"
    elif [ -n "${HOLDFAST_VOLUME_MOVED_FROM:-}" ] && [ "$(readlink $top/volume)" != "$HOLDFAST_VOLUME" ]; then
        forget_pair "$PGDATA"
    fi
    start_privately

    if [ "$(readlink $top/volume)" = none ]; then
        sql -c "update pg_authid set rolpassword = null where rolname in ('app_a', 'app_b', 'holdfast')" \
            -c "update pg_authid set rolcanlogin = false where rolname in ('app_a', 'app_b')"
    fi
    could_read_statements=$(sql -c "select pg_has_role('app', 'pg_read_all_stats', 'usage')")
    sql -f $files/roles.sql -f $files/copy_role_settings.sql
    # A later start of the same instance must not bring back a password that was rotated meanwhile.
    [ "$(readlink $top/prepared)" = "$HOLDFAST_INSTANCE" ] || set_password "$APP_USER" "$APP_PASSWORD"

    reindex false
    ! has_database app || prepare_database app
    # For the databases that the app creates, as test runners do.
    prepare_database template1

    ln -sfn "$HOLDFAST_INSTANCE" $top/prepared
    ln -sfn "$HOLDFAST_VOLUME" $top/volume
    stop_privately
    # Under version 1.0 this has recorded the statements of superusers, with their passwords.
    [ "$could_read_statements" = t ] || rm -f "$PGDATA/pg_stat/pg_stat_statements.stat"
}

start() {
    check_image
    [ -e "$PGDATA" ] || create
    check_data
    configure
    postgres -C port -c log_line_prefix= >/dev/null || fail "Correct that in the settings of the database."
    keep_spare_room
    if [ "$(readlink $top/prepared) $(readlink $top/volume)" != "$HOLDFAST_INSTANCE $HOLDFAST_VOLUME" ]; then
        prepare
    fi
    serve
}

# After its WAL has filled the disk, PostgreSQL needs room for more before it can remove any.
keep_spare_room() {
    if [ "$(mebibytes a $top/wal)" -lt 64 ]; then
        rm -f $top/wal/spare
    elif [ ! -s $top/wal/spare ]; then
        head -c $((2 * segment_bytes)) /dev/zero >$top/wal/spare
    fi
}

# Becomes the server that clients use. The arguments are further options.
serve() {
    # Foreign servers and subscriptions would connect with these.
    unset PGOPTIONS PGHOST PGUSER PGDATABASE APP_PASSWORD
    # shellcheck disable=SC2086
    exec postgres $fixed $HOLDFAST_PG_SERVING_OPTIONS "$@" -c listen_addresses='*' -c unix_socket_directories=/tmp 4>&-
}

# Tries until it has a whole copy. The primary admits it a moment after it has started.
copy_primary() {
    trap 'exit 0' INT TERM
    mkdir -p $top/wal
    until [ -s /tmp/primary ]; do sleep 0.1; done
    while :; do
        read -r host slot </tmp/primary
        rm -rf $top/new $top/wal/*
        PGOPTIONS='' pg_basebackup --dbname="host=$host user=holdfast sslmode=disable tcp_user_timeout=30000 keepalives_idle=10" \
            --pgdata=$top/new --waldir=$top/wal --slot="$slot" --checkpoint=fast --no-manifest --no-password --no-sync &
        ! wait $! || break
        sleep 1
    done

    # Until the agent has promoted it, it admits only the agent, which cannot set a password here.
    forget_pair $top/new
    printf '%s # holdfast\n' 'host all holdfast 127.0.0.1/32 trust' 'host all all all reject' |
        cat - $top/new/pg_hba.conf >$top/new/pg_hba.new
    mv $top/new/pg_hba.new $top/new/pg_hba.conf
    echo "primary_slot_name = '$slot'" >>$top/new/postgresql.auto.conf
    : >$top/new/standby.signal
    sync -f $top/wal && sync -f $top
    mv $top/new "$PGDATA"
    sync -f $top
    trap - INT TERM
}

# A standby does not start with lower limits than its primary had when it wrote the WAL.
limits_of_primary() {
    for pair in max_connections:max_connections max_worker_processes:max_worker_processes max_wal_senders:max_wal_senders \
        max_prepared_transactions:max_prepared_xacts max_locks_per_transaction:max_locks_per_xact; do
        needed=$(LC_ALL=C pg_controldata | sed -n "s/^${pair#*:} setting: *//p")
        [ "$(postgres -C "${pair%:*}")" -ge "$needed" ] || echo "-c ${pair%:*}=$needed"
    done
}

start_copy() {
    check_image
    [ -e "$PGDATA" ] || [ -L $top/volume ] || copy_primary
    [ -e "$PGDATA/standby.signal" ] || start
    check_data
    configure
    keep_spare_room

    # The primary has prepared the data. After a promotion this instance goes on with it as it is.
    ln -sfn "$HOLDFAST_INSTANCE" $top/prepared
    ln -sfn "$HOLDFAST_VOLUME" $top/volume
    sync $top

    # It keeps as much WAL as the primary may owe the store, and stores that itself if it is promoted.
    # shellcheck disable=SC2046
    serve $(limits_of_primary) -c hot_standby=on -c wal_keep_size=$((wal_mb / 2))MB -c wal_receiver_status_interval=1s \
        -c wal_receiver_timeout=10s -c wal_retrieve_retry_interval=1s
}

preflight() {
    check_image
    top=/tmp/preflight
    export PGDATA=$top/new
    mkdir -p $top
    : >/tmp/holdfast.conf
    new_cluster
    cp $files/postgresql.conf /tmp/holdfast.conf
    # A private server logs too little to name the setting.
    if ! error=$(postgres -C port -c log_line_prefix= -c log_min_messages=warning -c lc_messages=C 2>&1 >/dev/null); then
        echo "$error" | sed 's/^/setting 00000 /' >&4
        fail "$error"
    fi

    fixed=
    start_privately -c fsync=off
    if [ -n "$HOLDFAST_PG_EXTENSIONS" ]; then
        sql -c 'create database app strategy file_copy'
        create_extensions app
    fi
}

# The restore_command. Descriptor 3 has the segments in order, each after a line with its name and its length. The last
# one may be short. It is laid over the backup's own file, which can reach further.
fetch_wal() {
    # PostgreSQL takes status 1 for the end of the WAL. A full disk must stop it instead, which a status above 125 does.
    trap 'exit 200' EXIT
    case $1 in *.history) no_such_segment ;; esac
    while :; do
        if [ ! -s /tmp/next-segment ]; then
            read -r line <&3 || no_such_segment
            echo "$line" >/tmp/next-segment
        fi
        read -r name length </tmp/next-segment
        # shellcheck disable=SC3012 # Dash and BusyBox compare texts too.
        [ ! "$name" \> "$1" ] || no_such_segment
        : >/tmp/next-segment
        [ "$name" != "$1" ] || break
        dd of=/dev/null bs=1M count="$length" iflag=fullblock,count_bytes status=none <&3
    done
    cd "$PGDATA"
    if [ "$length" -lt $segment_bytes ]; then
        if [ -e "pg_wal/$1" ]; then cp "pg_wal/$1" "$2"; else head -c $segment_bytes /dev/zero >"$2"; fi
    fi
    dd of="$2" bs=1M count="$length" iflag=fullblock,count_bytes conv=notrunc status=none <&3
    trap - EXIT
}

no_such_segment() {
    trap - EXIT
    exit 1
}

# write_history TIMELINE END ... TIMELINE: tells PostgreSQL of the promotions since the base backup, and sets `timeline`.
write_history() {
    cat "$PGDATA/pg_wal/$(printf %08X "$1").history" >/tmp/history 2>/dev/null || :
    while [ $# -gt 1 ]; do
        printf '%s\t%s\tpromotion\n' "$1" "$2" >>/tmp/history
        shift 2
    done
    timeline=$1
    cp /tmp/history "$PGDATA/pg_wal/$(printf %08X "$1").history"
}

# The agent ends the WAL after the last commit that is wanted. PostgreSQL takes any end for a good one, so it is checked.
replay() {
    check_data
    drop_slots
    wanted=$1
    shift
    timeline=current
    [ $# -eq 0 ] || write_history "$@"
    : >"$PGDATA/recovery.signal"
    # The WAL has an image of each page that it changes, so prefetching only reads what is then overwritten
    # (findings/postgres-prefetches-overwritten-pages.sh).
    open_copy -c hot_standby=off -c recovery_prefetch=off -c recovery_target_timeline="$timeline" \
        -c restore_command="/bin/sh $0 fetch-wal %f %p" 3<&0
    end=$(sql -c 'select pg_last_wal_replay_lsn()')
    has_reached=$(sql -c "select '$end'::pg_lsn >= '$wanted'")
    [ "$has_reached" = t ] || fail_at replay "The replay of the WAL ended at $end, and not at $wanted."
}

restore() {
    replay "$@"
    has_database app || fail "The database was already dropped at that time. Choose an earlier time."
    forget_volume
    stop_privately
}

check_indexes() { each_database -f $files/amcheck.sql >&4; }

# An index that was built with the collations of an earlier image would look damaged. A start rebuilds it too.
prove() {
    replay "$1"
    reindex false >/dev/null
    check_indexes
}

# Earlier versions of the changed rows would stay in the files of the catalogs, in their statistics and in the WAL.
scrub() {
    forget_volume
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
    each_database -f $files/confine_functions.sql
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
    each_database -f $files/release_functions.sql
    # pg_upgrade records the new image's versions of collations, whatever the indexes were built with.
    reindex true
    # This reads every table. The check of all indexes takes longer, and so it does not run while clients wait.
    each_database -f $files/analyze.sql
    [ "$1" = final ] || check_indexes
    # The data goes on without a break, so it keeps its logins and its logical slots.
    ln -sfn "$HOLDFAST_VOLUME" $top/volume
    stop_privately
}

case ${1:-} in
start) start ;;
start-copy) start_copy ;;
name-primary) echo "$2 $3" >/tmp/primary.new && mv /tmp/primary.new /tmp/primary ;;
reindex) reindex false ;;
update-roles) update_roles ;;
analyze) each_database -f $files/analyze.sql ;;
import) fail "This cluster needs the command line of Holdfast 1.1 or later for an import. The database is as it was." ;;
preflight | scrub | restore | prove | pack | upgrade)
    exec 4>&1 >&2
    "$@"
    ;;
prepare-database) prepare_database "$2" ;;
set-password)
    read -r password
    set_password "$2" "$password"
    ;;
fetch-wal) fetch_wal "$2" "$3" ;;
*) fail "Holdfast runs this script. See: holdfast db --help" ;;
esac
