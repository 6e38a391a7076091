//! Finds out from the variables that an app reads what it needs: its address, a secret key, and values from the user.

use super::{
    code::{Code, VariableRead, is_loopback},
    dependencies::Dependencies,
};
use crate::{
    generated::Needs,
    postgres::{PostgresPart, postgres_parts},
    syntax::is_variable_name,
};
use std::collections::BTreeMap;

/// The required variables that are looked at. Each one takes a search of the code.
const REQUIRED_MAX: usize = 128;

const POSTGRES_DRIVERS: [&str; 7] =
    ["psycopg", "psycopg-binary", "psycopg2", "psycopg2-binary", "asyncpg", "pg8000", "django-heroku"];
/// The usual names of the variable with the URL of the database.
const DATABASE_VARIABLES: [&str; 5] =
    ["DATABASE_URL", "DJANGO_DATABASE_URL", "DATABASE_URI", "SQLALCHEMY_DATABASE_URI", "POSTGRES_URL"];
/// The calls that read `DATABASE_URL` without naming it.
const DATABASE_URL_READERS: [&str; 4] =
    ["dj_database_url.config(", "env.db(", "env.db_url(", "_heroku.settings("];

/// The calls that give a URL to a driver itself, which accepts no name of a driver in it.
const DIRECT_CONNECTIONS: [&str; 4] =
    ["psycopg2.connect(", "psycopg.connect(", "asyncpg.connect(", "asyncpg.create_pool("];

/// The words by which the name of a variable says that it is about the app itself, as in `SITE_URL`.
const OWN_WORDS: [&str; 6] = ["SITE", "APP", "PUBLIC", "EXTERNAL", "WEBSITE", "WAGTAILADMIN"];
/// The other words that such a name can have before its last.
const NEUTRAL_WORDS: [&str; 5] = ["DJANGO", "FLASK", "MAIN", "BASE", "ROOT"];

/// The variable in which the code expects the URL of a database, if the project has a driver for PostgreSQL.
pub(super) fn postgres_variable(code: &Code, dependencies: &Dependencies) -> Option<String> {
    if !has_postgres_driver(dependencies) {
        return None;
    }
    for read in code.variable_reads().into_iter().chain(settings_fields(code)) {
        if DATABASE_VARIABLES.contains(&read.name.as_str()) {
            return Some(read.name);
        }
    }
    if DATABASE_URL_READERS.iter().any(|call| code.contains(call)) {
        return Some(DATABASE_VARIABLES[0].to_owned());
    }
    None
}

/// Whether the code would connect to the database in `DATABASE_URL`.
pub(super) fn reads_database_url(code: &Code) -> bool {
    code.contains(DATABASE_VARIABLES[0]) || DATABASE_URL_READERS.iter().any(|call| code.contains(call))
}

/// The variables in which the code expects the parts of a database's address, if the project has a driver for PostgreSQL.
pub(super) fn postgres_variables(code: &Code, dependencies: &Dependencies) -> BTreeMap<String, PostgresPart> {
    if !has_postgres_driver(dependencies) {
        return BTreeMap::new();
    }
    let reads = code.variable_reads().into_iter().map(|read| read.name);
    postgres_parts(reads.chain(settings_fields(code).map(|field| field.name)))
}

/// The driver that the URL has to name, if SQLAlchemy would otherwise load one that the project lacks. Its default is
/// psycopg2 up to version 2.0, and psycopg since 2.1.
pub(super) fn sqlalchemy_driver(code: &Code, dependencies: &Dependencies) -> Option<&'static str> {
    let has_sqlalchemy =
        ["sqlalchemy", "flask-sqlalchemy", "sqlmodel"].iter().any(|name| dependencies.has(name));
    if !has_sqlalchemy || DIRECT_CONNECTIONS.iter().any(|call| code.contains(call)) {
        return None;
    }

    if code.contains("create_async_engine") && dependencies.has("asyncpg") {
        Some("asyncpg")
    } else if dependencies.has("psycopg2") || dependencies.has("psycopg2-binary") {
        if dependencies.is_older("sqlalchemy", "2.1") { None } else { Some("psycopg2") }
    } else if dependencies.has("psycopg") || dependencies.has("psycopg-binary") {
        Some("psycopg")
    } else if dependencies.has("pg8000") {
        Some("pg8000")
    } else {
        None
    }
}

pub(super) fn has_postgres_driver(dependencies: &Dependencies) -> bool {
    POSTGRES_DRIVERS.iter().any(|driver| dependencies.has(driver))
}

/// The fields of the classes that pydantic-settings fills from variables of the same names.
///
/// A prefix or an alias changes those names, so code with one has none.
pub(super) fn settings_fields(code: &Code) -> impl Iterator<Item = VariableRead> {
    let has_plain_names = !code.contains("env_prefix") && !code.contains("case_sensitive=True");

    let mut fields = Vec::new();
    let mut is_in_class = false;
    for statement in &code.statements {
        let text = statement.text.as_str();
        if statement.is_top_level || text.starts_with("def ") || text.starts_with('@') {
            is_in_class = has_plain_names && text.starts_with("class ") && text.contains("BaseSettings)");
        } else if is_in_class
            && let Some((name, annotation)) = text.split_once(':')
            && is_variable_name(&name.to_ascii_uppercase())
            && !annotation.contains("alias")
        {
            let default = annotation
                .split_once('=')
                .map(|(_, value)| value.trim().trim_matches(['"', '\'']).to_owned());
            let is_required =
                default.is_none() && !annotation.contains("Optional") && !annotation.contains("Settings");
            fields.push(VariableRead { name: name.to_ascii_uppercase(), default, is_required });
        }
    }
    fields.into_iter()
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
    settings_fields(code).map(|field| field.name).find(|name| name == "SECRET_KEY")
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
    let reads = top_level.flat_map(|statement| statement.variable_reads()).chain(settings_fields(code));
    for read in reads.filter(|read| read.is_required).take(REQUIRED_MAX) {
        // django-environ also takes defaults from a scheme, as in `Env(DEBUG=(bool, False))`.
        let has_value = read.name == "PORT"
            || code.contains(&format!("{}=(", read.name))
            || needs.env.contains_key(&read.name)
            || needs.generated_secrets.contains(&read.name)
            || needs.postgres_parts.contains_key(&read.name)
            || needs.postgres_variable.as_ref() == Some(&read.name);
        if !has_value {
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
