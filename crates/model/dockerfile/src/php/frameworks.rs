//! The frameworks of PHP, one row each.

use super::{composer::Composer, laravel, setup::Setup, symfony, version::OutdatedBelow};
use crate::{error::GenerateError, source::Source};

/// Reads from the configuration of a project what its app needs.
type ReadConfig = fn(&Source<'_>, &Composer, &mut Setup) -> Result<(), GenerateError>;

pub(super) struct Framework {
    pub name: &'static str,
    package: &'static str,
    /// A file that an app of the framework has, and a project that only uses its package does not.
    pub marker: Option<&'static str>,
    /// The folder that is public. Absent means that the framework has no rule.
    pub document_root: Option<&'static str>,
    /// The first major version that runs on the newest PHP without deprecations.
    current_major: Option<u32>,
    /// The variables of the image that choose production, as `NAME=value`.
    image_env: &'static str,
    /// The secret that signs or encrypts cookies.
    secret: Option<&'static str>,
    /// The files that the framework writes on a developer's machine, as ignore rules.
    local_files: &'static str,
    /// The directories that the framework expects to exist.
    directories: &'static str,
    /// The command that runs before the web server, when the variables are known.
    pub before_start: Option<&'static str>,
    read_config: Option<ReadConfig>,
}

const PLAIN: Framework = Framework {
    name: "",
    package: "",
    marker: None,
    document_root: None,
    current_major: None,
    image_env: "",
    secret: None,
    local_files: "",
    directories: "",
    before_start: None,
    read_config: None,
};

static FRAMEWORKS: [Framework; 4] = [
    Framework {
        name: "Laravel",
        package: "laravel/framework",
        marker: Some("artisan"),
        document_root: Some("public"),
        current_major: Some(11),
        image_env: "APP_ENV=production APP_DEBUG=false LOG_CHANNEL=stderr",
        secret: Some(laravel::KEY),
        // With `public/hot`, the pages would load their assets from Vite's development server.
        local_files: "public/hot public/storage bootstrap/cache/*.php database/*.sqlite* storage/*.key \
            storage/framework storage/logs",
        directories: "bootstrap/cache storage/app/public storage/logs storage/framework/cache/data \
            storage/framework/sessions storage/framework/views",
        before_start: Some("php artisan config:cache"),
        read_config: Some(laravel::read_config),
    },
    Framework {
        name: "Symfony",
        package: "symfony/framework-bundle",
        marker: Some("bin/console"),
        current_major: Some(6),
        image_env: "APP_ENV=prod APP_DEBUG=0",
        secret: Some("APP_SECRET"),
        local_files: "var public/bundles config/secrets/*/*.decrypt.private.php",
        directories: "var",
        read_config: Some(symfony::read_config),
        ..PLAIN
    },
    Framework {
        name: "CakePHP",
        package: "cakephp/cakephp",
        marker: Some("bin/cake"),
        document_root: Some("webroot"),
        current_major: Some(5),
        image_env: "DEBUG=false",
        secret: Some("SECURITY_SALT"),
        local_files: "config/app_local.php logs tmp",
        directories: "logs tmp",
        ..PLAIN
    },
    Framework { name: "Slim", package: "slim/slim", current_major: Some(4), ..PLAIN },
];

/// The first framework whose package and marker the project has.
pub(super) fn detect(source: &Source<'_>, composer: &Composer) -> Option<&'static Framework> {
    FRAMEWORKS.iter().find(|it| composer.has(it.package) && it.marker.is_none_or(|marker| source.has(marker)))
}

impl Framework {
    pub fn outdated_below(&self) -> Option<OutdatedBelow> {
        self.current_major.map(|major| OutdatedBelow { package: self.package, major })
    }

    /// Adds what this row says, and then what the project's configuration shows.
    pub fn configure(
        &self,
        source: &Source<'_>,
        composer: &Composer,
        setup: &mut Setup,
    ) -> Result<(), GenerateError> {
        for (name, value) in self.image_env.split(' ').filter_map(|assignment| assignment.split_once('=')) {
            setup.image_env.insert(name, value.to_owned());
        }
        setup.needs.generated_secrets.extend(self.secret.map(str::to_owned));
        setup.ignore_rules.extend(self.local_files.split_whitespace().map(str::to_owned));
        if !self.directories.is_empty() {
            setup.first_steps.push(format!("mkdir -p {}", self.directories));
        }

        match self.read_config {
            Some(read_config) => read_config(source, composer, setup),
            None => Ok(()),
        }
    }
}
