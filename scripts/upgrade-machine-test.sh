#!/usr/bin/env bash
# Takes one machine to the new program, back, and forward again. It runs an app, a managed PostgreSQL database, and a client
# that writes rows over one connection. No instance may restart, and no acknowledged row may be lost. At the end the old
# program recovers the machine from backups that the new one has made before it was finalised.
# scripts/upgrade-test.sh runs this part.
# shellcheck source=scripts/upgrade-functions.sh
source "$(dirname "$0")/upgrade-functions.sh"

postgres=oci:$(realpath "$(dirname "$0")/../target/postgres"):18
cli() { "$program" "$@"; }
sql() { cli db shell -c "$1" -- -Atq; }
instances() { pgrep -f '^/dev/init -- ' | xargs; }
stopped() { ! pgrep -f '^/dev/init -- '; }
answers() { [ "$(curl -s --max-time 5 -o /dev/null -w '%{http_code}' "http://127.0.0.1:$1/")" = 404 ]; }
serves() { answers 18080 && answers 18081; }

up() { # PROGRAM DIRECTORY
    program=$1
    "$program" up --data-dir "$2" --name one --memory 4Gi --acme-directory off --console-host console.test &>>up.log &
    pid=$!
    until_true curl -sf --max-time 5 http://127.0.0.1:7070/health/ready
    until_true cli whoami
}

reports_version() {
    cli upgrade status --json | jq -e --arg version "$(version "$program")" 'all(.hosts[]; .version == $version)'
}

has_rows() { # FILE
    sql 'select n from numbers' | sort >found
    [ -s "$1" ] || fail "no row was acknowledged"
    [ -z "$(comm -23 "$1" found)" ] || fail "acknowledged rows are lost: $(comm -23 "$1" found | xargs)"
}

check_database() {
    grows "$acknowledged"
    sort "$acknowledged" >expected
    has_rows expected
    [ "$(sql 'select pg_postmaster_start_time()')" = "$database_started" ] || fail "the database was restarted"
}

switch_to() { # PROGRAM
    local before
    # The proof of a backup has a container of its own for a moment.
    until_true has_five_instances
    before=$(instances)
    stop "$pid"
    grows "$acknowledged"
    "$1" log verify --data-dir data

    up "$1" data
    until_true serves
    until_true reports_version
    cli wait converged --timeout 2m
    check_database
    [ "$(instances)" = "$before" ] || fail "instances were restarted: $before became $(instances)"
}

# The web app is apart from the database, so that its releases leave the client alone.
write_web() { # RELEASE: the process ipv4 stays the same in all
    cat >web/holdfast.toml <<TOML
app = "web"
image.ref = "oci:$PWD/image:web"
deploy.stable = "200ms"
routes = [{ mode = "tcp", listen = 18080, process = "web" }, { mode = "tcp", listen = 18081, process = "ipv4" }]
[processes.web]
memory = "64Mi"
replicas = 2
env.RELEASE = "$1"
ports = [{ name = "http", port = 8080 }]
health = { type = "tcp", port = "http" }
[processes.ipv4]
memory = "64Mi"
command = ["httpd", "-f", "-p", "0.0.0.0:8080"]
ports = [{ name = "http", port = 8080 }]
TOML
}

deploy_web() { # RELEASE
    write_web "$1"
    (cd web && cli apply --yes --timeout 2m)
    cli exec web --app web -- env | grep -x "RELEASE=$1" || fail "release $1 does not run"
    until_true serves
    until_true has_five_instances
}

in_ipv4() { cli exec ipv4 --app web -- sh -c "$1"; }
has_upload() { [ "$(in_ipv4 'cat /srv/files/contract')" = signed ]; }
names_upload() { { cli status --app web || true; } | grep /srv/files; }

has_five_instances() { [ "$(instances | wc -w)" -eq 5 ]; }

is_archived() { # MILLISECONDS
    cli volumes show db --json | jq -e --argjson time "$1" '.database.restorable[-1].to >= $time'
}

shut_down() {
    cli stop --app web
    cli stop
    until_true stopped
    stop "$pid"
}

mkdir web store
umoci init --layout image
umoci new --image image:web
for name in cat env httpd mkdir sh; do umoci insert --image image:web /bin/busybox "/bin/$name"; done
umoci config --image image:web --config.cmd httpd --config.cmd -f --config.cmd -p --config.cmd 8080
# The numbers are random, so that the client cannot write a lost row again after the recovery.
cat >holdfast.toml <<TOML
app = "shop"
image.ref = "$postgres"
deploy.stable = "200ms"
[databases.db]
engine = "postgres"
version = 18
image = "$postgres"
size = "1Gi"
[processes.client]
memory = "64Mi"
tmpfs = ["/var/lib/postgresql"]
stop_grace = "100ms"
command = ["sh", "-c", '''
{
    echo 'create table if not exists numbers (n uuid primary key default gen_random_uuid());'
    while sleep 0.05; do echo 'insert into numbers default values returning n;'; done
} | psql -Atq -v ON_ERROR_STOP=1 \$DATABASE_URL >/var/lib/postgresql/acknowledged''']
TOML
(umask 077 && head -c 32 /dev/urandom | base64 >key)

up "$OLD" data
cli backups enable "$PWD/store" --key-file key
cli apply --yes --timeout 5m
deploy_web 1
cli volumes backup db
# The client ends at its first error, and this path ends with it.
acknowledged=/proc/$(pgrep -of '^psql -Atq -v ON_ERROR_STOP')/root/var/lib/postgresql/acknowledged
database_started=$(sql 'select pg_postmaster_start_time()')
check_database
say "the old program runs an app, a database and its client"

# The instance has been ready for seconds, so this is no file of its start.
in_ipv4 'mkdir -p /srv/files && echo signed >/srv/files/contract'
sed '/^\[processes.ipv4\]/a env.CHANGED = "yes"' web/holdfast.toml >changed.toml

# A laptop often has the new command line before the server has it.
sed '/^size = /d' holdfast.toml >unsized.toml
"$NEW" apply --file unsized.toml --plan || fail "the old server cannot read a volume that states no size"

# Whatever the new program may write before it is finalised belongs in this paragraph.
switch_to "$NEW"
deploy_web 2
if raises_format; then
    until_true names_upload
    refuses "upgrade finalise" cli apply --file changed.toml --yes
    refuses "upgrade finalise" cli volumes adopt --app web
    sed '/^\[processes.web\]/a disposable = ["/srv/thumbnails"]' web/holdfast.toml >disposable.toml
    refuses "upgrade finalise" cli apply --file disposable.toml --yes
fi
cli config namespaces create shop
cli config set shop writer=new
echo 'correct horse battery' | cli users create ann --role developer
cli volumes backup db
cli volumes verify db
sort "$acknowledged" >archived
until_true is_archived "$(date +%s%3N)"
cli cluster snapshot
cli cluster backup
# Nothing writes to the store while it is copied.
stop "$pid"
cp -a store store-of-new
up "$NEW" data
say "the new program has deployed, and has backed up the log and the database"

switch_to "$OLD"
[ "$(cli config get shop writer)" = new ] || fail "the old program lacks a value of the new one"
cli users | grep ann
cli audit verify
cli views verify
cli volumes verify db
deploy_web 3
say "the old program is back, and reads all of that"

switch_to "$NEW"
until_true confirmed cli upgrade finalise
if raises_format; then
    stop "$pid"
    refuses "start the newer holdfast" timeout 60 "$OLD" server --data-dir data
    refuses "start the newer holdfast" "$OLD" log verify --data-dir data
    up "$NEW" data
    say "the old program does not start after finalising"
fi
switch_to "$NEW"
deploy_web 4
cli apply --file changed.toml --yes --timeout 2m
in_ipv4 env | grep -x CHANGED=yes || fail "the instance of the old program still runs"
until_true has_upload
say "a file that an instance of the old program has written outside of volumes is in the next one"
check_database
say "upgraded again and finalised; the database has all $(wc -l <expected) acknowledged rows, and was never restarted"
cli volumes backup ipv4-files --app web
cli volumes verify ipv4-files --app web
confirmed cli apps delete web
cli undelete web
until_true serves
until_true has_upload
say "an app from before the upgrade was deleted and brought back"
shut_down

# The log has the path of the store.
mv store store-finalised
mv store-of-new store
"$OLD" backups recover "$PWD/store" --key-file key --data-dir recovered --name one
up "$OLD" recovered
until_true sql 'select 1'
has_rows archived
until_true serves
say "the old program has recovered the machine from the new one's backups, with $(wc -l <archived) rows"
shut_down
