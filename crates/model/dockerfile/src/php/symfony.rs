//! What a Symfony app needs: its committed variables, its compiled assets and its database.

use super::{
    composer::{Composer, local_path},
    env_file,
    setup::{DATA_DIR, Setup},
};
use crate::{
    error::GenerateError,
    source::{Source, lines},
};

/// A command of the console that the build runs if the project has a package.
struct BuildStep {
    package: &'static str,
    command: &'static str,
}

/// The steps in the order in which they run.
const BUILD_STEPS: [BuildStep; 3] = [
    BuildStep { package: "symfonycasts/tailwind-bundle", command: "tailwind:build --minify" },
    BuildStep { package: "symfonycasts/sass-bundle", command: "sass:build" },
    BuildStep { package: "symfony/asset-mapper", command: "asset-map:compile" },
];

/// The rules of a `.gitignore` that match a file in its own directory, without a leading `/` or `**/`.
const RULES_FOR_ENV: [&str; 5] = [".env", ".env*", "*.env", "*.env*", ".*"];
const RULES_FOR_PROD: [&str; 6] = [".env.prod", ".env.prod*", ".env.*", ".env*", "*.env*", "*.prod"];

/// The mount in which [`with_import_map_cache`] keeps the packages.
pub(super) const IMPORT_MAP_CACHE: &str =
    "--mount=type=cache,target=/var/cache/importmap,uid=1000,sharing=locked";

const URL_VARIABLE: &str = "DATABASE_URL";

pub(super) fn read_config(
    source: &Source<'_>,
    composer: &Composer,
    setup: &mut Setup,
) -> Result<(), GenerateError> {
    let variables = admit_committed_variables(source, setup)?;
    if env_file::value(&variables, "DEFAULT_URI").is_some() {
        setup.needs.env.insert("DEFAULT_URI".into(), "${routes.web.url}".into());
    }

    // The script that Flex writes fills the cache. That cache refers to variables, and holds none of their values.
    if !composer.has_script("auto-scripts") {
        setup.last_steps.push("php bin/console cache:warmup".into());
    }
    setup.has_import_map = composer.has("symfony/asset-mapper") && source.has("importmap.php");
    for step in BUILD_STEPS.iter().filter(|step| composer.has(step.package)) {
        setup.last_steps.push(format!("php bin/console {}", step.command));
    }

    if source.has("config/secrets/prod/prod.list.php") {
        setup.needs.required_variables.insert("SYMFONY_DECRYPTION_SECRET".into());
    }
    if composer.has("symfony/messenger") && !source.text("Procfile")?.contains("messenger:consume") {
        setup.notes.push(
            "no Procfile starts `php bin/console messenger:consume`, so asynchronous messages are not handled".into(),
        );
    }

    if let Some(url) = env_file::value(&variables, URL_VARIABLE) {
        add_database(source, composer, url, setup);
    }
    Ok(())
}

/// Makes a build script reuse the downloaded JavaScript packages for as long as `importmap.php` stays the same.
///
/// `importmap:install` boots the app, so it cannot run in a step of its own before the source is copied. It downloads
/// only what `assets/vendor` lacks.
pub(super) fn with_import_map_cache(script: &str) -> String {
    let restore = "if [ ! -e assets/vendor ] && cmp -s importmap.php $cache/importmap.php; \
                   then mkdir -p assets && cp -a $cache/vendor assets; fi";
    // `importmap.php` is removed first and copied last, so that a cache that was half written is not used.
    let save = "if [ -d assets/vendor ]; \
                then rm -rf $cache/importmap.php $cache/vendor && cp -a assets/vendor importmap.php $cache; fi";
    format!("cache=/var/cache/importmap && {restore} && {script} && {save}")
}

/// Lets the files with the defaults of variables into the image, and returns their text.
///
/// Symfony commits `.env`, and keeps a developer's secrets in `.env.local`. A project whose `.gitignore` lists `.env`
/// uses that file for secrets, so it stays out, and Symfony reads `.env.dist` instead.
fn admit_committed_variables(source: &Source<'_>, setup: &mut Setup) -> Result<String, GenerateError> {
    let gitignore = source.text(".gitignore")?;
    let is_private = ignores(&gitignore, &RULES_FOR_ENV);
    let candidates = if is_private { ".env.dist" } else { ".env .env.dist" };
    let Some(&defaults) = source.existing_paths(candidates).first() else {
        // Symfony does not start without the file.
        setup.first_steps.push("touch .env".into());
        return Ok(String::new());
    };

    let mut files = vec![defaults];
    if !is_private && !ignores(&gitignore, &RULES_FOR_PROD) {
        files.extend(source.existing_paths(".env.prod"));
    }

    let mut text = String::new();
    for file in &files {
        setup.ignore_rules.push(format!("!{file}"));
        text += &source.text(file)?;
        text.push('\n');
    }
    setup.evidence = Some(defaults);
    setup
        .notes
        .push(format!("the image gets {}, but not .env.local; keep secrets out of it", files.join(" and ")));
    Ok(text)
}

/// The last rule that matches decides, as in Git.
fn ignores(gitignore: &str, matching_rules: &[&str]) -> bool {
    let mut is_ignored = false;
    for line in lines(gitignore) {
        let rule = line.trim_start_matches('!').trim_start_matches("**").trim_start_matches('/');
        if matching_rules.contains(&rule) {
            is_ignored = !line.starts_with('!');
        }
    }
    is_ignored
}

/// `url` is the committed default, which shows the kind of database that the migrations were written for.
fn add_database(source: &Source<'_>, composer: &Composer, url: &str, setup: &mut Setup) {
    if composer.has("doctrine/doctrine-migrations-bundle") {
        let migrate = "php bin/console doctrine:migrations:migrate --no-interaction --allow-no-migration";
        setup.needs.release_command = Some(migrate.into());
    }

    if url.starts_with("postgres") || url.starts_with("pgsql") {
        setup.needs.postgres_variable = Some(URL_VARIABLE.into());
        return;
    }
    if !url.starts_with("sqlite") {
        setup.needs.required_variables.insert(URL_VARIABLE.into());
        return;
    }

    // A new volume begins with the files of the image, so a database that comes with the project is copied there.
    let path = url.split_once("%kernel.project_dir%/").and_then(|(_, path)| local_path(path));
    if let Some(path) = path
        && !path.starts_with("var/")
        && source.has(path)
    {
        setup.first_steps.push(format!("cp {path} {DATA_DIR}/app.db"));
        setup.notes.push(format!("the database begins as a copy of {path}"));
    }
    setup.needs.env.insert(URL_VARIABLE.into(), format!("sqlite:///{DATA_DIR}/app.db"));
    setup.needs.volumes.insert("database".into(), DATA_DIR.into());
}
