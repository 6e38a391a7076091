//! Python with uv or pip: Django, FastAPI, Flask, or the command of a Procfile.

use super::{
    error::GenerateError,
    generated::Generated,
    source::{Source, lines, quoted_after},
    syntax::{PORT, copy_for_install, is_word, start_instructions, system_packages, write_file},
    versions::PYTHON,
};
use serde_json::Value;
use std::collections::BTreeSet;

/// The database drivers that need a library or a compiler.
const SYSTEM_PACKAGES: [(&str, &str); 3] = [
    ("psycopg2", "gcc libc6-dev libpq-dev"),
    ("mysqlclient", "gcc libc6-dev libmariadb-dev pkg-config"),
    ("psycopg", "libpq5"),
];
/// Gunicorn listens on `PORT` by itself.
const GUNICORN: &str = "gunicorn --threads 4";
const COPY_SOURCE: &str = "COPY --chown=app:app . .\n";

/// What `startproject` leaves to do before a deploy. The edge passes on only the host names of the app's routes.
const DJANGO_SETTINGS: &str = r#"import os
if not globals().get("ALLOWED_HOSTS"):
    ALLOWED_HOSTS = os.environ.get("ALLOWED_HOSTS", "*").split(",")
    DEBUG = os.environ.get("DJANGO_DEBUG") == "1"
if "SECRET_KEY" in os.environ:
    SECRET_KEY = os.environ["SECRET_KEY"]
if "LOGGING" not in globals():
    LOGGING = {"version": 1, "disable_existing_loggers": False, "root": {"handlers": ["stderr"]},
               "handlers": {"stderr": {"class": "logging.StreamHandler"}}}
STATIC_ROOT = globals().get("STATIC_ROOT") or "/opt/python/static"
if globals().get("STATIC_URL") and "whitenoise" not in str(MIDDLEWARE):
    MIDDLEWARE = ["whitenoise.middleware.WhiteNoiseMiddleware", *MIDDLEWARE]
    WHITENOISE_USE_FINDERS = True"#;

#[derive(Default)]
struct App {
    framework: &'static str,
    command: String,
    /// The packages that it needs, whether or not the project lists them.
    packages: Vec<&'static str>,
    instructions: String,
    notes: Vec<String>,
}

/// How the dependencies are installed.
struct Installer {
    program: &'static str,
    /// The instructions that run as root.
    setup: &'static str,
    /// The instructions that install the listed dependencies.
    install: String,
    /// The command that installs further packages.
    add_command: &'static str,
    /// The instructions that follow the copy of the source.
    finish: String,
    declared_packages: BTreeSet<String>,
}

/// Generates a Dockerfile for a Python project.
pub(super) fn generate(source: &Source<'_>) -> Result<Generated, GenerateError> {
    let pyproject: Value =
        toml::from_str(&source.text("pyproject.toml")?).map_err(GenerateError::InvalidPyproject)?;
    let version = PYTHON.version(source, pyproject["project"]["requires-python"].as_str())?;
    let Installer { program, setup, mut install, add_command, finish, declared_packages } =
        detect_installer(source, &pyproject)?;
    let App { framework, command, packages: mut extra_packages, instructions, mut notes } =
        detect_app(source, &declared_packages)?;

    // Also install the packages that the app needs to run, but that the project does not declare.
    for server in ["gunicorn", "uvicorn"] {
        if command.split(' ').any(|word| word == server) {
            extra_packages.push(server);
        }
    }
    extra_packages.retain(|name| !declared_packages.contains(*name));
    if !extra_packages.is_empty() {
        install = format!("{install}RUN {add_command} {}\n", extra_packages.join(" "));
        notes.push(format!(
            "the build also installs {}; to pin versions, list them in your dependencies",
            extra_packages.join(", ")
        ));
    }

    let stages = format!(
        "FROM {image} AS dependencies
{system}{setup}RUN useradd --uid 1000 --create-home app && install -d -o app -g app /app /opt/venv /opt/python
USER app
WORKDIR /app
ENV VIRTUAL_ENV=/opt/venv PATH=/opt/venv/bin:$PATH
{install}
FROM dependencies
{instructions}# The server trusts the X-Forwarded headers, which the proxy in front of it sets.
ENV PORT={PORT} FORWARDED_ALLOW_IPS=* PYTHONUNBUFFERED=1
{start}{COPY_SOURCE}{finish}",
        image = PYTHON.image(&version),
        system = system_packages(&SYSTEM_PACKAGES, |name| declared_packages.contains(name)),
        start = start_instructions(&command),
    );
    Ok(Generated::new(format!("a {framework} app, built with {program} on Python {version}"), &stages, notes))
}

fn detect_installer(source: &Source<'_>, pyproject: &Value) -> Result<Installer, GenerateError> {
    let dependency_files = source.existing_paths("uv.lock requirements.txt poetry.lock pdm.lock Pipfile");
    match dependency_files.first().copied() {
        Some("uv.lock") | None if pyproject["project"].is_object() => Ok(uv(source, pyproject)),
        Some("requirements.txt") | None => pip(source),
        Some(file) => Err(GenerateError::UnsupportedDependencyFile { file }),
    }
}

fn detect_app(source: &Source<'_>, declared_packages: &BTreeSet<String>) -> Result<App, GenerateError> {
    if source.text("manage.py")?.contains("django") {
        return django(source, declared_packages);
    }
    match &source.procfile_command {
        Some(command) => Ok(App { framework: "Python", command: command.clone(), ..App::default() }),
        None => find_app(source),
    }
}

fn uv(source: &Source<'_>, pyproject: &Value) -> Installer {
    let project = &pyproject["project"];
    let settings = &pyproject["tool"]["uv"];
    // With dynamic metadata, a workspace or `sources`, uv may read any file, so the whole project is copied first.
    let needs_source =
        !project["dynamic"].is_null() || !settings["workspace"].is_null() || !settings["sources"].is_null();
    let files =
        if needs_source { vec!["."] } else { source.existing_paths("pyproject.toml uv.lock uv.toml") };
    let sync = format!("RUN uv sync --no-dev{}", if source.has("uv.lock") { " --locked" } else { "" });
    let is_package = pyproject["build-system"].is_object() || settings["package"] == true;

    let mut declared_packages = BTreeSet::new();
    if let Some(dependencies) = project["dependencies"].as_array() {
        declared_packages.extend(dependencies.iter().filter_map(Value::as_str).map(package_name));
    }

    Installer {
        program: "uv",
        setup: "RUN pip install --no-cache-dir 'uv==0.13.*'\n\
                ENV UV_PROJECT_ENVIRONMENT=/opt/venv UV_PYTHON_DOWNLOADS=never UV_NO_CACHE=1 UV_NO_SYNC=1\n",
        install: format!(
            "{}{sync} --no-install-project --compile-bytecode\n",
            copy_for_install("app", &files)
        ),
        add_command: "uv pip install --compile-bytecode",
        finish: if is_package { format!("{sync} --inexact\n") } else { String::new() },
        declared_packages,
    }
}

fn pip(source: &Source<'_>) -> Result<Installer, GenerateError> {
    let mut text = source.text("requirements.txt")?;
    let files = if lines(&text).any(refers_to_local_file) { "." } else { "requirements.txt" };

    let included = match lines(&text).find_map(|line| line.strip_prefix("-r ")) {
        Some(path) => source.text(path)?,
        None => String::new(),
    };
    text = format!("{text}\n{included}");

    let add = "pip install --no-cache-dir";
    let mut install = "RUN python -m venv /opt/venv\n".to_owned();
    if source.has("requirements.txt") {
        install = format!("{install}{}RUN {add} -r requirements.txt\n", copy_for_install("app", &[files]));
    }

    let declared_packages = lines(&text).map(package_name).collect();
    Ok(Installer {
        program: "pip",
        setup: "",
        install,
        add_command: add,
        finish: String::new(),
        declared_packages,
    })
}

fn refers_to_local_file(requirement: &str) -> bool {
    let prefixes = [".", "-r", "-c", "-e", "--requirement", "--constraint", "--editable"];
    prefixes.iter().any(|prefix| requirement.starts_with(prefix))
}

fn package_name(requirement: &str) -> String {
    requirement
        .to_lowercase()
        .chars()
        .take_while(|char| char.is_ascii_alphanumeric() || "._-".contains(*char))
        .collect()
}

/// Works out the start command, the Dockerfile instructions and the notes for a Django project.
fn django(source: &Source<'_>, declared_packages: &BTreeSet<String>) -> Result<App, GenerateError> {
    // `manage.py` names the settings module in `setdefault("DJANGO_SETTINGS_MODULE", "…")`. A formatter may have broken
    // that call after the comma, so join such lines first.
    let manage = source.text("manage.py")?.replace(",\n", ",");
    let module = quoted_after(&manage, "DJANGO_SETTINGS_MODULE")
        .filter(|module| is_word(module))
        .ok_or(GenerateError::NoDjangoSettings)?;
    let settings = source.text(&format!("{}.py", module.replace('.', "/")))?;

    let package = module.split('.').next().unwrap_or(module);
    let mut command = source.procfile_command.clone().unwrap_or_else(|| format!("{GUNICORN} {package}.wsgi"));

    // Static files are collected at the start and not in the build, because settings often need the app's secrets.
    let needs_static_files = declared_packages.contains("whitenoise") || settings.contains("ManifestStatic");
    if needs_static_files && !command.contains("collectstatic") {
        command = format!("python manage.py collectstatic --noinput && {command}");
    }

    // Each pair is a text to look for in the settings, and the note that the user gets if it is there.
    let hints = [
        (
            "ALLOWED_HOSTS = []",
            "ALLOWED_HOSTS is empty, so Django accepts the host names of all its routes, with DEBUG off and no welcome page",
        ),
        (
            "django-insecure-",
            "the settings have a SECRET_KEY for development; set the variable SECRET_KEY to replace it",
        ),
        ("backends.sqlite3", "an SQLite database is lost with each deploy unless it is in a volume"),
    ];
    let mut notes = Vec::new();
    for (pattern, note) in hints {
        if settings.contains(pattern) {
            notes.push(note.into());
        }
    }
    if !source.text("Procfile")?.contains("release:") {
        notes.push("to run migrations, add `release: python manage.py migrate` to a Procfile".into());
    }

    // The instruction from `write_file` is a shell command that ends with the path of the file. The `mkdir` is appended
    // to that path, so that it runs in the same instruction.
    let path_and_mkdir = "/opt/python/holdfast_settings.py && mkdir /opt/python/static";
    let write_settings = write_file(path_and_mkdir, &format!("from {module} import *\n{DJANGO_SETTINGS}"));
    let instructions = format!(
        "# These settings add what production needs to those of the project.\n{}\
         ENV PYTHONPATH=/opt/python DJANGO_SETTINGS_MODULE=holdfast_settings\n",
        write_settings,
    );
    Ok(App { framework: "Django", command, packages: vec!["django", "whitenoise"], instructions, notes })
}

/// Looks for the object of a FastAPI or Flask app in the files where their tutorials put it.
fn find_app(source: &Source<'_>) -> Result<App, GenerateError> {
    let mut packages = source.children(".", "");
    packages.retain(|path| !path.starts_with("./test") && source.has(&format!("{path}/__init__.py")));

    let mut directories = Vec::from([".", "./app", "./src"].map(str::to_owned));
    directories.extend(source.children("./src", ""));
    directories.extend(packages);

    for directory in directories {
        for name in ["main", "app", "server", "api", "wsgi", "__init__"] {
            let path = format!("{directory}/{name}");
            let code = source.text(&format!("{path}.py"))?;
            if let Some(app) = app_in_module(source, &path, &code) {
                return Ok(app);
            }
        }
    }

    Err(GenerateError::NoPythonApp)
}

/// The FastAPI or Flask app that `code` defines. `path` begins with `./` and has no extension.
fn app_in_module(source: &Source<'_>, path: &str, code: &str) -> Option<App> {
    let framework = ["FastAPI", "Flask"].into_iter().find(|class| code.contains(&format!("{class}(")))?;

    // Unless `src` is a package itself, imports begin below it.
    let mut import_path = &path[2..];
    let mut instructions = String::new();
    if let Some(below_src) = path.strip_prefix("./src/")
        && !source.has("src/__init__.py")
    {
        import_path = below_src;
        instructions.push_str("ENV PYTHONPATH=/app/src\n");
    }
    let module = import_path.trim_end_matches("/__init__").replace('/', ".");

    let uvicorn = "uvicorn --host 0.0.0.0 --port $PORT";
    let command = match (framework, app_variable(code, framework)) {
        ("Flask", Some(variable)) => format!("{GUNICORN} {module}:{variable}"),
        (_, Some(variable)) => format!("{uvicorn} {module}:{variable}"),
        _ if !code.contains("def create_app(") => return None,
        ("Flask", None) => format!("{GUNICORN} '{module}:create_app()'"),
        (_, None) => format!("{uvicorn} --factory {module}:create_app"),
    };
    Some(App { framework, command, instructions, ..App::default() })
}

/// The global variable that holds an object of the class, as in `app: FastAPI = FastAPI()`.
fn app_variable<'a>(code: &'a str, class: &str) -> Option<&'a str> {
    code.lines().find_map(|line| {
        let (target, value) = line.split_once('=')?;
        let name = target.split(':').next()?.trim_end();
        (is_word(name) && value.contains(&format!("{class}("))).then_some(name)
    })
}
