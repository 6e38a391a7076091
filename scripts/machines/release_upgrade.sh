# shellcheck disable=SC2154 # test.sh sources this file, and sets its variables.
# shellcheck shell=bash
# Upgrades three busy machines from the real packages of an earlier release to those of this tree.
#
#   make machine-test STEPS=release_upgrade
#
# earlier_release.sh has the variables that choose the release. Each part of the story is also a step, and needs those before it.
# Four apps run through all of it:
#
#   shop      a PostgreSQL, and two writers that report each acknowledged row to the laptop
#   files     a volume with a known file, to which the laptop keeps adding notes
#   sleeper   the same, but it sleeps
#   site      built on the cluster from each push to a Git repository on the laptop

fixtures=$project/scripts/machines/release_upgrade
store=s3://backups/holdfast
store_access=(AWS_ENDPOINT=http://192.0.2.1:9000 AWS_ALLOW_HTTP=true AWS_REGION=us-east-1 AWS_ACCESS_KEY_ID=S3RVER AWS_SECRET_ACCESS_KEY=S3RVER)

release_upgrade() {
    local part
    for part in earlier_cluster earlier_apps earlier_backups first_upgrade way_back second_upgrade final_upgrade \
        restore_rows restore_files add_standby move_files lose_primary recover_earlier_backup; do
        echo "=== $part, after $SECONDS s"
        "$part"
    done
}

# The releases and the machines.

# The release is made by its own Makefile, scripts, units and installer. This sets `old` and `new` to the two versions.
publish_earlier_release() {
    local prepared
    prepared=$("$project/scripts/machines/earlier_release.sh")
    local earlier_program=${EARLIER_PROGRAM:-$prepared/release/holdfast}
    earlier_program=$(cd "$project" && realpath -e "$earlier_program")

    old=$(version_of "$earlier_program")
    new=$(version_of "$program")
    [ "$old" != "$new" ] || fail "both programs have the version $old"
    project=$prepared/source program=$earlier_program publish "$old"
}

version_of() { "$1" --version | awk 'NR == 1 { print $2 }'; }

# use_command_line VERSION installs that release's command line on the laptop.
use_command_line() {
    rm "$lab/bin/holdfast"
    curl -fsS "$releases/download/v$1/install.sh" | HOLDFAST_BIN_DIR=$lab/bin sh -s -- --release "$1"
    equal "the version of the command line" "$(version_of holdfast)" "$1"
}

# configure MACHINE FILE lets Holdfast reach the laptop's Git server. A build reserves its whole cache, so the cache is kept small.
configure() { printf '%s\n' 'egress-allow = "192.0.2.1/32"' 'build-cache = "1Gi"' | on "$1" "cat >>/etc/holdfast/$2"; }

# start_bucket DIRECTORY
start_bucket() {
    node "$fixtures/bucket.mjs" "$project/target/tools/bucket/node_modules" "$1" &>>"$lab/bucket.log" &
    echo $! >"$lab/bucket.pid"
    eventually curl -fsS http://192.0.2.1:9000/
}

stop_bucket() {
    kill "$(<"$lab/bucket.pid")"
    eventually test ! -e "/proc/$(<"$lab/bucket.pid")/exe"
}

all_hosts_are_ready() { equal "the number of ready hosts" "$(holdfast nodes | grep -cw ready)" ${#hosts[@]}; }

earlier_cluster() {
    publish_earlier_release
    use_command_line "$old"
    start_bucket "$lab/bucket"
    power_on two
    power_on three
    hosts=(one two three)

    local host
    for host in "${hosts[@]}"; do await_boot "$host"; done
    holdfast setup root@one --yes "${from_release[@]}"
    configure one up.toml
    on one systemctl restart holdfast
    for host in two three; do
        holdfast setup --join "root@$host" --roles server,agent,edge --yes "${from_release[@]}"
        configure "$host" node.toml
        on "$host" systemctl restart holdfast-node
    done
    eventually all_hosts_are_ready
    runs "$old"

    (umask 077 && openssl rand -base64 32 >"$lab/recovery.key")
    env "${store_access[@]}" holdfast backups enable $store --key-file "$lab/recovery.key"
}

# The apps.

push_images() {
    local registry=docker://192.0.2.1:5000/library
    skopeo copy --quiet --dest-tls-verify=false "oci:$project/target/postgres:18" $registry/postgres:18

    skopeo copy --quiet "oci:$project/target/postgres:18" "oci:$lab/image:writer"
    umoci insert --image "$lab/image:writer" "$fixtures/writer.sh" /usr/local/bin/writer
    skopeo copy --quiet --dest-tls-verify=false "oci:$lab/image:writer" $registry/writer:1

    umoci insert --image "$lab/image:stable" --tag notes "$fixtures/note.sh" /www/cgi-bin/note
    skopeo copy --quiet --dest-tls-verify=false "oci:$lab/image:notes" $registry/notes:1
}

upload_certificate() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -subj /CN=apps -keyout "$lab/apps.key" -out "$lab/apps.pem" \
        -addext 'subjectAltName=DNS:*.apps.test' -addext basicConstraints=CA:FALSE 2>/dev/null
    # The server's clock may be a moment behind the certificate's start.
    eventually holdfast certs upload --cert "$lab/apps.pem" --key "$lab/apps.key"
}

deploy_manifest() { holdfast apply --yes --timeout 15m -f "$lab/$1.toml"; }

# page APP PATH [MACHINE] asks the edge of that machine, or of the first one.
page() { curl -fsS -m 120 --cacert "$lab/apps.pem" --connect-to "::192.0.2.${number[${3:-${hosts[0]}}]}:" "https://$1.apps.test/$2"; }

sql_in() { timeout 120 holdfast db shell --app shop --env "$1" -c "copy ($2) to stdout" </dev/null | tr -d '\r'; }

# The clock of the database's host decides what a restore contains.
database_time() { sql_in prod 'select floor(extract(epoch from clock_timestamp()) * 1000)'; }

database_start() { sql_in prod 'select pg_postmaster_start_time()'; }

deploy_shop() {
    cat >"$lab/shop.toml" <<END
app = "shop"
deploy = { deadline = "15m", stable = "1s" }

[databases.db]
engine = "postgres"
version = 18
memory = "256Mi"
size = "1Gi"
END
    deploy_manifest shop
    sql 'create table orders (id uuid primary key default gen_random_uuid(), sent bigint not null)'

    : >"$lab/reports"
    busybox nc -ll -p 9001 -e /bin/sh -c '/bin/grep --line-buffered "" >>"$0"' "$lab/reports" </dev/null &>>"$lab/reports.log" &
    cat >>"$lab/shop.toml" <<END

[processes.writer]
image = "writer:1"
command = ["writer"]
depends_on = ["db"]
tmpfs = ["/var/lib/postgresql"]
memory = "64Mi"
replicas = 2
END
    deploy_manifest shop

    # With writers on two hosts, at least one of them reaches the database through the tunnel.
    equal "the number of hosts with a writer" "$(holdfast ps --app shop --json | jq 'map(select(.process == "writer").node) | unique | length')" 2
}

# deploy_notes APP [LINE] deploys a web server with a volume, and puts the known file there.
deploy_notes() {
    cat >"$lab/$1.toml" <<END
app = "$1"
${2:-}
image.ref = "notes:1"
deploy.stable = "1s"
processes.web = { memory = "32Mi", ports = [8080], command = ["httpd", "-f", "-p", "8080", "-h", "/www"] }
routes = [{ process = "web", host = "$1.apps.test" }]
volumes = [{ name = "data", process = "web", path = "/www/data", size = "128Mi" }]
END
    deploy_manifest "$1"
    holdfast exec --app "$1" -- sh -c 'cat >/www/data/known && busybox sync /www/data/known' <"$lab/known"
    eventually add_note "$1"
}

# add_note APP [MACHINE] records the note on the laptop if the app has acknowledged it.
add_note() {
    local note=$EPOCHREALTIME
    [ "$(page "$1" "cgi-bin/note?$note" "${2:-}")" = noted ] && echo "$note" >>"$lab/$1.notes"
}

# keep_noting APP writes through each edge in turn, until `stop_noting APP`. An edge that restarts may refuse a note.
keep_noting() {
    local host
    touch "$lab/$1.noting"
    while [ -e "$lab/$1.noting" ]; do
        for host in "${hosts[@]}"; do
            add_note "$1" "$host" || echo "$(date +%T) a note through $host has failed"
            sleep 0.3
        done
    done </dev/null >>"$lab/$1.failures" 2>>"$lab/$1.errors" &
    echo $! >"$lab/$1.pid"
}

stop_noting() {
    rm "$lab/$1.noting"
    eventually test ! -e "/proc/$(<"$lab/$1.pid")/exe"
}

site() { git -C "$lab/site" -c user.name=Ann -c user.email=ann@example.com "$@"; }

# push TEXT makes that text the site's page. The page is written by a step of the build.
push() {
    echo "$1" >"$lab/site/text"
    site add .
    site commit --quiet --message "$1"
    site push --quiet "$lab/git/site.git" main
}

site_shows() {
    local host
    for host in "${hosts[@]}"; do equal "the site at $host" "$(page site '' "$host")" "$1"; done
}

connect_site() {
    git init --quiet --bare --initial-branch main "$lab/git/site.git"
    printf '#!/bin/sh\nGIT_PROJECT_ROOT=%s GIT_HTTP_EXPORT_ALL=1 exec git http-backend\n' "$lab/git" |
        install -D /dev/stdin "$lab/releases/cgi-bin/git"

    git init --quiet --initial-branch main "$lab/site"
    printf '%s\n' 'FROM busybox:stable' 'COPY text /text' 'RUN cat /text >/www/index.html' >"$lab/site/Dockerfile"
    cat >"$lab/site/holdfast.toml" <<END
app = "site"
image.build = {}
deploy.stable = "1s"
processes.web = { memory = "32Mi", ports = [8080], command = ["httpd", "-f", "-p", "8080", "-h", "/www"] }
routes = [{ process = "web", host = "site.apps.test" }]
END
    push "before any upgrade"
    holdfast git connect "$releases/cgi-bin/git/site.git" --branch main </dev/null
    eventually site_shows "before any upgrade"
}

earlier_apps() {
    push_images
    upload_certificate
    head -c 8M /dev/urandom >"$lab/known"
    deploy_shop
    deploy_notes files
    keep_noting files
    deploy_notes sleeper 'sleep_after = "10s"'
    connect_site

    eventually writers_go_on 0
    lasting_processes >"$lab/lasting"
    instances_of sleeper >"$lab/sleeper.instances"
    data_is_intact
    sleeper_wakes
    database_time >"$lab/moment.earlier"
}

# The checks.

instances_of() { holdfast ps --app "$1" --env prod --json | jq -er '.[] | "\(.id) \(.node)"' | sort; }

# Prints the first process of each instance of an app, with its start time. It fails if one of them does not run.
processes_of() {
    local instances instance host
    instances=$(instances_of "$1")
    while read -r instance host; do
        printf '%s on %s: ' "$instance" "$host"
        on "$host" "cut -d' ' -f1,2,22 /proc/\$(cat /var/lib/holdfast/{,node/}agent/instances/$instance/run/pid 2>/dev/null)/stat" </dev/null |
            grep '^[0-9]* (' || return
    done <<<"$instances"
}

# These have to stay the same from the first deploy until the upgrade is final.
lasting_processes() {
    processes_of shop
    processes_of files
    database_start
}

nothing_has_restarted() {
    equal "what runs" "$(lasting_processes)" "$(<"$lab/lasting")"
    equal "the number of connections that the writers have lost" "$(grep -c ^broken "$lab/reports" || true)" 0
}

# writers_go_on TIME: both writers have been acknowledged a row that they sent after that time.
writers_go_on() {
    equal "the number of writers" "$(awk -v time="$1" '$1 == "row" && $4 > time { print $3 }' "$lab/reports" | sort -u | wc -l)" 2
}

acknowledged_rows() { awk '$1 == "row" { print $2 }' "$lab/reports" | sort; }

rows_acknowledged_by() { awk -v time="$1" '$1 == "after" && $4 <= time { print $2 }' "$lab/reports" | sort; }

# has_all WHAT WANTED FOUND compares two files. It also fails if nothing is wanted, because that would prove nothing.
has_all() {
    [ -s "$2" ] || fail "there is nothing to look for in $1"
    equal "what is missing from $1" "$(comm -23 <(sort "$2") <(sort "$3") | head)" ""
}

has_all_rows() {
    local now
    now=$(database_time)
    eventually writers_go_on "$now"

    acknowledged_rows >"$lab/wanted"
    sql_in prod 'select id from orders' >"$lab/found"
    has_all "the database" "$lab/wanted" "$lab/found"
    echo "The database has all $(wc -l <"$lab/wanted") acknowledged rows."
}

# has_rows_until ENVIRONMENT FROM TO [REPORTS]: its database has all rows that were acknowledged by FROM, and none that was sent after TO.
# The writers of a recovered app add new rows. REPORTS is then a copy of the reports from before the recovery.
has_rows_until() {
    rows_acknowledged_by "$2" >"$lab/wanted"
    sql_in "$1" "select id from orders where sent <= $3" >"$lab/found"
    has_all "the database of $1" "$lab/wanted" "$lab/found"

    awk -v time="$3" '$1 == "row" && $4 > time { print $2 }' "${4:-$lab/reports}" | sort >"$lab/later"
    [ -s "$lab/later" ] || fail "no row was sent after $3"
    sql_in "$1" 'select id from orders' | sort >"$lab/all"
    equal "what $1 has from after $3" "$(comm -12 "$lab/later" "$lab/all" | head)" ""
    echo "$1 has $(wc -l <"$lab/found") rows: all $(wc -l <"$lab/wanted") acknowledged ones, and none of the $(wc -l <"$lab/later") later ones."
}

# has_files APP [NOTES]: its volume has the known file, and those notes or else all that the app has acknowledged.
has_files() {
    cp "${2:-$lab/$1.notes}" "$lab/wanted"
    page "$1" data/known | cmp - "$lab/known"
    page "$1" data/notes >"$lab/found"
    has_all "the volume of $1" "$lab/wanted" "$lab/found"
    echo "The volume of $1 has the known file, and all $(wc -l <"$lab/wanted") acknowledged notes."
}

has_more_notes_than() { [ "$(wc -l <"$lab/files.notes")" -gt "$1" ]; }

notes_go_on() { eventually has_more_notes_than $(($(wc -l <"$lab/files.notes") + 3)); }

data_is_intact() {
    has_all_rows
    notes_go_on
    has_files files
}

# Holdfast says so, and the host has no process of the sleeper.
sleeper_sleeps() {
    local instance host
    read -r instance host <"$lab/sleeper.instances"
    prints asleep holdfast status --app sleeper
    equal "the processes of the sleeper" "$(on "$host" "grep -ls $instance /proc/[0-9]*/cgroup | wc -l")" 0
}

# The first request has to be answered, by the instance that went to sleep.
sleeper_wakes() {
    eventually sleeper_sleeps
    add_note sleeper "${hosts[-1]}" || fail "the sleeper did not wake"
    sleeper_has_its_state
}

sleeper_has_its_state() {
    has_files sleeper
    page sleeper own-notes >"$lab/found"
    has_all "the sleeper's own files" "$lab/wanted" "$lab/found"
    equal "the instances of the sleeper" "$(instances_of sleeper)" "$(<"$lab/sleeper.instances")"
}

push_deploys() {
    push "$1"
    eventually site_shows "$1"
    holdfast wait converged --app site
}

# longest_pause TIME prints the longest time, in milliseconds, between two rows that were written after that time.
longest_pause() {
    awk -v time="$1" '$1 == "row" && $4 > time {
        if (last[$3] && $4 - last[$3] > longest) longest = $4 - last[$3]
        last[$3] = $4
    } END { print longest }' "$lab/reports"
}

runs_everywhere() {
    runs "$1"
    local host
    for host in "${hosts[@]}"; do
        equal "the builder on $host" "$(on "$host" "dpkg-query --show --showformat '\${Version}' holdfast-builder")" "$1"
        prints "^holdfast $1" on "$host" '/proc/$(systemctl show --value -p MainPID holdfast holdfast-node | sort -n | tail -n1)/exe --version'
    done
}

# disturbs_nothing VERSION ARGUMENT… runs `holdfast upgrade` with those arguments, after which all hosts have to run that version.
disturbs_nothing() {
    local site_before began started=$SECONDS
    site_before=$(processes_of site)
    began=$(database_time)
    : >"$lab/files.failures"

    typing yes holdfast upgrade "${@:2}"
    echo "That took $((SECONDS - started)) s. The longest time between two rows of a writer was $(longest_pause "$began") ms," \
        "and $(wc -l <"$lab/files.failures") notes were not acknowledged."
    echo $(((began + $(database_time)) / 2)) >"$lab/moment.midway"

    runs_everywhere "$1"
    data_is_intact
    nothing_has_restarted
    equal "what the site runs" "$(processes_of site)" "$site_before"
}

# work_goes_on TEXT deploys a push with that text. Manifests that have not changed must not restart anything under another version.
work_goes_on() {
    push_deploys "$1"
    local app
    for app in shop files sleeper; do deploy_manifest $app; done
    nothing_has_restarted
    sleeper_has_its_state
}

# The story.

is_archived() { holdfast volumes show db --app shop --env prod --json | jq -e --argjson time "$1" '.database.restorable[-1].to >= $time'; }

# Makes backups, and keeps a copy of the bucket as the earlier release has left it.
earlier_backups() {
    cp "$lab/files.notes" "$lab/files.backed-up"
    cp "$lab/sleeper.notes" "$lab/sleeper.backed-up"
    holdfast volumes backup data --app files
    date +%s.%N >"$lab/moment.files"
    holdfast volumes show data --app files --json | jq -er '.backups | max_by(.at).id' >"$lab/files.backup"
    holdfast volumes backup data --app sleeper
    holdfast cluster backup

    database_time >"$lab/moment.archived"
    eventually is_archived "$(<"$lab/moment.archived")"
    stop_bucket
    cp -a "$lab/bucket" "$lab/earlier-bucket"
    database_time >"$lab/moment.copied"
    start_bucket "$lab/bucket"
    holdfast backups
}

# The sleeper falls asleep under the earlier release, and the new one wakes it.
first_upgrade() {
    published "$new"
    eventually sleeper_sleeps
    disturbs_nothing "$new"
    mv "$lab/moment.midway" "$lab/moment.upgrading"
    sleeper_sleeps
    sleeper_wakes

    use_command_line "$new"
    work_goes_on "after the upgrade"
    database_time >"$lab/moment.unfinalised"
}

# Now it is the other way round. The new release also makes backups, which the earlier one has to carry on.
way_back() {
    holdfast volumes backup data --app files
    holdfast volumes backup db --app shop
    eventually sleeper_sleeps
    disturbs_nothing "$old" rollback
    sleeper_sleeps
    sleeper_wakes

    use_command_line "$old"
    work_goes_on "after going back"
    holdfast volumes verify data --app files
    holdfast volumes verify db --app shop
    database_time >"$lab/moment.back"
}

# This time the sleeper has visitors, and so it must not be stopped.
second_upgrade() {
    local before
    add_note sleeper
    keep_noting sleeper
    before=$(processes_of sleeper)
    disturbs_nothing "$new"
    equal "what the sleeper runs" "$(processes_of sleeper)" "$before"
    stop_noting sleeper
    sleeper_wakes

    use_command_line "$new"
    work_goes_on "after the second upgrade"
}

final_upgrade() {
    eventually sleeper_sleeps
    disturbs_nothing "$new" finalise
    refuses "no way back to $old" typing yes holdfast upgrade --to "$old"
    sleeper_sleeps
    sleeper_wakes
    work_goes_on "after finalising"
}

# restores_to MOMENT ENVIRONMENT restores a copy of the database to a moment that the story has recorded.
restores_to() {
    local time
    time=$(<"$lab/moment.$1")
    holdfast db restore --app shop --into "$2" --at "$(date --utc --date "@${time%???}.${time: -3}" +%FT%T.%3NZ)" </dev/null
    has_rows_until "$2" "$time" "$time"
    holdfast stop --app shop --env "$2"
}

restore_rows() {
    local moment
    for moment in earlier upgrading unfinalised back; do restores_to $moment $moment; done
    has_all_rows
    nothing_has_restarted
}

# The volume has what the earlier release has backed up, and no later note.
has_backed_up_files() {
    has_files files "$lab/files.backed-up"
    equal "the notes from after the backup" "$(awk -v time="$(<"$lab/moment.files")" '$1 > time' "$lab/found" | head)" ""
}

restore_files() {
    stop_noting files
    typing data holdfast volumes restore data --app files --backup "$(<"$lab/files.backup")" --reason "a test"
    holdfast wait converged --app files
    has_backed_up_files

    cp "$lab/files.backed-up" "$lab/files.notes"
    keep_noting files
}

# database_host primary|standby
database_host() { holdfast db --app shop | sed -n "s/^ *$1  *on \([a-z]*\).*/\1/p" | grep .; }

standby_is_ready() { prints "failover +safe now" holdfast db --app shop; }

primary_is_on() { equal "the host of the primary" "$(database_host primary)" "$1"; }

# The primary is still the process that the earlier release has started.
add_standby() {
    local started standby began
    started=$(database_start)
    sed -i '/^engine = /a standby = "automatic"' "$lab/shop.toml"
    deploy_manifest shop
    eventually standby_is_ready
    has_all_rows
    equal "the start of the database" "$(database_start)" "$started"

    standby=$(database_host standby)
    [ "$(database_host primary)" != "$standby" ] || fail "both copies are on $standby"
    began=$(database_time)
    typing db holdfast db promote --app shop --reason "a test"
    primary_is_on "$standby"
    has_all_rows
    echo "During the switchover, the longest time between two rows of a writer was $(longest_pause "$began") ms."

    # The archive now reaches from the earlier release across a switchover.
    database_time >"$lab/moment.switched"
    eventually standby_is_ready
    eventually is_archived $(($(<"$lab/moment.switched") + 1000))
    restores_to earlier earlier-again
    restores_to switched switched
}

host_of_files() { holdfast volumes show data --app files --json | jq -er .node; }

move_files() {
    local target=two
    [ "$(host_of_files)" != two ] || target=three
    notes_go_on
    : >"$lab/files.failures"

    holdfast move --app files --to $target --yes
    equal "the host of the volume" "$(host_of_files)" $target
    equal "the host of the app" "$(instances_of files | cut -d' ' -f2)" $target
    data_is_intact
    equal "what has failed during the move" "$(<"$lab/files.failures")" ""
}

lose_primary() {
    local primary standby began
    eventually standby_is_ready
    primary=$(database_host primary)
    standby=$(database_host standby)
    began=$(database_time)
    stop_noting files

    power_off "$primary"
    mapfile -t hosts < <(printf '%s\n' "${hosts[@]}" | grep -vx "$primary")
    eventually primary_is_on "$standby"
    eventually database_time
    has_all_rows
    echo "During the failover, the longest time between two rows of a writer was $(longest_pause "$began") ms."
}

# All machines are lost, and the bucket is as it was before the first upgrade.
lose_everything() {
    local host
    for host in "${hosts[@]}"; do power_off "$host"; done
    cp "$lab/reports" "$lab/reports.lost"
    stop_bucket
    start_bucket "$lab/earlier-bucket"
    # Without its repository, the site can only come back from the image in the backup.
    mv "$lab/git" "$lab/git.away"
}

# These are the steps of docs/runbooks/machine-lost.md.
recover_on_new_machine() {
    power_on four
    hosts=(four)
    await_boot four
    on four "curl -fsS --remote-name-all $releases/download/v$new/{holdfast,holdfast-builder}_${new}_amd64.deb &&
        apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -qq ./holdfast*.deb >/dev/null"
    on four 'umask 077 && cat >recovery.key' <"$lab/recovery.key"
    on four systemctl stop holdfast
    on four "${store_access[*]} holdfast backups list $store --key-file recovery.key"
    on four "${store_access[*]} holdfast backups recover $store --key-file recovery.key --data-dir /var/lib/holdfast"
    configure four up.toml
    on four systemctl start holdfast
    holdfast setup root@four --yes
}

recover_earlier_backup() {
    lose_everything
    recover_on_new_machine

    local app now
    for app in shop files sleeper site; do holdfast wait converged --app $app; done
    runs_everywhere "$new"
    has_rows_until prod "$(<"$lab/moment.archived")" "$(<"$lab/moment.copied")" "$lab/reports.lost"
    has_backed_up_files
    has_files sleeper "$lab/sleeper.backed-up"
    site_shows "before any upgrade"
    now=$(database_time)
    eventually writers_go_on "$now"

    # A recovery pauses deploys from Git, and its log has the format of the earlier release.
    mv "$lab/git.away" "$lab/git"
    holdfast git resume --app site
    push_deploys "after the recovery"
    prints "Finalised Holdfast $new" typing yes holdfast upgrade finalise
}
