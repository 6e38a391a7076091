//! What a Node.js server needs beside its image: a database, migrations, secrets and its own address.

use super::{
    build::{Build, in_directory, is_migration},
    database::{Database, SERVER_DRIVERS},
    frameworks::LIBRARIES,
    project::Project,
    scripts,
    sqlite::Kept,
    variables::{compiled_variables, declared_variables, reads},
};
use crate::{code_files::File, folder::resolve, generated::Needs, postgres::TLS_NOTE};

/// The names of the scripts that migrate a database, with the preferred one first.
const MIGRATION_SCRIPTS: [&str; 6] =
    ["migrate:deploy", "db:migrate", "migrate:latest", "migrate:up", "migration:run", "migrate"];
/// The variables that the image sets.
const IMAGE_VARIABLES: [&str; 3] = ["NODE_ENV", "HOST", "PORT"];

/// Collects the needs of a server, and adds to `notes` what the user has to see to.
pub(super) fn collect(
    project: &Project<'_>,
    code: &[File],
    database: &Database,
    kept: &Kept,
    notes: &mut Vec<String>,
) -> Needs {
    let mut needs = Needs {
        postgres_variable: database.postgres_variable.clone(),
        postgres_url_form: database.postgres_url_form,
        postgres_parts: database.postgres_parts.clone(),
        ..kept.needs.clone()
    };
    add_libraries(project, &mut needs);
    add_required(code, database, &mut needs);
    require_compiled_variables(code, &mut needs);
    for read in reads(code) {
        if !read.has_default {
            needs.variables_without_default.insert(read.name.clone());
        }
        needs.read_variables.insert(read.name);
    }

    let driver = SERVER_DRIVERS.split(' ').find(|name| project.runs_any(name));
    if database.demands_tls {
        notes.push(TLS_NOTE.into());
    } else if let Some(driver) = driver
        && !database.has_server()
        && !database.is_sqlite
        && needs.postgres_variable.is_none()
    {
        notes.push(format!(
            "the app has the driver {driver}, but no variable was found that leads it to a database, so it gets none; \
             give it the address of one"
        ));
    }

    if !kept.paths().is_empty() {
        notes.push(format!(
            "the SQLite database {} needs a volume at {}",
            kept.paths().join(" and "),
            kept.needs.volumes.values().cloned().collect::<Vec<_>>().join(" and "),
        ));
    }

    needs
}

/// Chooses what migrates the database in each deploy of a server that starts with `start_script`.
pub(super) fn add_migrations(
    project: &Project<'_>,
    database: &Database,
    build: &Build,
    start_script: &str,
    needs: &mut Needs,
    notes: &mut Vec<String>,
) {
    let migrates_at_start = scripts::commands(project, start_script).iter().any(|it| is_migration(&it.words));
    if !build.migrations.is_empty() {
        let script = build.migrations.join(" && ");
        notes.push(format!(
            "`{script}` is left out of the build, which reaches no database; it belongs to a deploy"
        ));
        needs.release_command = Some(script);
    } else if let Some(schema) = &database.schema
        && !migrates_at_start
    {
        match schema.migrate {
            Some(command) => needs.release_command = Some(in_directory(&schema.directory, command)),
            None => notes.push(format!(
                "{} has no migrations, so no deploy creates its tables; add migrations, or run `{}` once",
                schema.file,
                in_directory(&schema.directory, schema.push),
            )),
        }
    } else if database.has_server() && !migrates_at_start && needs.release_command.is_none() {
        needs.release_command = migration_script(project);
    }
}

/// The call of the project's own script for migrations. A script that needs an argument, or that writes new migrations, is
/// for its developers.
fn migration_script(project: &Project<'_>) -> Option<String> {
    let name = MIGRATION_SCRIPTS.into_iter().find(|name| project.package.script(name).is_some())?;
    let call = format!("npm run {name}");
    let migrates = scripts::commands(project, &call).iter().any(|command| is_migration(&command.words));
    if migrates { Some(call) } else { None }
}

/// Adds the variables that the app demands, and that get no value in another way.
fn add_required(code: &[File], database: &Database, needs: &mut Needs) {
    let mut names = database.other_variables.clone();
    names.extend(declared_variables(code).into_iter().filter(|it| it.is_required).map(|it| it.name));

    for name in names {
        let has_value = IMAGE_VARIABLES.contains(&name.as_str())
            || needs.env.contains_key(&name)
            || needs.generated_secrets.contains(&name)
            || needs.postgres_parts.contains_key(&name)
            || needs.postgres_variable.as_ref() == Some(&name);
        if !has_value {
            needs.required_variables.insert(name);
        }
    }
}

fn add_libraries(project: &Project<'_>, needs: &mut Needs) {
    for library in LIBRARIES {
        let has_packages =
            library.packages.split(' ').all(|names| project.uses_any(&names.replace('|', " ")));
        if !has_packages || library.config.is_some_and(|file| !project.source.has(file)) {
            continue;
        }

        for (name, value) in library.env.split(' ').filter_map(|it| it.split_once('=')) {
            needs.env.insert(name.to_owned(), value.to_owned());
        }
        for (name, directory) in library.volumes.split(' ').filter_map(|it| it.split_once('=')) {
            let path = resolve(&resolve("/app", &project.path), directory);
            let is_taken = needs.volumes.get(name).is_some_and(|known| *known != path);
            needs.volumes.insert(if is_taken { format!("app-{name}") } else { name.to_owned() }, path);
        }
        needs.generated_secrets.extend(library.secrets.split_whitespace().map(str::to_owned));

        if let Some(command) = library.release {
            needs.release_command = Some(command.to_owned());
        }
        if let Some(name) = library.postgres_variable {
            needs.postgres_variable.get_or_insert(name.to_owned());
        }
    }
}

/// SvelteKit compiles what is imported from `$env/static/private` into the server. A build does not know the URL of a
/// new database or a generated secret, so the user has to give such a value.
fn require_compiled_variables(code: &[File], needs: &mut Needs) {
    for name in compiled_variables(code) {
        needs.postgres_variable.take_if(|variable| *variable == name);
        needs.generated_secrets.remove(&name);
        needs.required_variables.insert(name);
    }
}
