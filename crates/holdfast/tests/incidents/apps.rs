//! The image and the manifests of the apps that these tests break.

use holdfast_testkit::{Debian, Outcome, postgres_image};
use std::path::Path;

/// nginx passes all requests to Gunicorn's socket.
const NGINX: &str = "daemon off; user root; error_log stderr; events {}
http { access_log off; server { listen 8000; location / { proxy_pass http://unix:/tmp/app.sock; } } }
";

/// Gunicorn with `counter.py`, and nginx, Redis and SQLite's shell.
const IMAGE: Debian<'static> = Debian {
    packages: &["gunicorn", "python3-psycopg2", "python3-redis", "redis-server", "nginx-light", "sqlite3"],
    files: &[("/srv/counter.py", include_str!("counter.py"), 0o644), ("/srv/nginx.conf", NGINX, 0o644)],
    config: &[
        "--config.env=PATH=/usr/sbin:/usr/bin",
        "--config.workingdir=/srv",
        "--config.cmd=gunicorn",
        "--config.cmd=--bind=0.0.0.0:8000",
        "--config.cmd=--threads=4",
        "--config.cmd=--preload",
        "--config.cmd=counter:application",
    ],
};

/// A volume for the app's settings, page and SQLite file. Other files are gone after a restart of the process.
pub const VOLUME: &str = "
env.DATA = '/data'

[[volumes]]
name = 'data'
process = 'web'
path = '/data'
size = '32Mi'
disposable = true
";

/// Redis keeps the count.
pub const REDIS: &str = "
env.REDIS_HOST = 'redis'
depends_on = ['redis']

[processes.redis]
command = ['redis-server', '--protected-mode', 'no', '--save', '']
memory = '32Mi'
ports = [6379]
";

/// A process without a route, which the page does not need, and which is not started again.
pub const QUEUE: &str = "
[processes.queue]
command = ['redis-server', '--pidfile', '/tmp/redis.pid']
memory = '32Mi'
restart = 'no'
";

/// nginx stands before Gunicorn.
pub const BEHIND_NGINX: &str = "
command = ['sh', '-c', 'gunicorn --daemon --bind=unix:/tmp/app.sock counter:application; exec nginx -c /srv/nginx.conf']
";

/// A managed PostgreSQL keeps the count.
pub fn postgres() -> String {
    format!(
        "
[databases.db]
engine = 'postgres'
version = 18
image = '{}'
size = '1Gi'
settings = {{ max_connections = 15 }}
",
        postgres_image(18)
    )
}

/// Adds the image to an OCI layout, and returns its reference.
pub fn build_image(layout: &Path) -> Outcome<String> {
    IMAGE.build(layout, "counter")?;
    Ok(format!("oci:{}:counter", layout.display()))
}

/// The manifest of an app at `APP.localhost`. `rest` continues the table of its process `web`.
pub fn manifest(app: &str, image: &str, rest: &str) -> String {
    format!(
        "app = '{app}'
image = '{image}'
routes = [{{ process = 'web' }}]

[processes.web]
memory = '96Mi'
ports = [8000]
{rest}"
    )
}

/// The same manifest, with a deploy that ends as soon as the app is ready.
pub fn with_fast_deploy(manifest: &str) -> String {
    format!("deploy.stable = '200ms'\n{manifest}")
}
