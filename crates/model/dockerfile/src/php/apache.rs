//! The configuration of Apache and of PHP.
//!
//! PHP runs as a module of Apache. So one program gets the signals and the variables, and `.htaccess` works.

use super::{composer::Composer, setup::Setup, version::Release};
use crate::{source::Source, syntax::write_file};

/// The command that starts the server.
pub(super) const COMMAND: &str = "apache2 -DFOREGROUND";
/// The requests that are handled at once, unless `WEB_CONCURRENCY` is set. This many fit into the default memory.
pub(super) const WORKERS: u32 = 12;

/// The addresses from which the edge connects, as `docs/guides/visitor-address.md` gives them.
const EDGE_ADDRESSES: &str = "10.255.255.255 fd68:6f6c:6465::1";

/// The files of a project that are not for visitors, although they lie beside its scripts.
const PRIVATE_FILES: [&str; 4] = [
    r"^/(node_modules/|(app|package|package-lock)\.json$|Procfile$|Dockerfile$)",
    r"/((composer|auth)\.json|error_log|id_(rsa|dsa|ecdsa|ed25519))$",
    r"\.(lock|toml|ya?ml|ini|inc|env|key|log|sql|db|sqlite3?)(-wal|-shm|-journal|\.(gz|bz2|xz|zip|[0-9]+))?$",
    r"(\.(bak|old|orig|swp)|~)$",
];

/// These lines follow Debian's `php.ini` for production. The limit of uploads is that of the edge.
const PHP_INI: &str = "\
display_errors = Off
log_errors = On
expose_php = Off
variables_order = EGPCS
upload_max_filesize = 100M
post_max_size = 100M
session.save_path = /tmp
session.gc_probability = 1";

/// Runs before each script. Frameworks build their links from these entries, so they need no list of trusted proxies.
const PREPEND: &str = r#"<?php
$_SERVER += array_diff_key($_ENV, ["HTTP_PROXY" => 0]);
if (($_SERVER["HTTP_X_FORWARDED_PROTO"] ?? "") === "https") {
    $_SERVER["HTTPS"] = "on";
    $_SERVER["REQUEST_SCHEME"] = "https";
    $_SERVER["SERVER_PORT"] = (string) (parse_url("//" . ($_SERVER["HTTP_HOST"] ?? ""), PHP_URL_PORT) ?: 443);
}"#;

/// The instructions that configure PHP, for the server and for the command line alike.
pub(super) fn php_instructions(release: &Release) -> String {
    let ini = write_file(&format!("/etc/php/{}/mods-available/holdfast.ini", release.php), PHP_INI);
    format!("{ini}RUN a2enmod -q rewrite headers expires remoteip && phpenmod holdfast\n")
}

/// The instructions that make Apache serve the folder `root` of the project.
pub(super) fn server_instructions(
    source: &Source<'_>,
    composer: Option<&Composer>,
    release: &Release,
    root: &str,
    setup: &Setup,
) -> String {
    let path = if root == "." { "/app".to_owned() } else { format!("/app/{root}") };

    let mut rules = String::new();
    if source.has(&format!("{root}/index.php")) {
        rules += "FallbackResource /index.php\n";
    }
    if root == "." {
        for pattern in PRIVATE_FILES {
            rules += &format!("RedirectMatch 404 (?i){pattern}\n");
        }
        if let Some(composer) = composer {
            rules += &format!("RedirectMatch 404 ^/{}/\n", composer.vendor_dir());
        }
    }
    if let Some(folder) = setup.uploads_folder {
        rules += &format!(
            "<Directory {path}/{folder}>\n  AllowOverride None\n  php_admin_flag engine off\n</Directory>\n"
        );
    }

    // An idle connection of the edge would occupy a worker, so `KeepAlive` is off.
    let config = format!(
        r#"IncludeOptional mods-enabled/*.load
Include mods-enabled/mime.conf
Include mods-enabled/deflate.conf
Include mods-enabled/php*.conf
ServerName localhost
ServerTokens Prod
TraceEnable Off
Listen ${{PORT}}
DefaultRuntimeDir /tmp
PidFile /tmp/apache2.pid
ErrorLog /dev/stderr
KeepAlive Off
StartServers 2
MaxRequestWorkers ${{WEB_CONCURRENCY}}
RemoteIPHeader X-Forwarded-For
RemoteIPInternalProxy {EDGE_ADDRESSES}
SetEnvIf X-Forwarded-Proto ^https$ HTTPS=on
php_value auto_prepend_file /etc/php/prepend.php
DocumentRoot {path}
DirectoryIndex index.php index.html
<Directory />
  AllowOverride None
  Require all denied
</Directory>
<Directory {path}>
  Options FollowSymLinks
  AllowOverride All
  CGIPassAuth On
  Require all granted
</Directory>
RedirectMatch 404 /\.(?!well-known/)
{rules}"#
    );

    let mut text =
        "# Apache runs without root. It tells PHP the visitor's address and scheme, which the edge sends.\n"
            .to_owned();
    text += &write_file("/etc/apache2/apache2.conf", &config);
    text += &write_file("/etc/php/prepend.php", PREPEND);

    // PHP itself reads `.user.ini` only under FastCGI.
    if source.has(&format!("{root}/.user.ini")) {
        text += &format!("RUN ln -s {path}/.user.ini /etc/php/{}/apache2/conf.d/99-user.ini\n", release.php);
    }
    text
}
