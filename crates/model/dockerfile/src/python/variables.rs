//! Finds out from the variables that an app reads what it needs: its address, a secret key, and values from the user.

use super::{
    code::{Code, VariableRead, is_loopback},
    dependencies::Dependencies,
};
use crate::generated::Needs;

const POSTGRES_DRIVERS: [&str; 7] =
    ["psycopg", "psycopg-binary", "psycopg2", "psycopg2-binary", "asyncpg", "pg8000", "django-heroku"];
/// The usual names of the variable with the URL of the database.
const DATABASE_VARIABLES: [&str; 5] =
    ["DATABASE_URL", "DJANGO_DATABASE_URL", "DATABASE_URI", "SQLALCHEMY_DATABASE_URI", "POSTGRES_URL"];
/// The calls that read `DATABASE_URL` without naming it.
const DATABASE_URL_READERS: [&str; 4] =
    ["dj_database_url.config(", "env.db(", "env.db_url(", "_heroku.settings("];

/// The words by which the name of a variable says that it is about the app itself, as in `SITE_URL`.
const OWN_WORDS: [&str; 6] = ["SITE", "APP", "PUBLIC", "EXTERNAL", "WEBSITE", "WAGTAILADMIN"];
/// The other words that such a name can have before its last.
const NEUTRAL_WORDS: [&str; 5] = ["DJANGO", "FLASK", "MAIN", "BASE", "ROOT"];

/// The variable in which the code expects the URL of a database, if the project has a driver for PostgreSQL.
pub(super) fn postgres_variable(code: &Code, dependencies: &Dependencies) -> Option<String> {
    if !POSTGRES_DRIVERS.iter().any(|driver| dependencies.has(driver)) {
        return None;
    }
    for read in code.variable_reads() {
        if DATABASE_VARIABLES.contains(&read.name.as_str()) {
            return Some(read.name);
        }
    }
    if DATABASE_URL_READERS.iter().any(|call| code.contains(call)) {
        return Some(DATABASE_VARIABLES[0].to_owned());
    }
    None
}

/// The variable from which the code takes the key that signs sessions.
pub(super) fn secret_key_variable(code: &Code) -> Option<String> {
    for statement in code.statements.iter().rev() {
        let Some((target, _)) = statement.text.split_once('=') else { continue };
        let target = target.replace('\'', "\"");
        let is_key =
            statement.target().is_some_and(|name| name == "SECRET_KEY" || name.ends_with(".secret_key"))
                || target.trim_end().ends_with("config[\"SECRET_KEY\"]");
        if is_key && let Some(read) = statement.variable_reads().into_iter().next() {
            // Such a variable holds the path of the key.
            if read.name.ends_with("_FILE") || read.name.ends_with("_PATH") {
                return None;
            }
            return Some(read.name);
        }
    }
    None
}

/// Gives the app its own address in each variable that asks for it.
pub(super) fn add_addresses(code: &Code, needs: &mut Needs) {
    for read in code.variable_reads() {
        if let Some(value) = address_for(&read) {
            needs.env.insert(read.name, value.to_owned());
        }
    }
}

/// Adds the variables without which the code cannot be imported, unless `needs` has a value for them.
pub(super) fn add_required(code: &Code, needs: &mut Needs) {
    let top_level = code.statements.iter().filter(|it| it.is_top_level && !it.text.starts_with("if "));
    for read in top_level.flat_map(|statement| statement.variable_reads()) {
        // django-environ also takes defaults from a scheme, as in `Env(DEBUG=(bool, False))`.
        let has_value = read.name == "PORT"
            || code.contains(&format!("{}=(", read.name))
            || needs.env.contains_key(&read.name)
            || needs.generated_secrets.contains(&read.name)
            || needs.postgres_variable.as_ref() == Some(&read.name);
        if read.is_required && !has_value {
            needs.required_variables.insert(read.name);
        }
    }
}

fn address_for(read: &VariableRead) -> Option<&'static str> {
    const URL: &str = "${routes.web.url}";
    const HOST: &str = "${routes.web.host}";

    if read.is_required && read.name.ends_with("ALLOWED_HOSTS") {
        return Some("*");
    }
    if read.is_required && read.name.ends_with("CSRF_TRUSTED_ORIGINS") {
        return Some(URL);
    }

    let (subject, kind) = read.name.rsplit_once('_')?;
    let is_own = subject.split('_').any(|word| OWN_WORDS.contains(&word));
    if !subject.split('_').all(|word| OWN_WORDS.contains(&word) || NEUTRAL_WORDS.contains(&word)) {
        return None;
    }

    // A default that names a real site is a choice. One that names the laptop is there to be replaced.
    let default = read.default.as_deref().unwrap_or_default();
    let is_local = is_loopback(default);
    let is_open = is_own && default.is_empty();
    match kind {
        "URL" | "ROOT" | "ORIGIN" if is_local && default.starts_with("http") => Some(URL),
        "URL" | "ORIGIN" if is_open => Some(URL),
        "DOMAIN" | "HOSTNAME" | "HOSTS" if is_open || (is_own && is_local && !default.contains('/')) => {
            Some(HOST)
        }
        _ => None,
    }
}
