//! The variables that a project lists in a file such as `.env.example`.
//!
//! The values in that file are made for a laptop, so none is used. Most of its variables are optional, so only these
//! count: the URLs of data servers, secrets that only need to be random, the app's own URL, and the masked keys in a short
//! file of an app whose build runs its code.

use super::{
    app::{App, Basis, OWN_URL, Part, Value, Variable},
    document::listed,
};
use crate::{
    Translator,
    own_dockerfile::Stage,
    passwords::{has_word, is_password_name},
    yaml::{At, ENTRIES_MAX},
};
use holdfast_dockerfile::{UrlForm, is_for_browsers, resolve};
use holdfast_types::{
    SecretKey,
    env_file::{Quoting, Statement, statements},
};
use std::collections::BTreeSet;

/// The names of the file, in their order.
const FILE_NAMES: [&str; 7] = [
    ".env.example",
    ".env.sample",
    ".env.template",
    ".env.local.example",
    "example.env",
    ".example.env",
    "env.example",
];
/// The secrets that no other party has to know.
pub(super) const RANDOM_SECRETS: &str = "SECRET_KEY SECRET_KEY_BASE DJANGO_SECRET_KEY FLASK_SECRET_KEY APP_SECRET SESSION_SECRET \
    COOKIE_SECRET CSRF_SECRET JWT_SECRET JWT_KEY JWT_SECRET_KEY JWT_ACCESS_SECRET JWT_REFRESH_SECRET ACCESS_TOKEN_SECRET \
    REFRESH_TOKEN_SECRET AUTH_SECRET NEXTAUTH_SECRET BETTER_AUTH_SECRET NUXT_SESSION_PASSWORD PAYLOAD_SECRET \
    ADMIN_JWT_SECRET API_TOKEN_SALT TRANSFER_TOKEN_SALT";
/// The variables that name the app's own URL, if their example is on `localhost`.
const OWN_URLS: &str = "BASE_URL APP_URL SITE_URL SITE_ROOT ORIGIN AUTH_URL NEXTAUTH_URL BETTER_AUTH_URL";
/// The variables that name the app's own URL whatever their example is.
const EVIDENT_URLS: &str = "APP_URL NEXT_PUBLIC_APP_URL NEXT_PUBLIC_SITE_URL NUXT_PUBLIC_SITE_URL VITE_SITE_URL \
    PUBLIC_SITE_URL";
/// The variables that the platform or the image decides.
const IGNORED: &str = "PORT HOST HOSTNAME NODE_ENV";
/// The signs of an example that stands for a real key.
const MASKS: [&str; 5] = ["***", "xxx", "...", "<", "your"];
/// The variables of a file that lists only what the app cannot do without. A longer one lists options too.
const SHORT_FILE_MAX: usize = 8;
/// The words in the name of a server's URL that production does without.
const NOT_FOR_PRODUCTION: &str = "TEST TESTING DEV DEVELOPMENT LOCAL SHADOW E2E REPLICA";

const SET_ADVICE: &str = "set what you need with `holdfast vars set NAME=VALUE`, or with `holdfast secrets set NAME` if it is secret";

/// A kind of data server.
struct ServerKind {
    title: &'static str,
    /// The schemes of its URLs, separated by spaces.
    schemes: &'static str,
    /// The variables that name it whatever their example is, separated by spaces.
    variables: &'static str,
}

const SQLALCHEMY_DRIVERS: [&str; 4] = ["asyncpg", "psycopg", "psycopg2", "pg8000"];
const POSTGRES: &str = "PostgreSQL";
const SERVER_KINDS: &[ServerKind] = &[
    ServerKind { title: POSTGRES, schemes: "postgres postgresql", variables: "POSTGRES_URL" },
    ServerKind { title: "MySQL", schemes: "mysql mysql2 mariadb", variables: "MYSQL_URL" },
    ServerKind {
        title: "MongoDB",
        schemes: "mongodb",
        variables: "MONGO_URI MONGO_URL MONGODB_URI MONGODB_URL",
    },
    ServerKind { title: "Redis", schemes: "redis rediss", variables: "" },
    ServerKind { title: "RabbitMQ", schemes: "amqp amqps", variables: "" },
    ServerKind { title: "database", schemes: "", variables: "DATABASE_URL DATABASE_URI" },
];

/// One line of the file.
struct Example<'a> {
    name: &'a str,
    value: &'a str,
    at: At,
}

/// Adds the variables that each build's example file shows to be needed, and names the others in a note.
pub(super) fn add(translator: &mut Translator<'_>, app: &mut App) {
    for index in 0..app.builds.len() {
        let mut unset_names = Vec::new();
        let paths = files_of(translator, app, index);
        for path in &paths {
            unset_names.extend(add_file(translator, app, index, path));
        }

        // Code may read variables of its tools and of other platforms, so a project's own list is the better one.
        let build = &app.builds[index];
        let read = build.generated.as_ref().map(|generated| &generated.needs.variables_without_default);
        let mut needed = Vec::from_iter(read.into_iter().flatten().cloned());
        if paths.is_empty() {
            needed.retain(|name| {
                !has_word(IGNORED, name)
                    && app.value_for(index, name).is_none()
                    && !translator.has_value(name)
            });
        } else {
            needed.retain(|name| unset_names.contains(name));
        }

        let mut seen = BTreeSet::from_iter(needed.iter().cloned());
        unset_names.retain(|name| seen.insert(name.clone()));
        if !needed.is_empty() {
            translator.note(
                &build.at,
                format!("the code reads {} without a default; {SET_ADVICE}", listed(&needed)),
            );
        }
        if let Some(path) = paths.first()
            && !unset_names.is_empty()
        {
            let text = format!(
                "the app may also read {}; this file gives no values, so {SET_ADVICE}",
                listed(&unset_names)
            );
            translator.note(&At::new(path, ""), text);
        }
    }
}

/// Gives each generated build the variables for browsers of a committed `.env`. Vite, Next.js and Create React App take
/// that file for the defaults of all environments, but it stays out of the image. Returns whether there were any.
pub(super) fn add_public_defaults(translator: &mut Translator<'_>, app: &mut App) -> bool {
    let mut has_any = false;
    for index in 0..app.builds.len() {
        let context = app.builds[index].context.clone();
        let path = resolve(&context, ".env");
        if app.builds[index].generated.is_none() || !is_committed(translator, &context) {
            continue;
        }

        let text = translator.optional_text(&path);
        let production = translator.optional_text(&resolve(&context, ".env.production"));
        let overridden: Vec<&str> = examples(&production, "").iter().map(|example| example.name).collect();

        let mut names = Vec::new();
        for Example { name, value, at } in examples(&text, &path) {
            let is_for_laptop =
                value.contains("localhost") || value.contains("127.0.0.1") || value.contains('$');
            if is_for_browsers(name) && !is_for_laptop && !value.is_empty() && !overridden.contains(&name) {
                // A value that a platform's file or the app's address gives comes first.
                if matches!(
                    app.value_for(index, name),
                    None | Some(Value::FromUser { basis: Basis::Inferred, .. })
                ) {
                    app.replace(index, &Variable::new(name, Value::Expression(value.to_owned()), &at));
                    names.push(name.to_owned());
                }
            }
        }

        if !names.is_empty() {
            let text = format!(
                "the build gets {} from this file, and nothing else of it is used; `holdfast vars set NAME=VALUE` sets \
                 another value",
                listed(&names)
            );
            translator.note(&At::new(&path, ""), text);
            has_any = true;
        }
    }
    has_any
}

/// Whether the `.env` of a directory is a part of the repository, and not a developer's own file.
fn is_committed(translator: &mut Translator<'_>, directory: &str) -> bool {
    if translator.input.folder.is_commit() {
        return true;
    }

    let rules = translator.optional_text(&resolve(directory, ".gitignore"));
    let mut patterns =
        rules.lines().map(|line| line.trim().trim_start_matches(['*', '/']).trim_end_matches('*'));
    !rules.is_empty() && !patterns.any(|pattern| pattern == ".env")
}

/// The value of a variable that the app demands, if its name alone shows it.
pub(super) fn evident_value(app: &App, name: &str) -> Option<Value> {
    if has_word(RANDOM_SECRETS, name) {
        return Some(Value::generated(name));
    }
    if has_word(EVIDENT_URLS, name) && app.has_website() {
        return Some(Value::Expression(OWN_URL.to_owned()));
    }
    None
}

/// Returns the names of the variables that get no value.
fn add_file(translator: &mut Translator<'_>, app: &mut App, index: usize, path: &str) -> Vec<String> {
    let text = translator.optional_text(path);
    let examples = examples(&text, path);
    let build = &app.builds[index];
    let is_site = build.is_site();
    let build_reads_variables = build.reads_variables();
    let image_variables = Stage::read(&build.dockerfile, None).env;

    let mut others = Vec::new();
    for example in &examples {
        let Example { name, at, .. } = example;
        if !is_site && !image_variables.contains_key(*name) && wants_postgres(app, index, example) {
            app.database(at);
        }

        let value = if is_site { None } else { value_of(app, example) };
        match (app.value_for(index, name), value) {
            // The example may explain a required variable. It may also provide one, unless the build would have to
            // make do with a placeholder, which it may write into the image.
            (Some(Value::FromUser { basis: Basis::Inferred, .. }), Some(value)) => {
                if !build_reads_variables || matches!(value, Value::FromUser { .. } | Value::Expression(_)) {
                    app.replace(index, &Variable::new(name, value, at));
                }
            }
            (Some(_), _) => {}
            _ if image_variables.contains_key(*name) || has_word(IGNORED, name) => {}
            (None, Some(value)) => app.add_default(index, &Variable::new(name, value, at)),
            (None, None)
                if build_reads_variables && examples.len() <= SHORT_FILE_MAX && is_blank_to_fill(example) =>
            {
                app.add_default(index, &Variable::new(name, Value::from_user(name, "", Basis::Inferred), at));
            }
            (None, None) if translator.has_value(name) => {
                if build_reads_variables && can_reach_build(translator, name) {
                    app.builds[index].secrets.insert((*name).to_owned());
                }
            }
            (None, None) => others.push((*name).to_owned()),
        }
    }
    others
}

/// Whether the example of a key is a mask such as `sk_***`, which asks the reader to put the real key there.
fn is_blank_to_fill(example: &Example<'_>) -> bool {
    let value = example.value.to_lowercase();
    is_password_name(example.name) && MASKS.iter().any(|mask| value.contains(mask))
}

/// Whether a build can get a variable as a secret. One on this machine takes it from the shell, and not from the server.
fn can_reach_build(translator: &Translator<'_>, name: &str) -> bool {
    if is_for_browsers(name) || name.starts_with("HOLDFAST_") {
        return false;
    }
    translator.input.folder.variable(name).is_some_and(|value| !value.is_empty())
}

/// The example files of a build. An app in a workspace may have them at the workspace's root, and one with a frontend
/// in the folder of its server.
fn files_of(translator: &mut Translator<'_>, app: &App, index: usize) -> Vec<String> {
    let build = &app.builds[index];
    let mut directories = vec![build.context.clone()];
    let workspace = build.generated.as_ref().and_then(|generated| generated.context.as_ref());
    directories.extend(workspace.map(|root| resolve(&build.context, root)));
    if !build.is_site() {
        let names = translator.names_in(&build.context);
        let servers = names.iter().filter(|name| has_word("backend server", name));
        directories.extend(servers.map(|name| resolve(&build.context, name)));
    }

    for directory in directories {
        let mut paths = Vec::from(FILE_NAMES.map(|name| resolve(&directory, name)));
        paths.retain(|path| translator.exists(path));
        if !paths.is_empty() {
            return paths;
        }
    }
    Vec::new()
}

/// The assignments of the file. It is documentation, so a line that is none is skipped.
fn examples<'a>(text: &'a str, path: &str) -> Vec<Example<'a>> {
    let start = At::new(path, "");
    let mut examples = Vec::new();
    for Statement { line, name, value } in statements(text, Quoting::Compose).flatten() {
        if let Some(value) = value
            && name.parse::<SecretKey>().is_ok()
            && examples.len() < ENTRIES_MAX
        {
            examples.push(Example { name, value: value.written, at: start.on(line) });
        }
    }
    examples
}

/// The value that a variable gets, if the app evidently needs one.
fn value_of(app: &App, example: &Example<'_>) -> Option<Value> {
    let Example { name, value, .. } = *example;
    if let Some(value) = evident_value(app, name) {
        return Some(value);
    }

    let local_address = value.strip_prefix("http://localhost").or(value.strip_prefix("http://127.0.0.1"));
    if has_word(OWN_URLS, name)
        && app.has_website()
        && local_address.is_some_and(|rest| !rest.trim_end_matches('/').contains('/'))
    {
        return Some(Value::Expression(OWN_URL.to_owned()));
    }

    let kind = server_kind(example)?;
    if kind.title == POSTGRES
        && let Some(database) = app.first_database()
    {
        let driver = SQLALCHEMY_DRIVERS.into_iter().find(|driver| value.contains(&format!("+{driver}://")));
        return Some(Value::Server {
            name: database,
            part: driver.map(UrlForm::Driver).map_or(Part::Url, Part::UrlAs),
        });
    }

    let hint = format!("the URL of a {} server, which you rent or run as another app", kind.title);
    Some(Value::from_user(name, &hint, Basis::Inferred))
}

/// Whether an example asks for a PostgreSQL database. A template may know better: that the app has a vendor's driver, for
/// which it demands a value, or that it has SQLite.
fn wants_postgres(app: &App, index: usize, example: &Example<'_>) -> bool {
    let build = &app.builds[index];
    let has_sqlite = build.generated.as_ref().is_some_and(|generated| generated.own_image.has_sqlite);
    let is_set = app.value_for(index, example.name).is_some();
    server_kind(example).is_some_and(|kind| kind.title == POSTGRES) && !is_set && !has_sqlite
}

fn server_kind(example: &Example<'_>) -> Option<&'static ServerKind> {
    let is_file = example.value.starts_with("file:")
        || example.value.contains("sqlite")
        || example.value.ends_with(".db");
    if is_file || example.name.split('_').any(|word| has_word(NOT_FOR_PRODUCTION, word)) {
        return None;
    }

    // A scheme may name a driver too, as in `postgresql+asyncpg`.
    let scheme = example.value.split_once("://").and_then(|(scheme, _)| scheme.split('+').next());
    let by_scheme =
        SERVER_KINDS.iter().find(|kind| scheme.is_some_and(|scheme| has_word(kind.schemes, scheme)));
    by_scheme.or(SERVER_KINDS.iter().find(|kind| has_word(kind.variables, example.name)))
}
