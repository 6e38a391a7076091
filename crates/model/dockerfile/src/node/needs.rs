//! What a Node.js server needs beside its image: a database, migrations, secrets and its own address.

use super::{
    build::{Build, in_directory, is_migration},
    database::Database,
    env_schema::declared_variables,
    frameworks::LIBRARIES,
    project::Project,
    scripts,
    sqlite::Kept,
};
use crate::{folder::resolve, generated::Needs, postgres::TLS_NOTE, source::Source, sqlite};

/// The directories in which a SvelteKit app usually reads its secrets.
const SVELTEKIT_SERVER_DIRECTORIES: [&str; 4] = ["src", "src/lib", "src/lib/server", "src/lib/server/db"];
/// The variables that the image sets.
const IMAGE_VARIABLES: [&str; 3] = ["NODE_ENV", "HOST", "PORT"];

/// Collects the needs of a server that starts with `start_script`, and adds to `notes` what the user has to see to.
pub(super) fn collect(
    project: &Project<'_>,
    database: &Database,
    kept: &Kept,
    build: &Build,
    start_script: &str,
    notes: &mut Vec<String>,
) -> Needs {
    let mut needs = Needs {
        postgres_variable: database.postgres_variable.clone(),
        postgres_url_form: database.postgres_url_form,
        postgres_parts: database.postgres_parts.clone(),
        ..kept.needs.clone()
    };
    add_libraries(project, &mut needs);
    add_required(project.source, database, &mut needs);
    if project.package.has("@sveltejs/kit") {
        require_compiled_variables(project.source, &mut needs);
    }

    if database.demands_tls {
        notes.push(TLS_NOTE.into());
    }
    if database.is_in_image {
        if needs.volumes.is_empty() {
            notes.push(sqlite::LOSS_NOTE.into());
        }
        return needs;
    }
    if !kept.paths().is_empty() {
        notes.push(format!(
            "the SQLite database {} needs a volume at {}; a database at another path is lost with each deploy",
            kept.paths().join(" and "),
            kept.needs.volumes.values().cloned().collect::<Vec<_>>().join(" and "),
        ));
    }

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
    }
    needs
}

/// Adds the variables that the app demands, and that get no value in another way.
fn add_required(source: &Source<'_>, database: &Database, needs: &mut Needs) {
    let mut names = database.other_variables.clone();
    names.extend(declared_variables(source).into_iter().filter(|it| it.is_required).map(|it| it.name));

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
        if !library.packages.split(' ').all(|names| project.uses_any(&names.replace('|', " "))) {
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
fn require_compiled_variables(source: &Source<'_>, needs: &mut Needs) {
    for directory in SVELTEKIT_SERVER_DIRECTORIES {
        for path in [source.children(directory, ".ts"), source.children(directory, ".js")].concat() {
            for name in compiled_variables(&source.text(&path).unwrap_or_default()) {
                needs.postgres_variable.take_if(|variable| *variable == name);
                needs.generated_secrets.remove(&name);
                needs.required_variables.insert(name);
            }
        }
    }
}

fn compiled_variables(code: &str) -> Vec<String> {
    let Some((before, _)) = code.split_once("$env/static/private") else { return Vec::new() };
    let statement = before.rsplit("import").next().unwrap_or_default();
    let Some((names, _)) = statement.trim_start_matches([' ', '{']).split_once('}') else {
        return Vec::new();
    };

    // An entry may go on with `as` and another name.
    names.split(',').filter_map(|entry| entry.split_whitespace().next()).map(str::to_owned).collect()
}
