//! `[databases.NAME]`, the short form of a process, its volume, its two secrets, and a variable of the app.

use crate::{
    database_keys::{DATABASE_MEMORY, DATABASE_PROCESS_KEYS, DATABASE_SIZE, DATABASE_VOLUME_KEYS},
    error::Report,
    spans::Value,
    tree::{as_written, entries, get, insert, insert_text, take, text_at},
};
use holdfast_types::{
    Name,
    database::{self, PORT, VOLUME_PATH, login_secrets},
    manifest::Database,
};
use std::{collections::BTreeSet, ops::Range};
use toml::de::{DeTable, DeValue};

const DATABASES_MAX: usize = 8;
/// The last checkpoint of a busy database can take this long.
const STOP_GRACE: &str = "60s";

/// Expands each table in `[databases]` into a process, a volume and two generated secrets. The database's clients get
/// an environment variable with its URL.
pub(super) fn expand(root: &mut Value<'_>, report: &mut Report<'_>) {
    let Some(section) = take(root, "databases") else { return };
    let Some(databases) = section.get_ref().as_table().filter(|databases| has_valid_shape(databases)) else {
        return report.add_problem(
            &section.span(),
            format!("expected up to {DATABASES_MAX} tables, as in [databases.db]"),
        );
    };

    let mut used_variables = BTreeSet::new();
    for (key, mut database) in databases.clone() {
        let at = key.span();
        let name = match key.get_ref().parse::<Name>() {
            Ok(name) => name,
            Err(error) => {
                report.add_problem(&at, error.to_string());
                continue;
            }
        };
        let is_process_name =
            get(root, "processes").and_then(|processes| get(processes, name.as_str())).is_some();
        if is_process_name {
            report.add_problem(&at, format!("a process is named {name} too; choose another name"));
            continue;
        }

        // The name of the variable must be a string that no earlier database uses.
        let variable = take(&mut database, "variable").unwrap_or_else(|| text(&at, "DATABASE_URL"));
        let free_name = variable.get_ref().as_str().filter(|name| !used_variables.contains(*name));
        if let Some(variable_name) = free_name {
            used_variables.insert(variable_name.to_owned());
            connect_clients(root, &name, variable_name, &at);
        } else {
            let problem = "each database needs its own variable, as in variable = \"OTHER_DATABASE_URL\"";
            report.add_problem(&variable.span(), problem.to_owned());
        }

        generate_login(root, &name, &at);

        // The keys that belong to the volume are taken out of `database`. The remaining keys go to the process.
        let volume = take_volume(&name, &mut database, &at);
        push(root, "volumes", volume);
        let process = into_process(&name, database, &at, report.text);
        insert(child(root, "processes", &at), name.as_str(), process);
    }
}

fn has_valid_shape(databases: &DeTable<'_>) -> bool {
    databases.len() <= DATABASES_MAX && databases.values().all(|database| database.get_ref().is_table())
}

/// Adds the user name and the password of a database to the secrets that the server generates.
fn generate_login(root: &mut Value<'_>, name: &Name, at: &Range<usize>) {
    for (secret, format) in login_secrets(name).iter().zip(["database_user", "hex32"]) {
        let secrets = child(root, "secrets", at);
        push(secrets, "generate", text(at, secret.as_str()));
        insert_text(child(secrets, "formats", at), secret.as_str(), format);
    }
}

fn take_volume<'a>(name: &Name, database: &mut Value<'a>, at: &Range<usize>) -> Value<'a> {
    let defaults = [("name", name.as_str()), ("process", name.as_str()), ("path", VOLUME_PATH)];
    let mut volume = part(database, at, &defaults, &DATABASE_VOLUME_KEYS);
    crate::volume_sizes::expand(&mut volume, DATABASE_SIZE);
    volume
}

fn into_process<'a>(name: &Name, mut database: Value<'a>, at: &Range<usize>, source: &str) -> Value<'a> {
    let image = Database::default_image(crate::tree::number_at(&database, "version").unwrap_or_default());
    let defaults = [("image", image.as_str()), ("memory", DATABASE_MEMORY), ("stop_grace", STOP_GRACE)];
    let mut process = part(&mut database, at, &defaults, &DATABASE_PROCESS_KEYS);

    for (variable, secret) in ["APP_USER", "APP_PASSWORD"].into_iter().zip(login_secrets(name)) {
        insert_text(child(&mut process, "env", at), variable, &format!("${{secrets.{secret}}}"));
    }

    // A number in the tree can only be parsed from a text.
    const _: () = assert!(PORT == 5432);
    let port = DeValue::parse("5432").expect("a number").into_inner();
    push(&mut process, "ports", Value::new(at.clone(), port));

    for value in entries(get(&mut database, "settings")) {
        as_written(value, source);
    }
    insert(&mut process, "database", database);
    process
}

/// A table with these defaults, and with the keys that it takes from the database.
fn part<'a>(
    database: &mut Value<'a>,
    at: &Range<usize>,
    defaults: &[(&str, &str)],
    keys: &[&str],
) -> Value<'a> {
    let mut part = Value::new(at.clone(), DeValue::Table(DeTable::new()));
    for (key, value) in defaults {
        insert_text(&mut part, key, value);
    }
    for key in keys {
        if let Some(value) = take(database, key) {
            insert(&mut part, key, value);
        }
    }
    part
}

/// Gives the URL to the app's own code, and to all that depends on the database. If all processes run ready-made
/// images, one of those is the app, and so all get it.
fn connect_clients(root: &mut Value<'_>, name: &Name, variable: &str, at: &Range<usize>) {
    let [user, password] = login_secrets(name).map(|secret| format!("${{secrets.{secret}|url}}"));
    let url = database::url(name.as_str(), &user, &password);
    let has_own_code = entries(get(root, "processes")).any(|process| text_at(process, "image").is_none());

    for kind in ["processes", "tasks"] {
        for workload in entries(get(root, kind)) {
            let is_database = workload.get_ref().get("database").is_some();
            if is_database || (has_own_code && !is_client(workload, name)) {
                continue;
            }

            push(workload, "depends_on", text(at, name.as_str()));
            let env = child(workload, "env", at);
            if get(env, variable).is_none() {
                insert(env, variable, text(at, &url));
            }
        }
    }
}

/// Whether a process or a task runs the app's own image, or depends on the database.
fn is_client(workload: &Value<'_>, database: &Name) -> bool {
    if text_at(workload, "image").is_none() {
        return true;
    }
    let dependencies = workload.get_ref().get("depends_on").and_then(|list| list.get_ref().as_array());
    dependencies
        .is_some_and(|names| names.iter().any(|name| name.get_ref().as_str() == Some(database.as_str())))
}

fn text<'a>(at: &Range<usize>, text: &str) -> Value<'a> {
    Value::new(at.clone(), DeValue::String(text.to_owned().into()))
}

/// The table at a key, which is added if it is missing. A value that is no table is returned itself, for serde to refuse.
fn child<'v, 'a>(parent: &'v mut Value<'a>, key: &str, at: &Range<usize>) -> &'v mut Value<'a> {
    if !parent.get_ref().is_table() {
        return parent;
    }
    if get(parent, key).is_none() {
        insert(parent, key, Value::new(at.clone(), DeValue::Table(DeTable::new())));
    }
    get(parent, key).expect("the table has the key")
}

/// Adds an element to the list at a key.
fn push<'a>(parent: &mut Value<'a>, key: &str, element: Value<'a>) {
    match get(parent, key).map(Value::get_mut) {
        Some(DeValue::Array(list)) => list.push(element),
        Some(_) => {}
        None => {
            insert(parent, key, Value::new(element.span(), DeValue::Array([element].into_iter().collect())))
        }
    }
}
