//! The packages of Debian that give a project PHP and its extensions.

use super::{composer::Composer, version::Release};
use crate::error::GenerateError;
use std::collections::BTreeSet;

/// The extensions that are a part of PHP itself or of its common package.
const BUILT_IN: &str = "calendar core ctype date exif ffi fileinfo filter ftp gettext hash iconv json libxml openssl \
    pcntl pcre pdo phar posix random reflection session shmop sockets sodium spl standard sysvmsg sysvsem sysvshm \
    tokenizer zlib";

/// The extensions that have a package of their own name in every release.
const SAME_NAME: &str = "amqp apcu ast bcmath bz2 curl dba ds enchant gd gearman gmagick gmp gnupg igbinary imagick \
    intl ldap mailparse maxminddb mbstring mcrypt memcache memcached mongodb msgpack oauth odbc opcache pgsql pspell \
    readline redis rrd snmp soap solr sqlite3 ssh2 stomp tidy uploadprogress uuid xml xmlrpc yaml zip zmq";

/// A package whose name differs from that of its extensions, or that only one release has.
struct Package {
    name: &'static str,
    extensions: &'static str,
    only_for_php: Option<&'static str>,
}

const OTHER_PACKAGES: &[Package] = &[
    Package { name: "xml", extensions: "dom simplexml xmlreader xmlwriter xsl", only_for_php: None },
    Package { name: "mysql", extensions: "mysqli mysqlnd pdo_mysql", only_for_php: None },
    Package { name: "pgsql", extensions: "pdo_pgsql", only_for_php: None },
    Package { name: "sqlite3", extensions: "pdo_sqlite", only_for_php: None },
    Package { name: "odbc", extensions: "pdo_odbc", only_for_php: None },
    Package { name: "sybase", extensions: "pdo_dblib", only_for_php: None },
    Package { name: "interbase", extensions: "pdo_firebird", only_for_php: None },
    Package { name: "opcache", extensions: "zend-opcache", only_for_php: None },
    Package { name: "imap", extensions: "imap", only_for_php: Some("8.2") },
    Package { name: "inotify", extensions: "inotify", only_for_php: Some("8.4") },
    Package { name: "zstd", extensions: "zstd", only_for_php: Some("8.4") },
];

/// The packages that every image gets. Few projects declare them, and a variable can choose any of the databases.
const USUAL: &str = "bcmath curl intl mbstring mysql opcache pgsql sqlite3 xml zip";

/// The libraries that need GD or another library for images, and so require neither.
const USERS_OF_GD: [&str; 3] = ["intervention/image", "imagine/imagine", "dompdf/dompdf"];

/// The packages to install. `configured` are the packages of extensions that a framework's configuration needs.
pub(super) fn debian_packages(
    composer: Option<&Composer>,
    release: &Release,
    configured: &[&'static str],
) -> Result<Vec<String>, GenerateError> {
    let php = release.php;
    let mut packages =
        vec!["ca-certificates".to_owned(), "apache2".to_owned(), format!("libapache2-mod-php{php}")];
    let mut suffixes: BTreeSet<&str> = USUAL.split(' ').chain(configured.iter().copied()).collect();

    // A project without Composer has no way to ask for GD.
    if composer.is_none_or(|composer| USERS_OF_GD.iter().any(|library| composer.has(library))) {
        suffixes.insert("gd");
    }

    if let Some(composer) = composer {
        // Composer clones a package that has no archive, or whose download fails.
        packages.extend(["composer", "git", "unzip"].map(str::to_owned));
        suffixes.extend(required_packages(composer, release)?);
    }

    packages.extend(suffixes.iter().map(|suffix| format!("php{php}-{suffix}")));
    Ok(packages)
}

fn required_packages(composer: &Composer, release: &Release) -> Result<Vec<&'static str>, GenerateError> {
    let mut suffixes = Vec::new();
    for extension in composer.extensions() {
        let name = extension.trim_start_matches("ext-").to_ascii_lowercase();
        if let Some(suffix) = package_of(&name, release) {
            suffixes.push(suffix);
        } else if !BUILT_IN.split(' ').any(|it| it == name) && !composer.does_without(extension) {
            let requirements = composer.requirements(extension);
            return Err(GenerateError::UnavailablePhpExtension {
                origin: requirements.first().map_or("composer.json", |it| it.origin).to_owned(),
                extension: extension.to_owned(),
                php: release.php,
            });
        }
    }
    Ok(suffixes)
}

fn package_of(extension: &str, release: &Release) -> Option<&'static str> {
    for package in OTHER_PACKAGES {
        let is_available = package.only_for_php.is_none_or(|php| php == release.php);
        if is_available && package.extensions.split(' ').any(|it| it == extension) {
            return Some(package.name);
        }
    }
    SAME_NAME.split(' ').find(|name| *name == extension)
}
