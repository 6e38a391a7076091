# shellcheck shell=bash
# In the guest of scripts/guest-test.sh. Real programs in user namespaces: nginx with its logs linked to /dev/stdout,
# PostgreSQL and MariaDB with volumes, apt-get install, and a user id of 1000650000.
set -x
holdfast up --name one --data-dir "$HOME/one" --acme-directory off --node-lease 1h >"$HOME/one.log" 2>&1 &
eventually says '*one*active*' holdfast nodes
mkdir "$HOME/backups"
holdfast volumes store set "$HOME/backups" >/dev/null

apply() { # APP < the manifest from its processes on
    { printf 'app = "%s"\nimage = "oci:%s/image:debian"\ndeploy = { stable = "1s", deadline = "20m" }\n' "$1" "$HOME"; cat; } >"$HOME/$1.toml"
    holdfast apply -f "$HOME/$1.toml" --yes --timeout 20m
}
within() { # APP PROCESS SCRIPT
    holdfast exec --app "$1" "$2" -- bash -ec "$3" </dev/null
}

apply site <<'TOML'
[processes.nginx]
memory = "128Mi"
ports = [80]
command = ["nginx", "-g", "daemon off;"]
[processes.tools]
memory = "256Mi"
command = ["sleep", "1d"]
[processes.large]
memory = "32Mi"
user = "1000650000:1000650000"
command = ["sh", "-ec", "rm -r /srv/own/deep; echo kept >/srv/kept/file; echo I am $(id -u) >/dev/stdout; exec sleep 1d"]
[[volumes]]
name = "kept"
process = "large"
path = "/srv/kept"
size = "32Mi"
TOML
expect "nginx" "$(within site tools 'exec 3<>/dev/tcp/nginx/80; printf "GET /?mark HTTP/1.0\r\n\r\n" >&3; cat <&3')" '*200 OK*'
eventually says '*GET /?mark*' holdfast logs --app site
eventually says '*I am 1000650000*' holdfast logs --app site
expect "the volume of the large user" "$(within site large 'stat -c %u /srv/kept/file; ping -c1 127.0.0.1 >/dev/null')" 1000650000
expect "its owner on disk" "$(find "$HOME/one" -path '*/data/file' -not -path '*/instances/*' -printf '%U\n' | sort -u)" 1000650000
within site tools 'apt-get update -qq; DEBIAN_FRONTEND=noninteractive apt-get install -y -qq cron; rm -r /srv/own'
expect "the installed package" "$(within site tools 'stat -c "%U %G %a" /usr/bin/crontab')" 'root crontab 2755'
expect "the block devices" "$(within site tools 'find /sys/block /sys/dev/block /sys/devices/virtual/block -mindepth 1')" ''

apply data <<'TOML'
[processes.postgres]
memory = "256Mi"
user = "postgres"
ports = [5432]
env = { PATH = "/usr/lib/postgresql/15/bin:/usr/bin", PGDATA = "/var/lib/postgresql/data" }
command = ["sh", "-ec", "[ -e $PGDATA ] || initdb --no-sync --auth trust; exec postgres -h '*' -k /tmp"]
health = { type = "tcp", grace = "15m" }
[processes.mariadb]
memory = "384Mi"
ports = [3306]
command = ["sh", "-ec", "[ -e /var/lib/mysql/mysql ] || mariadb-install-db --user=mysql; install -d -o mysql /run/mysqld; exec mariadbd --user=mysql --bind-address=*"]
health = { type = "tcp", grace = "15m" }
[[volumes]]
name = "postgres"
process = "postgres"
path = "/var/lib/postgresql"
size = "256Mi"
backup = { every = "24h", keep = 2, verify = ["sh", "-ec", "pg_ctl start -t 300 -o '-k /tmp'; psql -h /tmp -c 'table kept'"] }
[[volumes]]
name = "mariadb"
process = "mariadb"
path = "/var/lib/mysql"
size = "512Mi"
TOML
within data postgres "psql -h /tmp -c 'create table kept as select 53 as number'"
within data mariadb "mariadb -e 'create table test.kept as select 53 as number'"
holdfast restart --app data --timeout 20m
expect "PostgreSQL's row" "$(within data postgres "psql -h /tmp -Atc 'table kept'")" 53
expect "MariaDB's row" "$(within data mariadb "mariadb -Ne 'select * from test.kept'")" 53
holdfast volumes backup postgres --app data
holdfast volumes verify postgres --app data

# The real user id of every process of every instance, as the host sees it.
users=$({ grep -ls '/ins_' /proc/[0-9]*/cgroup || :; } | sed 's/cgroup$/status/' | xargs awk '/^Uid:/ { print $2 }' | sort -nu)
expect "the lowest user id on the host" "$(( $(head -1 <<<"$users") >= 600000000 ))" 1
expect "the number of ranges" "$(awk '{ print int($1 / 262144) }' <<<"$users" | uniq | wc -l)" 2
