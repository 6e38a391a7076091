use crate::{
    DeployedImage, Generated, Settings, generate_dockerfile,
    tests::{Files, Project, check},
};

const MANAGE: (&str, &str) =
    ("manage.py", "import django\nsetdefault('DJANGO_SETTINGS_MODULE',\n 'shop.settings')");
const DJANGO: (&str, &str) = ("requirements.txt", "django");
const SQLITE: (&str, &str) =
    ("shop/settings.py", "DATABASES = {'default': {'ENGINE': 'django.db.backends.sqlite3'}}");
const DATABASE_URL: (&str, &str) = ("shop/settings.py", "DATABASES = {'default': dj_database_url.config()}");
const WITH_DRIVER: (&str, &str) = ("requirements.txt", "django\npsycopg[binary]");
const FLASK: (&str, &str) = ("requirements.txt", "flask");
const APP: (&str, &str) = ("app.py", "app = Flask(__name__)");

fn generate(files: Project<'_>, settings: &Settings) -> Generated {
    generate_dockerfile(&Files(files), "", settings).unwrap()
}

/// Everything that is generated, or the error.
fn plan_with(files: Project<'_>, settings: &Settings) -> String {
    match generate_dockerfile(&Files(files), "", settings) {
        Ok(it) => format!("{}\n{}\n{:?}\n{}", it.summary(), it.notes.join("\n"), it.needs, it.dockerfile),
        Err(error) => format!("error: {error}"),
    }
}

fn plan(files: Project<'_>) -> String {
    plan_with(files, &Settings::default())
}

fn building(command: &str) -> Settings {
    Settings { build_command: Some(command.into()), ..Settings::default() }
}

/// The settings for an app that version 1.0 has built on Python 3.13.
fn deployed_by_first_template(command: &[&str]) -> Settings {
    let image = DeployedImage {
        command: command.iter().map(|word| (*word).to_owned()).collect(),
        versions: [("PYTHON_VERSION".into(), "3.13.2".into())].into(),
        ..DeployedImage::default()
    };
    Settings { deployed: Some(image), ..Settings::default() }
}

/// The settings for an app that runs the image of this Dockerfile.
fn deployed_from(dockerfile: &str) -> Settings {
    let mut image = DeployedImage::default();
    for line in dockerfile.lines() {
        if let Some(words) = line.strip_prefix("CMD ") {
            image.command = serde_json::from_str(words).unwrap();
        }
        for label in line.strip_prefix("LABEL ").unwrap_or_default().split_whitespace() {
            let (name, value) = label.split_once('=').unwrap();
            image.labels.insert(name.into(), value.into());
        }
    }
    Settings { deployed: Some(image), ..Settings::default() }
}

#[test]
fn undeclared_version_follows_the_pins() {
    let cases: &[(&str, &[&str])] = &[
        ("flask", &["python:3.14-", "pins no versions", "!gcc"]),
        (
            "psycopg2_binary==2.9.9",
            &["python:3.12-", "3.13 is too new for psycopg2-binary==2.9.9", "libpq-dev"],
        ),
        ("psycopg2-binary>=2.9.9", &["python:3.14-"]),
        ("numpy<2", &["python:3.12-"]),
        ("Django~=4.0.2", &["python:3.10-"]),
        ("numpy==1.21.6; python_version < '3.8'", &["python:3.14-"]),
        ("django==6.0\npillow==9.3.0", &["python:3.12-", "may be too new for pillow==9.3.0", "libjpeg-dev"]),
        ("gunicorn==20.1.0", &["'setuptools<81'"]),
        ("flask==2.1.1", &["'werkzeug<3'"]),
        ("flask==2.1.1\nwerkzeug==2.1.1", &["!werkzeug<3"]),
    ];
    for (requirements, wanted) in cases {
        check(&plan(&[APP, ("requirements.txt", requirements)]), wanted);
    }
}

#[test]
fn undeclared_version_follows_the_wheels_of_the_lock() {
    let lock = "[[package]]\nname = \"fast\"\nversion = \"1.0\"\nfiles = [\n\
                {file = \"fast-1.0-cp311-cp311-manylinux2014_x86_64.whl\"},\n\
                {file = \"fast-1.0-cp313-cp313-win_amd64.whl\"},\n\
                {file = \"stable-1.0-cp39-abi3-manylinux2014_x86_64.whl\"},\n\
                {file = \"stable-1.0-cp39-cp39-manylinux2014_x86_64.whl\"}]";
    let pyproject = ("pyproject.toml", "[tool.poetry.dependencies]\npython = '^3.9'");
    check(&plan(&[APP, pyproject, ("poetry.lock", lock)]), &["python:3.11-", "fast==1.0", "!gcc"]);
}

#[test]
fn declared_and_deployed_versions_win_over_pins() {
    let pins = ("requirements.txt", "psycopg2-binary==2.9.9");
    check(&plan(&[APP, pins, (".python-version", "3.14")]), &["python:3.14-", "libpq-dev"]);

    let mut settings = deployed_by_first_template(&[]);
    check(&plan_with(&[APP, FLASK], &settings), &["python:3.13-"]);
    let newer = ("pyproject.toml", "[project]\nrequires-python = '>=3.14'");
    check(&plan_with(&[APP, newer], &settings), &["python:3.14-"]);

    settings.version = Some("3.11".into());
    check(&plan_with(&[APP, FLASK, (".python-version", "3.14")], &settings), &["python:3.11-"]);
}

#[test]
fn dependencies_are_installed_before_the_source_is_copied() {
    let project = ("pyproject.toml", "[project]\ndynamic = ['version']\ndependencies = ['flask>=3']");
    let local_pipfile = ("Pipfile", "[packages]\nshop = {path = '.'}");
    let cases: &[(Project<'_>, &str)] = &[
        (
            &[APP, ("requirements.txt", "-r a/b.txt"), ("a/b.txt", "-c c.txt"), ("a/c.txt", "-r b.txt")],
            "a/c.txt a/c.txt",
        ),
        (&[APP, ("requirements.txt", "-e ."), project], r#""flask>=3"]"#),
        (
            &[APP, ("requirements.txt", "."), ("setup.py", "setup(install_requires=['a[b]', 'c'], x='y')")],
            r#""a[b]","c"]"#,
        ),
        (&[APP, ("uv.lock", ""), project], "--frozen --no-install-local"),
        (&[APP, ("poetry.lock", ""), project], "--only main --no-root"),
        (&[APP, ("pdm.lock", ""), project], "sync --prod --no-self"),
        (&[APP, ("Pipfile", ""), ("Pipfile.lock", "{}")], "pipenv sync"),
        (&[APP, local_pipfile, ("Pipfile.lock", "{}")], "-r /tmp/locked.txt"),
    ];
    for (files, wanted) in cases {
        let dockerfile = generate(files, &Settings::default()).dockerfile;
        let (before_source, _) = dockerfile.split_once("COPY --chown=app:app . .").unwrap();
        check(before_source, &[wanted]);
    }
}

#[test]
fn frameworks_get_their_servers() {
    for (path, code, wanted) in [
        ("main.py", "app = Litestar([])", "uvicorn --host 0.0.0.0 --port $PORT main:app"),
        ("shop.py", "app = Quart(__name__)", "shop:app"),
        ("app.py", "import dash\napp = dash.Dash()\nserver = app.server", "gunicorn --threads 4 app:server"),
        ("app.py", "import dash\napp = dash.Dash()", "waitress-serve --port=$PORT app:app.server"),
        ("app.py", "import gradio\ndemo.launch()", "GRADIO_SERVER_NAME=0.0.0.0"),
        ("Home.py", "import streamlit", "streamlit run Home.py --server.address 0.0.0.0 --server.port $PORT"),
        ("mkdocs.yml", "site_name: a", "/app/site /srv/site"),
        ("app.py", "'''\napp = Flask(__name__)\n'''\n# app = FastAPI()", "error: found no manage.py"),
    ] {
        check(&plan(&[("requirements.txt", ""), (path, code)]), &[wanted]);
    }
}

#[test]
fn apps_of_two_frameworks_are_a_question() {
    let files = [FLASK, APP, ("streamlit_app.py", "import streamlit")];
    check(&plan(&files), &["error: ", "start_command = \"streamlit run streamlit_app.py\""]);

    let deployed = deployed_from(&generate(&[FLASK, APP], &Settings::default()).dockerfile);
    check(&plan_with(&files, &deployed), &["starts with `gunicorn --threads 4 app:app`"]);
}

#[test]
fn development_servers_are_not_started() {
    let script = ("app.py", "app = Flask(__name__)\nif __name__ == '__main__':\n    app.run(debug=True)");
    for command in ["web: python app.py", "web: flask --app app run", "web: python3 -m flask run"] {
        check(
            &plan(&[FLASK, script, ("Procfile", command)]),
            &["starts with `gunicorn", "development server"],
        );
    }

    let runserver = ("Procfile", "web: ./prepare && python manage.py runserver 0.0.0.0:$PORT");
    check(
        &plan(&[MANAGE, DJANGO, runserver]),
        &["starts with `./prepare && gunicorn --threads 4 shop.wsgi`"],
    );

    let with_setup =
        ("app.py", "app = Flask(__name__)\nif __name__ == '__main__':\n    init()\n    app.run()");
    check(
        &plan(&[FLASK, with_setup, ("Procfile", "web: python app.py")]),
        &["error: ", "skip the other steps"],
    );
    check(&plan(&[FLASK, with_setup]), &["do not run"]);
    let wrapper =
        [MANAGE, ("Procfile", "web: ./run.sh"), ("run.sh", "./prepare\npython manage.py runserver")];
    check(&plan(&wrapper), &["error: `./run.sh` starts a development server"]);
    check(
        &plan(&[FLASK, APP, ("Procfile", "web: uv run flask serve")]),
        &["starts with `uv run flask serve`"],
    );
    check(&plan(&[FLASK, ("Procfile", "web: flask run")]), &["error: ", "development server"]);
}

#[test]
fn servers_listen_on_all_addresses() {
    let cases: &[(&str, &[&str])] = &[
        ("uvicorn a:b --reload", &["`uvicorn a:b --host 0.0.0.0 --port $PORT`"]),
        (
            "gunicorn -b 127.0.0.1:8000 a:b",
            &["`gunicorn a:b --bind 0.0.0.0:$PORT`", "EXPOSE 8000", "PORT=8000"],
        ),
        ("gunicorn -b :$PORT a:b", &["`gunicorn -b :$PORT a:b`"]),
        ("uvicorn a:b --host=0.0.0.0 --port=80", &["--port $PORT`", "EXPOSE 8080"]),
        ("prepare; gunicorn a:b", &["`prepare; exec gunicorn a:b`"]),
    ];
    for (command, wanted) in cases {
        check(&plan(&[FLASK, ("Procfile", &format!("web: {command}"))]), wanted);
    }
    check(&plan(&[FLASK, APP, ("gunicorn.conf.py", "bind = 'unix:a.sock'")]), &["--bind 0.0.0.0:$PORT"]);
}

#[test]
fn build_commands_neither_install_nor_migrate() {
    let script = "#!/bin/bash\nset -o errexit\npip install -r requirements.txt\n./generate\n\
                  python manage.py collectstatic --no-input\npython manage.py migrate\npython manage.py seed";
    let generated =
        generate(&[MANAGE, WITH_DRIVER, DATABASE_URL, ("build.sh", script)], &building("./build.sh"));
    assert_eq!(generated.build_command.as_deref(), Some("./generate"));
    assert_eq!(
        generated.needs.release_command.as_deref(),
        Some("python manage.py migrate && python manage.py seed")
    );
    check(&generated.summary(), &["collectstatic --noinput && gunicorn"]);

    let install = building("python -m pip install --upgrade pip && pip3 install -r requirements.txt");
    assert_eq!(generate(&[FLASK, APP], &install).build_command, None);

    let conditional = ("build.sh", "if true; then\npython manage.py migrate\nfi");
    check(&plan_with(&[MANAGE, conditional], &building("sh build.sh")), &["error: build.sh migrates"]);
}

#[test]
fn frontend_is_built_in_its_own_stage() {
    let files = [FLASK, APP, ("package.json", r#"{"scripts":{"build":"vite build"}}"#)];
    check(&plan(&files), &["the build runs `npm run build`", "COPY --from=assets"]);
    check(&plan_with(&files, &building("npm ci && npm run css")), &["COPY --from=node", "RUN npm run css\n"]);
    check(
        &plan_with(&files, &deployed_by_first_template(&[])),
        &["package.json is not built", "!FROM docker.io/library/node"],
    );
}

#[test]
fn new_django_app_gets_a_database() {
    let postgres = generate(&[MANAGE, WITH_DRIVER, DATABASE_URL], &Settings::default()).needs;
    assert_eq!(postgres.postgres_variable.as_deref(), Some("DATABASE_URL"));
    assert_eq!(postgres.release_command.as_deref(), Some("python manage.py migrate --noinput"));
    assert!(postgres.volumes.is_empty());

    let sqlite = generate(&[MANAGE, DJANGO, SQLITE], &Settings::default());
    assert_eq!(sqlite.needs.volumes["data"], "/var/lib/django");
    assert_eq!(sqlite.needs.release_command, None);
    check(&sqlite.dockerfile, &["-c python:holdfast_migrate shop.wsgi", "> /opt/python/holdfast_migrate.py"]);
    check(&plan(&[MANAGE, DJANGO, SQLITE, ("Procfile", "web: ./serve")]), &["migrate --noinput && ./serve"]);

    // A driver that is added later does not replace the database that has the data.
    let later = generate(&[MANAGE, WITH_DRIVER, DATABASE_URL], &deployed_from(&sqlite.dockerfile));
    assert_eq!(later.needs, sqlite.needs);
}

#[test]
fn old_django_app_keeps_command_key_and_database() {
    let files = [MANAGE, DJANGO, SQLITE, ("Procfile", "web: python manage.py runserver")];
    let first = generate(&files, &deployed_by_first_template(&["python", "manage.py", "runserver"]));
    let second = generate(&files, &deployed_from(&first.dockerfile));

    assert_eq!(first.dockerfile, second.dockerfile);
    assert_eq!(second.needs, crate::Needs::default());
    check(&second.dockerfile, &[r#"CMD ["python", "manage.py", "runserver"]"#, "!/var/lib/django"]);
    check(&second.notes.join("\n"), &["start_command = \"gunicorn --threads 4 shop.wsgi\""]);
}

#[test]
fn variables_of_django_settings_get_values() {
    let settings = r#"
SECRET_KEY = os.environ.get(
    "SIGNING_KEY", "default")  # os.environ["COMMENT"]
DEBUG = env_bool("DEBUG", "true")
SITE_ROOT = os.getenv("SITE_ROOT", "http://localhost:8000")
APP_ROOT = os.getenv("APP_ROOT")
PAYMENT_URL = os.getenv("PAYMENT_URL", "http://localhost:9000")
BASE_URL = os.getenv("BASE_URL", "https://api.example.com")
TOKEN = env("TOKEN")
LEVEL = config("LEVEL", default=1, cast=int)
if TOKEN:
    OTHER = os.environ["OTHER"]
"#;
    let generated = generate(&[MANAGE, DJANGO, ("shop/settings.py", settings)], &Settings::default());
    let needs = generated.needs;
    assert_eq!(Vec::from_iter(needs.generated_secrets), ["SIGNING_KEY"]);
    assert_eq!(Vec::from_iter(needs.required_variables), ["TOKEN"]);
    assert_eq!(Vec::from_iter(needs.env.keys()), ["SITE_ROOT"]);
    check(&generated.dockerfile, &["holdfast_settings DEBUG=false\n"]);
}

#[test]
fn split_settings_run_those_of_production() {
    let files = [
        ("requirements/production.txt", "-r base.txt"),
        ("requirements/base.txt", "django\npsycopg"),
        ("pyproject.toml", ""),
        ("src/manage.py", "import django\nsetdefault('DJANGO_SETTINGS_MODULE', 'shop.settings.local')"),
        ("src/shop/settings/base.py", "DATABASES = {'default': env.db('DATABASE_URL')}"),
        ("src/shop/settings/production.py", "from .base import *"),
    ];
    let wanted =
        ["'from shop.settings.production import *'", "python src/manage.py migrate", "/opt/python:/app/src"];
    check(&plan(&files), &wanted);
}

#[test]
fn python_values_cannot_add_instructions() {
    let pyproject = ("pyproject.toml", "[project]\ndependencies = [\"a\\nRUN b\"]");
    let dockerfile =
        generate(&[APP, ("requirements.txt", "-e ."), pyproject], &building("'a\nRUN b'")).dockerfile;
    check(&dockerfile, &[r#""a\nRUN b""#, "!\nRUN b"]);

    let manage = ("manage.py", "import django\nsetdefault('DJANGO_SETTINGS_MODULE', 'a; b')");
    check(&plan(&[manage]), &["error: manage.py names no module"]);
    let settings = Settings { output_dir: Some("a\nRUN b".into()), ..Settings::default() };
    check(&plan_with(&[FLASK], &settings), &["error: "]);
}

#[test]
fn migrations_of_flask_load_the_module_that_is_served() {
    let factory =
        "def create_app():\n    app = Flask(__name__)\n    url = os.environ['DATABASE_URL']\n    return app";
    let files = [
        ("requirements.txt", "flask\nflask-migrate\npsycopg2-binary"),
        ("app/__init__.py", factory),
        ("shop.py", "from app import create_app"),
        ("migrations/env.py", ""),
        ("Procfile", "web: gunicorn shop:app"),
    ];
    check(&plan(&files), &["env FLASK_APP=shop flask db upgrade"]);
}

#[test]
fn old_package_is_compiled_without_the_new_errors_of_gcc() {
    let pins = ("requirements.txt", "flask==3.0.0\nmultidict==6.0.4");
    check(&plan(&[pins, APP]), &["Python 3.11", "multidict==6.0.4"]);
    check(
        &plan(&[pins, APP, (".python-version", "3.12")]),
        &[" gcc ", "-Wno-error=incompatible-pointer-types"],
    );
}

#[test]
fn settings_are_found_beside_wsgi_if_manage_py_names_none() {
    let manage = ("manage.py", "import django\nsetdefault('DJANGO_SETTINGS_MODULE', module)");
    let wsgi = ("shop/wsgi.py", "");
    check(&plan(&[manage, DJANGO, wsgi, SQLITE]), &["from shop.settings import"]);

    let package =
        [manage, DJANGO, wsgi, ("shop/settings/__init__.py", ""), ("shop/settings/base.py", "A = 1")];
    check(&plan(&package), &["from shop.settings.base import"]);
    check(&plan(&[manage, DJANGO, SQLITE]), &["error: manage.py names no module"]);
}

#[test]
fn django_gets_postgres_unless_its_settings_name_a_real_server() {
    for (host, wanted) in [
        ("os.environ['PGHOST']", [r#"postgres_parts: {"PGHOST": Host}"#, "required_variables: {}"]),
        ("'localhost'", [r#"Some("DATABASE_URL")"#, r#"DATABASES["default"].update("#]),
        ("'db.example.com'", ["postgres_variable: None", "which Holdfast does not create"]),
    ] {
        let settings = format!(
            "DATABASES = {{'default': {{'ENGINE': 'django.db.backends.postgresql', 'HOST': {host}}}}}"
        );
        check(&plan(&[MANAGE, WITH_DRIVER, ("shop/settings.py", &settings)]), &wanted);
    }
}

#[test]
fn outdated_django_is_refused_with_the_way_on() {
    let old = ("requirements.txt", "django==2.0.1");
    check(&plan(&[MANAGE, old, SQLITE]), &["error: django==2.0.1", "2.1.5 or later"]);
    check(&plan(&[MANAGE, old, SQLITE, (".python-version", "3.6.8")]), &["!error: django"]);
    check(&plan(&[MANAGE, old]), &["!error: django"]);
}

#[test]
fn database_is_found_in_any_module() {
    let requirements = ("requirements.txt", "flask\npsycopg2-binary\nflask-migrate");
    let config = ("conf/dev.py", "URI = f'{os.environ[\"DBUSER\"]}@{os.environ[\"DBHOST\"]}'");
    let wanted = [r#"{"DBHOST": Host, "DBUSER": User}"#, "flask db upgrade"];
    check(&plan(&[requirements, APP, config, ("migrations/env.py", "")]), &wanted);

    let environment = [requirements, APP, ("env/pyvenv.cfg", ""), ("env/lib/a.py", config.1)];
    check(&plan(&environment), &["postgres_parts: {}"]);
}

#[test]
fn fields_of_pydantic_settings_are_variables() {
    let requirements = ("requirements.txt", "fastapi\nasyncpg");
    let app = ("main.py", "app = FastAPI()");
    let config = "class Settings(BaseSettings):\n  database_url: str\n  secret_key: str = 'x'\n  api_key: str\n  \
                  level: int = 1\nclass Item(BaseModel):\n  title: str";
    let wanted = [
        r#"Some("DATABASE_URL")"#,
        r#"generated_secrets: {"SECRET_KEY"}"#,
        r#"required_variables: {"API_KEY"}"#,
    ];
    check(&plan(&[requirements, app, ("config.py", config)]), &wanted);
}

#[test]
fn sqlite_gets_a_volume_if_the_app_writes_to_it() {
    let reader = ("shop/db.py", "sqlite3.connect('a.db')");
    let writer = ("shop/db.py", "sqlite3.connect('a.db').commit()");
    check(&plan(&[FLASK, APP, reader]), &["volumes: {}"]);

    let kept = [r#"{"data": "/app/sqlite"}"#, "sitecustomize.py"];
    check(&plan(&[FLASK, APP, writer]), &kept);

    // An app that has its rows in the volume keeps the hook, whatever is recognised later.
    let deployed = deployed_from(&generate(&[FLASK, APP, writer], &Settings::default()).dockerfile);
    check(&plan_with(&[FLASK, APP], &deployed), &kept);
    check(&plan_with(&[FLASK, ("Procfile", "web: python serve.py")], &deployed), &kept);
    check(
        &plan_with(&[FLASK, APP, writer], &deployed_by_first_template(&[])),
        &["volumes: {}", "!sitecustomize"],
    );
}

#[test]
fn development_server_on_the_line_of_its_condition_is_replaced() {
    let app = ("app.py", "app = Flask(__name__)\nif __name__ == '__main__': app.run(debug=True)");
    check(&plan(&[FLASK, app, ("Procfile", "web: python app.py")]), &["starts with `gunicorn"]);
}

#[test]
fn url_names_the_driver_that_sqlalchemy_would_not_choose() {
    for (requirements, call, wanted) in [
        ("sqlalchemy\nasyncpg", "create_async_engine", r#"Driver("asyncpg")"#),
        ("sqlalchemy\npsycopg2-binary", "create_engine", r#"Driver("psycopg2")"#),
        ("sqlalchemy==2.0.30\npsycopg2-binary", "create_engine", "postgres_url_form: None"),
        ("sqlalchemy\npsycopg2-binary", "psycopg2.connect", "postgres_url_form: None"),
    ] {
        let database = format!("{call}(os.environ['DATABASE_URL'])");
        check(&plan(&[("requirements.txt", requirements), APP, ("db.py", &database)]), &[wanted]);
    }
}

#[test]
fn folder_of_uploads_is_a_volume() {
    for (line, wanted) in [
        ("app.config['UPLOAD_FOLDER'] = 'static/uploads'", r#""uploads": "/app/static/uploads""#),
        (
            "UPLOAD_DIR = os.path.join(app.root_path, 'static', 'uploads')",
            r#""uploads": "/app/shop/static/uploads""#,
        ),
        ("UPLOAD_DIR = '/tmp/uploads'", "volumes: {}"),
    ] {
        check(&plan(&[FLASK, APP, ("shop/files.py", line)]), &[wanted]);
    }
}

#[test]
fn uploads_of_django_are_kept_and_are_public_only_if_its_urls_say_so() {
    let settings = ("shop/settings.py", "MEDIA_ROOT = BASE_DIR / 'media'");
    let model = ("blog/models.py", "picture = models.ImageField()");
    let urls =
        ("shop/urls.py", "urlpatterns += static(\n  settings.MEDIA_URL, document_root=settings.MEDIA_ROOT)");

    check(&plan(&[MANAGE, DJANGO, settings, urls]), &["volumes: {}", "!holdfast_media"]);
    check(
        &plan(&[MANAGE, DJANGO, settings, model]),
        &[r#"{"data": "/var/lib/django"}"#, "!holdfast_media", "installs whitenoise, pillow"],
    );
    check(&plan(&[MANAGE, DJANGO, settings, model, urls]), &["PROJECT_URLCONF", "holdfast_media.py"]);
}

#[test]
fn app_that_demands_tls_gets_no_database_without_it() {
    let database = ("db.py", "psycopg2.connect(os.environ['DATABASE_URL'], sslmode='require')");
    let wanted = ["postgres_variable: None", r#"required_variables: {"DATABASE_URL"}"#, "demands TLS"];
    check(&plan(&[("requirements.txt", "flask\npsycopg2"), APP, database]), &wanted);
}

#[test]
fn file_that_the_app_rewrites_is_warned_of() {
    check(
        &plan(&[FLASK, APP, ("db.py", "with open('contacts.json', 'w') as f:")]),
        &["writes contacts.json"],
    );
    check(&plan(&[FLASK, APP, ("db.py", "with open('contacts.json', 'r') as f:")]), &["!the app writes"]);
}
