//! What a program needs from its manifest, as far as its libraries and its defaults show.

use super::code::{Code, Value};
use crate::{
    generated::Needs,
    postgres::postgres_parts,
    source::Source,
    sqlite::{self, database_path},
};

const URL_SETTINGS: &str = "URL HOST BASE_URL BASEURL PUBLIC_URL SITE_URL";
const SECRET_SETTINGS: &str =
    "SECRET SECRET_KEY SECRETKEY ENCRYPTIONKEY SESSION_SECRET SESSION_KEY COOKIE_SECRET JWT_SECRET";
const ENVIRONMENT_SETTINGS: &str = "ENV ENVIRONMENT GO_ENV";
const DEVELOPMENT_NAMES: [&str; 3] = ["local", "dev", "development"];
const PRODUCTION_NAMES: [&str; 2] = ["production", "prod"];
/// The variables with which programs decide whether they create their tables when they start.
const MIGRATION_VARIABLES: [&str; 2] = ["RUN_MIGRATIONS", "AUTO_MIGRATE"];

/// The kinds of libraries that a program uses.
pub(crate) struct Libraries {
    pub has_postgres: bool,
    pub has_sqlite: bool,
    /// Whether a library reads `.env`.
    pub has_dotenv: bool,
}

pub(super) fn detect(
    source: &Source<'_>,
    code: &Code,
    libraries: &Libraries,
    notes: &mut Vec<String>,
) -> Needs {
    let mut needs = Needs::default();
    for value in &code.values {
        replace_development_default(code, value, &mut needs);
        if value.text.trim_start_matches("./").trim_end_matches('/') == "uploads" {
            needs.volumes.insert("uploads".into(), "/app/uploads".into());
        }
    }

    if libraries.has_postgres && code.has_literal("DATABASE_URL") {
        needs.postgres_variable = Some("DATABASE_URL".into());
        if libraries.has_sqlite {
            notes.push(
                "the program can also use SQLite; make sure that it takes its database \
                 from DATABASE_URL, without a prefix"
                    .into(),
            );
        }
        for name in MIGRATION_VARIABLES {
            if code.has_literal(name) {
                needs.required_variables.insert(name.into());
                notes.push(format!(
                    "the program reads {name}; set it to `true` if the program is to create its tables"
                ));
            }
        }
    } else if libraries.has_sqlite {
        keep_sqlite(source, code, &mut needs);
    } else if libraries.has_postgres {
        needs.postgres_parts = postgres_parts(code.values.iter().map(|value| value.text.clone()));
    }
    needs
}

/// Overrides a default that suits only a developer's machine: its URL, a secret that is in the repository, or the
/// name of the environment.
fn replace_development_default(code: &Code, value: &Value, needs: &mut Needs) {
    let Some(variable) = &value.variable else { return };

    let local_url = value.text.strip_prefix("http://localhost");
    let is_local_origin = local_url.is_some_and(|rest| !rest.trim_end_matches('/').contains('/'));
    if value.is_setting(URL_SETTINGS) && is_local_origin {
        let slash = if value.text.ends_with('/') { "/" } else { "" };
        needs.env.insert(variable.clone(), format!("${{routes.web.url}}{slash}"));
    }

    if value.is_setting(SECRET_SETTINGS) {
        needs.generated_secrets.insert(variable.clone());
        needs.env.insert(variable.clone(), format!("${{secrets.{variable}}}"));
    }

    if value.is_setting(ENVIRONMENT_SETTINGS)
        && DEVELOPMENT_NAMES.contains(&value.text.as_str())
        && let Some(name) = PRODUCTION_NAMES.into_iter().find(|name| code.has_literal(name))
    {
        needs.env.insert(variable.clone(), name.into());
    }
}

/// Puts the SQLite database that the project names on a volume, if that is possible.
fn keep_sqlite(source: &Source<'_>, code: &Code, needs: &mut Needs) {
    for value in &code.values {
        let Some(path) = database_path(&value.text) else { continue };
        let relative = path.trim_start_matches("./");
        let (directory, name) = relative.rsplit_once('/').unwrap_or(("", relative));

        // A database that comes with the project is its content, which each deploy should replace.
        if source.has(relative) {
            return;
        }

        // A volume would hide later changes of the other files in its directory.
        let is_empty = source.list(directory).iter().all(|name| name.starts_with('.'));
        if !directory.is_empty() && !path.starts_with('/') && is_empty {
            needs.volumes.insert(sqlite::VOLUME.into(), format!("/app/{directory}"));
            return;
        }
        if let Some(variable) = &value.variable {
            needs.volumes.insert(sqlite::VOLUME.into(), sqlite::DIRECTORY.into());
            needs.env.insert(
                variable.clone(),
                value.text.replacen(path, &format!("{}/{name}", sqlite::DIRECTORY), 1),
            );
            return;
        }
    }
}
