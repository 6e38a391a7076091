//! An app that is not Django's: one of a known framework, or any command.

use super::{
    app::{App, given_command},
    code::Code,
    dependencies::Dependencies,
    frameworks::{FoundApp, app_in_file, find_apps},
    history::{DatabaseKind, is_deployed_command, is_from_first_template},
    sqlite::hook_instruction,
    start::{StartCommand, has_other_main_steps},
    variables,
};
use crate::{
    code_files::{self, File},
    error::GenerateError,
    folder::resolve,
    postgres::{TLS_NOTE, UrlForm, demands_tls},
    settings::{Answer, Choice, Question, SettingKey},
    source::Source,
    sqlite,
    syntax::is_word,
    written_files,
};

/// The modules in which an app usually reads its variables, in the project's folder or beside the app.
const SETTINGS_MODULES: [&str; 5] = ["config.py", "settings.py", "database.py", "db.py", "core/config.py"];
/// The apps that a question offers.
const CHOICES_MAX: usize = 4;

/// These settings make the server of Streamlit fit for production, also where a script starts it.
const STREAMLIT_ENV: &str = "ENV STREAMLIT_SERVER_HEADLESS=true STREAMLIT_SERVER_FILE_WATCHER_TYPE=none \\\n    \
                             STREAMLIT_CLIENT_SHOW_ERROR_DETAILS=false\n";

/// Returns `None` if the project has no command and no app of a known framework.
pub(super) fn detect(source: &Source<'_>, dependencies: &Dependencies) -> Result<Option<App>, GenerateError> {
    let mut apps = find_apps(source);
    let found = match given_command(source) {
        Some(command) => app_of_command(source, command, apps),
        None if apps.is_empty() => return Ok(None),
        None => Some(apps.swap_remove(choose(source, &apps)?)),
    };

    let production = found.as_ref().map(|found| found.command.as_str());
    let script = given_command(source).or(production).unwrap_or_default();
    let mut app = App::new(found.as_ref().map_or("Python", |found| found.framework), script);

    let mut fitted = StartCommand::parse(script);
    let mut notes = Vec::new();
    let outcome = fitted.replace_development_server(source, production, &mut notes);
    fitted.listen_publicly(source)?;

    let is_kept = is_from_first_template(source.settings)
        && source.settings.start_command.is_none()
        && is_deployed_command(source.settings, script);
    if is_kept {
        app.keep_command(script, &fitted.script());
    } else {
        outcome?;
        app.start = fitted;
        app.notes = notes;
    }

    if dependencies.has("streamlit") || app.framework == "Streamlit" {
        app.instructions += STREAMLIT_ENV;
    }
    if app.framework == "Gradio" {
        app.instructions +=
            &format!("ENV GRADIO_SERVER_NAME=0.0.0.0 GRADIO_SERVER_PORT={}\n", app.start.port);
    }

    add_data(source, dependencies, &mut app);
    if let Some(found) = found {
        describe(source, dependencies, found, &mut app);
    }
    Ok(Some(app))
}

/// The app that a command names, or else the likeliest.
fn app_of_command(source: &Source<'_>, command: &str, mut apps: Vec<FoundApp>) -> Option<FoundApp> {
    if let Some(app) = StartCommand::parse(command).python_script().and_then(|path| app_in_file(source, path))
    {
        return Some(app);
    }

    let words: Vec<&str> = command.split([' ', ':', '\'', '"', '=']).collect();
    let named = apps
        .iter()
        .position(|app| words.contains(&app.module.as_str()) || words.contains(&app.path.as_str()));
    if apps.is_empty() { None } else { Some(apps.swap_remove(named.unwrap_or(0))) }
}

/// The index of the app to start, out of at least one.
fn choose(source: &Source<'_>, apps: &[FoundApp]) -> Result<usize, GenerateError> {
    for (index, app) in apps.iter().enumerate() {
        let mut start = StartCommand::parse(&app.command);
        start.listen_publicly(source)?;
        if is_deployed_command(source.settings, &start.script())
            || is_deployed_command(source.settings, &app.command)
        {
            return Ok(index);
        }
    }

    // A usual name decides among the modules of one framework, and against a script that lies around.
    let first = &apps[0];
    let mut rivals = Vec::new();
    for app in &apps[1..] {
        if !first.has_usual_name || (app.has_usual_name && app.framework != first.framework) {
            rivals.push(app);
        }
    }
    if rivals.is_empty() {
        return Ok(0);
    }

    let mut choices = Vec::new();
    for app in [first].into_iter().chain(rivals).take(CHOICES_MAX) {
        choices.push(Choice {
            effect: format!("serve the {} app in {}", app.framework, app.path),
            answer: Answer::Setting { key: SettingKey::StartCommand, value: app.command.clone() },
        });
    }
    Err(GenerateError::Undecided(Question { reason: "the project has several apps".into(), choices }))
}

/// Adds what follows from the code of the app.
fn describe(source: &Source<'_>, dependencies: &Dependencies, found: FoundApp, app: &mut App) {
    let FoundApp { path, module, is_below_src, mut code, .. } = found;
    if is_below_src {
        app.instructions += "ENV PYTHONPATH=/app/src\n";
    }
    if has_other_main_steps(&code) && app.start.server.contains(&format!("{module}:")) {
        app.notes.push(format!(
            "the server imports {path}, so the steps below `if __name__ == \"__main__\"` do not run; \
             move those that the app needs above it"
        ));
    }

    append_settings(source, &path, &mut code);
    app.evidence.push(path);

    if app.database.is_some() {
        let module = served_module(source, &app.start.server).unwrap_or(&module);
        app.needs.release_command = migration_command(source, dependencies, module);
    }

    if !is_from_first_template(source.settings) {
        if let Some(name) = variables::secret_key_variable(&code) {
            app.needs.generated_secrets.insert(name);
        }
        variables::add_addresses(&code, &mut app.needs);
        variables::add_required(&code, &mut app.needs);
    }
}

/// Adds what all of the project's code shows about its data, whether or not its framework is known.
fn add_data(source: &Source<'_>, dependencies: &Dependencies, app: &mut App) {
    let files = code_files::scripts(source, ".py");
    let mut code = Code::default();
    for file in &files {
        code.append(&file.text);
    }

    add_database(source, dependencies, &files, &code, app);
    if !is_from_first_template(source.settings) {
        written_files::keep_uploads(source, &files, "/app", &mut app.needs);
        written_files::note_written_file(&files, &app.needs, &mut app.notes);
        app.needs.read_variables.extend(code.variable_reads().into_iter().map(|read| read.name));
    }
}

/// Gives the app PostgreSQL if it can be led there, and otherwise keeps its SQLite databases.
fn add_database(
    source: &Source<'_>,
    dependencies: &Dependencies,
    files: &[File],
    code: &Code,
    app: &mut App,
) {
    // An app that has begun without PostgreSQL has its data elsewhere.
    let is_new = source.settings.deployed.is_none();
    if is_new || DatabaseKind::Postgres.is_deployed(source.settings) {
        app.needs.postgres_variable = variables::postgres_variable(code, dependencies);
        app.needs.postgres_parts = variables::postgres_variables(code, dependencies);
    }
    if is_new
        && demands_tls(files)
        && let Some(variable) = app.needs.postgres_variable.take()
    {
        app.needs.postgres_parts.clear();
        app.needs.required_variables.insert(variable);
        app.notes.push(TLS_NOTE.into());
        return;
    }
    if app.needs.postgres_variable.is_some() || !app.needs.postgres_parts.is_empty() {
        app.database = Some(DatabaseKind::Postgres);
        app.needs.postgres_url_form = variables::sqlalchemy_driver(code, dependencies).map(UrlForm::Driver);
        return;
    }

    let is_kept = DatabaseKind::Sqlite.is_deployed(source.settings);
    if !is_kept && !code.contains("sqlite") && !code.contains("SqliteDatabase") {
        return;
    }
    app.own_image.has_sqlite = true;
    if !is_kept && (is_from_first_template(source.settings) || !sqlite::is_written(files)) {
        return;
    }

    app.database = Some(DatabaseKind::Sqlite);
    app.instructions += &hook_instruction();
    app.needs.volumes.insert(sqlite::VOLUME.into(), sqlite::DIRECTORY.into());
    app.notes.push(format!(
        "the SQLite databases that the app opens in its folder need a volume at {}; a database file of the project is \
         copied there only once",
        sqlite::DIRECTORY
    ));
}

fn append_settings(source: &Source<'_>, app_path: &str, code: &mut Code) {
    let mut directories = vec![""];
    directories.extend(app_path.rsplit_once('/').map(|(directory, _)| directory));
    for directory in directories {
        for name in SETTINGS_MODULES {
            code.append(&source.text(&resolve(directory, name)).unwrap_or_default());
        }
    }
}

/// The module that a server imports, as `shop` in `gunicorn shop:app`. It may only call the factory of another module.
fn served_module<'a>(source: &Source<'_>, server: &'a str) -> Option<&'a str> {
    for word in server.split([' ', '\'', '"']) {
        if let Some((module, _)) = word.split_once(':')
            && is_word(module)
            && source.has(&format!("{}.py", module.replace('.', "/")))
        {
            return Some(module);
        }
    }
    None
}

fn migration_command(source: &Source<'_>, dependencies: &Dependencies, module: &str) -> Option<String> {
    if dependencies.has("flask-migrate") && source.has("migrations/env.py") {
        // Flask has the option `--app` only since version 2.2.
        return Some(format!("env FLASK_APP={module} flask db upgrade"));
    }
    if dependencies.has("alembic") && source.has("alembic.ini") {
        return Some("alembic upgrade head".into());
    }
    None
}
