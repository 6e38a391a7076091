//! Stand-ins for images of Docker Hub, made from the programs of this machine, because tests have no network.

use crate::{Database, Debian, Failure, Outcome, Programs, Registry, image::run};
use std::{path::Path, process::Command};

const PATH: &str = "--config.env=PATH=/usr/local/bin:/usr/sbin:/usr/bin";

/// Reads the variables and the directory of first statements that the official image does.
const MARIADB: &str = r#"#!/bin/sh
set -e
set -- --user=nobody --datadir=/var/lib/mysql --innodb-log-file-size=4M --innodb-buffer-pool-size=16M
: >/tmp/init.sql
if [ ! -d /var/lib/mysql/mysql ]; then
    mariadb-install-db --no-defaults "$@" --skip-test-db --force >/dev/null
    cat - /docker-entrypoint-initdb.d/*.sql >/tmp/init.sql <<END
CREATE DATABASE $MARIADB_DATABASE;
GRANT ALL ON $MARIADB_DATABASE.* TO $MARIADB_USER IDENTIFIED BY '$(cat "$MARIADB_PASSWORD_FILE")';
USE $MARIADB_DATABASE;
END
fi
exec mariadbd --no-defaults "$@" --init-file=/tmp/init.sql --skip-name-resolve --socket=/tmp/socket
"#;

const NGINX: &str =
    "daemon off; error_log stderr; events {}\nhttp { access_log off; include conf.d/*.conf; }\n";

impl Registry {
    /// Adds a stand-in for an image, as in `redis:7`. It has the version of this machine, whatever the tag is.
    ///
    /// # Errors
    /// There is no such stand-in, its program is not installed, or a tool fails.
    pub fn add_stand_in(&self, image: &str) -> Outcome {
        self.add(image, build)
    }

    /// Adds or replaces `debian:12-slim`. It has these packages already, and its `apt-get` does nothing.
    ///
    /// # Errors
    /// A package is not installed, or a tool fails.
    pub fn add_debian(&self, packages: &[&str]) -> Outcome {
        let files = [("/usr/local/bin/apt-get", "#!/bin/sh\n", 0o755)];
        let image = Debian { packages, files: &files, config: &[PATH] };
        self.add("debian:12-slim", |_, layout, tag| image.build(layout, tag))
    }

    fn add(&self, image: &str, build: impl FnOnce(&str, &Path, &str) -> Outcome) -> Outcome {
        let (name, tag) = image.split_once(':').ok_or_else(|| Failure(format!("{image} has no tag")))?;
        let dir = tempfile::tempdir().map_err(|error| Failure::new("make a directory", error))?;
        let layout = dir.path().join("layout");
        build(name, &layout, tag)?;
        let path = if name.contains('/') { name.to_owned() } else { format!("library/{name}") };
        self.push(&layout, tag, &path).map(drop)
    }
}

fn build(name: &str, layout: &Path, tag: &str) -> Outcome {
    let image = match name {
        "postgres" => {
            Database::Postgres.build(layout)?;
            let from = format!("{}:postgres", layout.display());
            let arguments = ["config", "--image", &from, "--tag", tag, "--config.exposedports=5432/tcp"];
            return run(Command::new("umoci").args(arguments)).map(drop);
        }
        "mariadb" => {
            let image = Debian {
                packages: &["mariadb-server-core", "mariadb-client-core"],
                files: &[("/entry.sh", MARIADB, 0o755)],
                config: &[PATH, "--config.cmd=/entry.sh", "--config.exposedports=3306/tcp"],
            };
            return image.build(layout, tag);
        }
        "busybox" => Programs { programs: &["/bin/true"], config: &[PATH], ..Programs::default() },
        "redis" => Programs {
            programs: &["/usr/bin/redis-server", "/usr/bin/redis-cli"],
            config: &[
                PATH,
                "--config.cmd=redis-server",
                "--config.cmd=--protected-mode",
                "--config.cmd=no",
                "--config.volume=/data",
                "--config.workingdir=/data",
                "--config.exposedports=6379/tcp",
            ],
            ..Programs::default()
        },
        "nginx" => Programs {
            programs: &["/usr/sbin/nginx"],
            data: &["/etc/nginx/fastcgi_params"],
            files: &[
                ("/etc/nginx/nginx.conf", NGINX, 0o644),
                ("/etc/passwd", "root:x:0:0::/:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n", 0o644),
                ("/etc/group", "root:x:0:\nnogroup:x:65534:\n", 0o644),
                ("/var/lib/nginx/.keep", "", 0o644),
            ],
            config: &[PATH, "--config.cmd=nginx", "--config.exposedports=80/tcp"],
        },
        "haproxy" => Programs {
            programs: &["/usr/sbin/haproxy"],
            config: &[
                PATH,
                "--config.cmd=haproxy",
                "--config.cmd=-db",
                "--config.cmd=-f",
                "--config.cmd=/usr/local/etc/haproxy/haproxy.cfg",
            ],
            ..Programs::default()
        },
        "prom/prometheus" => Programs {
            programs: &["/usr/bin/prometheus"],
            data: &["/usr/share/prometheus/web"],
            config: &[PATH, "--config.entrypoint=prometheus", "--config.exposedports=9090/tcp"],
            ..Programs::default()
        },
        _ => return Err(Failure(format!("there is no stand-in for {name}"))),
    };
    image.build(layout, tag)
}

/// The OCI layout of `scripts/postgres-images.sh`, whose tags are major versions.
pub fn postgres_layout() -> std::path::PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR").trim_end_matches("crates/dev/testkit")).join("target/postgres")
}

/// The reference of an image in [`postgres_layout`].
pub fn postgres_image(version: u32) -> String {
    format!("oci:{}:{version}", postgres_layout().display())
}
