//! What a Laravel app needs: its key, its database, its storage and its drivers.
//!
//! A Laravel app is written for a `.env` that begins as a copy of `.env.example`. That file often differs from the
//! defaults of the framework, for example by keeping sessions in files while no migration makes a table for them.

use super::{
    composer::Composer,
    env_file,
    setup::{DATA_DIR, Setup},
};
use crate::{
    error::GenerateError,
    source::{Source, lines},
};

/// The secret with which Laravel encrypts.
pub(super) const KEY: &str = "APP_KEY";

/// The variables of `.env.example` that describe the app, and not a developer's machine.
const APP_VARIABLES: [&str; 4] = ["APP_NAME", "APP_LOCALE", "APP_FALLBACK_LOCALE", "APP_TIMEZONE"];
/// The variables that choose where sessions and the cache are kept. The last one is the name before Laravel 11.
const STORE_VARIABLES: [&str; 3] = ["SESSION_DRIVER", "CACHE_STORE", "CACHE_DRIVER"];
/// The commands that work through the queue.
const QUEUE_WORKERS: [&str; 3] = ["queue:work", "queue:listen", "horizon"];
/// The first version whose default database is SQLite, and whose default queue is the database.
const SQLITE_MAJOR: u32 = 11;

struct Config<'a> {
    source: &'a Source<'a>,
    /// `.env.example`, followed by `.env.production`, which overrides it.
    variables: String,
    database_file: String,
    procfile: String,
    has_new_defaults: bool,
}

pub(super) fn read_config(
    source: &Source<'_>,
    composer: &Composer,
    setup: &mut Setup,
) -> Result<(), GenerateError> {
    let config = Config {
        source,
        variables: format!("{}\n{}", source.text(".env.example")?, source.text(".env.production")?),
        database_file: source.text("config/database.php")?,
        procfile: source.text("Procfile")?,
        has_new_defaults: composer
            .major_version("laravel/framework")
            .is_none_or(|major| major >= SQLITE_MAJOR),
    };
    setup.evidence = source.existing_paths(".env.example config/database.php").first().copied();

    // The cipher takes exactly 32 bytes. A key that the user brings along, with `base64:` before it, works as well.
    setup.needs.secret_formats.insert(KEY.to_owned(), "hex32");
    setup.needs.env.insert("APP_URL".into(), "${routes.web.url}".into());

    for name in APP_VARIABLES.into_iter().chain(STORE_VARIABLES) {
        if let Some(value) = config.variable(name) {
            setup.image_env.insert(name, value.to_owned());
        }
    }

    config.add_database(setup)?;
    config.add_storage(setup);
    config.add_queue(setup);
    config.add_redis(composer, setup);
    config.note_schedule(setup)
}

impl Config<'_> {
    /// The value of a variable, if it can stand in a Dockerfile.
    fn variable(&self, name: &str) -> Option<&str> {
        let value = env_file::value(&self.variables, name)?;
        let is_plain = value.chars().all(|char| char.is_alphanumeric() || " ._-/".contains(char));
        if is_plain { Some(value) } else { None }
    }

    fn connection(&self) -> &str {
        if let Some(connection) = self.variable("DB_CONNECTION") {
            return connection;
        }

        // The line is `'default' => env('DB_CONNECTION', 'sqlite'),`, whose last quoted text is the default.
        let default_line = lines(&self.database_file).find(|line| line.contains("DB_CONNECTION"));
        match default_line.and_then(|line| line.rsplit(['\'', '"']).nth(1)) {
            Some(connection) if connection != "DB_CONNECTION" => connection,
            _ if self.has_new_defaults => "sqlite",
            _ => "mysql",
        }
    }

    /// An upgraded project keeps its old configuration, so the file decides and not the version.
    fn url_variable(&self) -> &'static str {
        let is_default_file = self.database_file.is_empty() && self.has_new_defaults;
        if is_default_file || self.database_file.contains("DB_URL") { "DB_URL" } else { "DATABASE_URL" }
    }

    fn add_database(&self, setup: &mut Setup) -> Result<(), GenerateError> {
        let has_migrations = !self.source.children("database/migrations", ".php").is_empty();
        if has_migrations {
            setup.needs.release_command = Some("php artisan migrate --force".into());
        }

        let mut connection = self.connection();
        if declares_postgres(self.source)? {
            connection = "pgsql";
        } else if connection == "sqlite" && self.has_more_processes() {
            connection = "pgsql";
            setup.notes.push(
                "the app gets PostgreSQL instead of SQLite, because its processes share the database".into(),
            );
        }

        let url_variable = self.url_variable();
        match connection {
            "sqlite" => {
                // A new volume begins with the files of the image, and Laravel opens only a file that exists.
                let file = format!("{DATA_DIR}/database.sqlite");
                setup.first_steps.push(format!("touch {file}"));
                setup.needs.env.insert("DB_DATABASE".into(), file);
                setup.needs.volumes.insert("database".into(), DATA_DIR.into());
            }
            "pgsql" => setup.needs.postgres_variable = Some(url_variable.into()),
            // The default of a project that never touches a database asks for nothing.
            _ if !has_migrations => return Ok(()),
            other => {
                setup.needs.required_variables.insert(url_variable.into());
                setup.notes.push(format!(
                    "the app uses the database connection {other:?}, which Holdfast does not provide; put its URL into \
                     {url_variable}, or write DB_CONNECTION=pgsql in .env.example to get PostgreSQL"
                ));
            }
        }
        if self.variable("DB_CONNECTION").is_some() || connection != self.connection() {
            setup.needs.env.insert("DB_CONNECTION".into(), connection.into());
        }
        Ok(())
    }

    fn has_more_processes(&self) -> bool {
        let mut names =
            lines(&self.procfile).filter_map(|line| line.split_once(':')).map(|(name, _)| name.trim());
        names.any(|name| name != "web" && name != "release")
    }

    fn add_storage(&self, setup: &mut Setup) {
        setup.last_steps.push("php artisan storage:link".into());
        setup.uploads_folder = Some("storage");

        if self.variable("FILESYSTEM_DISK").or(self.variable("FILESYSTEM_DRIVER")) == Some("s3") {
            setup
                .image_env
                .extend([("FILESYSTEM_DISK", "s3".to_owned()), ("FILESYSTEM_DRIVER", "s3".to_owned())]);
            let names = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_DEFAULT_REGION", "AWS_BUCKET"];
            setup.needs.required_variables.extend(names.map(str::to_owned));
            return;
        }

        setup.needs.volumes.insert("storage".into(), "/app/storage/app".into());
        if self.has_more_processes() {
            setup.notes.push(
                "only web has the volume with storage/app; share it if another process needs the files"
                    .into(),
            );
        }
    }

    /// Without a worker, queued jobs such as the mail that resets a password would wait for ever.
    fn add_queue(&self, setup: &mut Setup) {
        let default = if self.has_new_defaults { "database" } else { "sync" };
        let mut queue = self.variable("QUEUE_CONNECTION").unwrap_or(default);

        let has_worker = QUEUE_WORKERS.iter().any(|command| self.procfile.contains(command));
        if !has_worker && queue != "sync" {
            queue = "sync";
            setup.notes.push(
                "no Procfile starts `php artisan queue:work`, so QUEUE_CONNECTION is sync and jobs run at once".into(),
            );
        }
        setup.needs.env.insert("QUEUE_CONNECTION".into(), queue.into());
    }

    fn add_redis(&self, composer: &Composer, setup: &mut Setup) {
        let is_store = STORE_VARIABLES.iter().any(|name| self.variable(name) == Some("redis"));
        let is_queue = setup.needs.env.get("QUEUE_CONNECTION").is_some_and(|queue| queue == "redis");
        if is_store || is_queue {
            setup.needs.required_variables.insert("REDIS_URL".into());
        }

        // The extension is always there, so that a variable is enough to move to Redis.
        setup.extensions.push("redis");
        if composer.has("predis/predis") && self.variable("REDIS_CLIENT") == Some("predis") {
            setup.image_env.insert("REDIS_CLIENT", "predis".into());
        }
    }

    fn note_schedule(&self, setup: &mut Setup) -> Result<(), GenerateError> {
        if self.procfile.contains("schedule:") {
            return Ok(());
        }
        for file in ["routes/console.php", "app/Console/Kernel.php", "bootstrap/app.php"] {
            let code = self.source.text(file)?;
            if lines(&code).any(|line| line.starts_with("Schedule::") || line.starts_with("$schedule->")) {
                setup.notes.push(format!(
                    "nothing runs the schedule in {file}; add a task for `php artisan schedule:run`"
                ));
            }
        }
        Ok(())
    }
}

/// Whether the file of another platform gives the app PostgreSQL, whatever its developers use.
fn declares_postgres(source: &Source<'_>) -> Result<bool, GenerateError> {
    Ok(source.text("app.json")?.contains("heroku-postgresql")
        || source.text("render.yaml")?.lines().any(|line| line.starts_with("databases:")))
}
