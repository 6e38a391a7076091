//! Images of real servers, built as their container guides describe, with a probe for each.

use holdfast_testkit::Debian;

/// One server.
pub struct Recipe {
    /// The recipe's app in `docs/guides/apps.md`.
    pub app: &'static str,
    /// The packages, files and configuration of its image.
    pub image: Debian<'static>,
    /// The probe request.
    pub request: &'static [u8],
    /// Bytes that the response must contain.
    pub response: &'static [u8],
    /// What it stores for its users, if anything.
    pub data: Option<Data>,
}

/// Scripts for a server's instance.
pub struct Data {
    /// Stores the word `kept`.
    pub write: &'static str,
    /// Prints what was stored.
    pub read: &'static str,
}

/// Like the official image: runs `initdb` on first start, then runs the server as `postgres`.
const POSTGRES: &str = r#"#!/bin/sh
set -e
export PGDATA=/var/lib/postgresql/data PATH="$PATH:$(echo /usr/lib/postgresql/*/bin)"
as="setpriv --reuid postgres --regid postgres --init-groups"
mkdir -p "$PGDATA" /run/postgresql
chown postgres:postgres "$PGDATA" /run/postgresql
if [ ! -s "$PGDATA/PG_VERSION" ]; then
    $as initdb --auth trust >/dev/null
    echo "host all all all trust" >>"$PGDATA/pg_hba.conf"
fi
[ "$1" = postgres ] && shift
if [ -n "$TLS_NAME" ]; then
    $as openssl req -config /dev/null -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj "/CN=$TLS_NAME" \
        -keyout "$PGDATA/server.key" -out "$PGDATA/server.crt"
    set -- -c ssl=on -c cluster_name="$TLS_NAME" "$@"
fi
exec $as postgres -c listen_addresses='*' "$@"
"#;

const MARIADB: &str = r#"#!/bin/sh
set -e
mkdir -p /run/mysqld /var/lib/mysql
chown mysql:mysql /run/mysqld /var/lib/mysql
[ -d /var/lib/mysql/mysql ] || mariadb-install-db --user=mysql >/dev/null
exec mariadbd --user=mysql --bind-address='*' "$@"
"#;

/// Redis needs a writable directory: it refuses to shut down if it cannot save.
const REDIS: &str = r#"#!/bin/sh
set -e
install -d -o redis -g redis /var/lib/redis
cd /var/lib/redis
exec setpriv --reuid redis --regid redis --clear-groups "$@" --protected-mode no
"#;

/// Runs Postfix in the foreground, logging to stdout (see `MAILLOG_README`).
const POSTFIX: &str = r#"#!/bin/sh
set -e
cd /etc/postfix
[ -e main.cf ] || cp /usr/share/postfix/main.cf.debian main.cf
[ -e master.cf ] || cp /usr/share/postfix/master.cf.dist master.cf
postconf -e maillog_file=/dev/stdout inet_interfaces=all
newaliases || true
exec postfix start-fg
"#;

const DJANGO: &str = r#"from django.conf import settings
settings.configure(ROOT_URLCONF=__name__, SECRET_KEY="only-for-this-test", ALLOWED_HOSTS=["shop.example"])
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path
urlpatterns = [path("up", lambda request: HttpResponse("ok\n"))]
application = get_wsgi_application()
"#;

const NGINX: &str = "server { listen 80; location / { return 200 ok; } }\n";

const HAPROXY: &str = "defaults\n  mode http\n  timeout connect 5s\n  timeout client 30s\n  timeout server 30s\n\
                       frontend web\n  bind *:8080\n  http-request return status 200 content-type text/plain string ok\n";

const SSL_REQUEST: &[u8] = &[0, 0, 0, 8, 4, 210, 22, 47];
const HTTP_GET: &[u8] = b"GET / HTTP/1.1\r\nHost: shop.example\r\nConnection: close\r\n\r\n";
const MQTT_CONNECT: &[u8] =
    &[0x10, 16, 0, 4, b'M', b'Q', b'T', b'T', 4, 2, 0, 60, 0, 4, b't', b'e', b's', b't'];

const fn recipe(
    app: &'static str,
    packages: &'static [&'static str],
    files: &'static [(&'static str, &'static str, u32)],
    config: &'static [&'static str],
    request: &'static [u8],
    response: &'static [u8],
) -> Recipe {
    Recipe { app, image: Debian { packages, files, config }, request, response, data: None }
}

impl Recipe {
    const fn storing(self, write: &'static str, read: &'static str) -> Self {
        Self { data: Some(Data { write, read }), ..self }
    }
}

/// One recipe for each app in `docs/guides/apps.md`.
pub const RECIPES: &[Recipe] = &[
    recipe(
        "postgres",
        &["postgresql", "util-linux"],
        &[("/entry.sh", POSTGRES, 0o755)],
        &["--config.entrypoint=/entry.sh", "--config.cmd=postgres", "--config.stopsignal=SIGINT"],
        SSL_REQUEST,
        b"N",
    )
    .storing(
        r#"/usr/lib/postgresql/*/bin/psql -U postgres -c "create table words as select 'kept'""#,
        "/usr/lib/postgresql/*/bin/psql -U postgres -c 'table words'",
    ),
    recipe(
        "mariadb",
        &["mariadb-server"],
        &[("/entry.sh", MARIADB, 0o755)],
        &["--config.entrypoint=/entry.sh"],
        b"",
        b"MariaDB",
    )
    .storing(
        r#"mariadb -e "create database shop; create table shop.words select 'kept'""#,
        "mariadb -e 'select * from shop.words'",
    ),
    recipe(
        "redis",
        &["redis-server", "util-linux"],
        &[("/entry.sh", REDIS, 0o755)],
        &["--config.entrypoint=/entry.sh", "--config.cmd=redis-server"],
        b"PING\r\n",
        b"+PONG",
    )
    .storing("redis-cli set word kept && redis-cli save", "redis-cli get word"),
    recipe(
        "memcached",
        &["memcached"],
        &[],
        &["--config.cmd=memcached", "--config.user=memcache"],
        b"set word 0 0 4\r\ngone\r\n",
        b"STORED",
    ),
    recipe(
        "mosquitto",
        &["mosquitto"],
        &[],
        &["--config.cmd=mosquitto", "--config.cmd=-c", "--config.cmd=/mosquitto/config/mosquitto.conf"],
        MQTT_CONNECT,
        &[0x20, 2, 0, 0],
    ),
    recipe("nats", &["nats-server"], &[], &["--config.cmd=nats-server"], b"", b"INFO "),
    recipe(
        "postfix",
        &["postfix"],
        &[("/entry.sh", POSTFIX, 0o755)],
        &["--config.entrypoint=/entry.sh"],
        b"",
        b"220 ",
    ),
    recipe(
        "nginx",
        &["nginx-light"],
        &[("/etc/nginx/conf.d/web.conf", NGINX, 0o644)],
        &["--config.cmd=nginx", "--config.cmd=-g", "--config.cmd=daemon off;", "--config.stopsignal=SIGQUIT"],
        HTTP_GET,
        b"HTTP/1.1 200",
    ),
    recipe(
        "haproxy",
        &["haproxy"],
        &[("/etc/haproxy/haproxy.cfg", HAPROXY, 0o644)],
        &[
            "--config.cmd=haproxy",
            "--config.cmd=-W",
            "--config.cmd=-db",
            "--config.cmd=-f",
            "--config.cmd=/etc/haproxy/haproxy.cfg",
            "--config.stopsignal=SIGUSR1",
        ],
        HTTP_GET,
        b"HTTP/1.1 200",
    ),
    recipe(
        "django",
        &["gunicorn", "python3-django"],
        &[("/srv/shop.py", DJANGO, 0o644)],
        &[
            "--config.workingdir=/srv",
            "--config.user=www-data",
            "--config.cmd=gunicorn",
            "--config.cmd=--bind=0.0.0.0:8000",
            "--config.cmd=shop:application",
        ],
        b"GET /up HTTP/1.1\r\nHost: shop.example\r\nConnection: close\r\n\r\n",
        b"HTTP/1.1 200",
    ),
];
