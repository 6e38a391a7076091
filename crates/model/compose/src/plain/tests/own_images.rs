use super::{
    DOCKERFILE, PACKAGE, SERVER, deployed_from, offered_files, output, output_of_named, output_with,
    with_values,
};
use crate::tests::{Files, check};
use holdfast_dockerfile::generate_dockerfile;

const MANAGE: (&str, &str) =
    ("manage.py", "import django\nsetdefault('DJANGO_SETTINGS_MODULE', 'shop.settings')");
const DJANGO: (&str, &str) = ("requirements.txt", "django\ngunicorn\npsycopg");
const POSTGRES_SETTINGS: (&str, &str) = (
    "shop/settings.py",
    "DATABASES = {'default': {'ENGINE': 'django.db.backends.postgresql', 'HOST': os.environ['DB_HOST'], \
     'PASSWORD': os.environ['DB_PASSWORD']}}",
);

#[test]
fn parts_of_an_address_lead_to_the_database_with_either_dockerfile() {
    let wanted = ["[databases.db]", r#"DB_HOST = "db""#, "DB_PASSWORD = \"${secrets.", "!needs a value"];
    check(&output(&[MANAGE, DJANGO, POSTGRES_SETTINGS]), &wanted);

    let text = output(&[DOCKERFILE, MANAGE, DJANGO, POSTGRES_SETTINGS]);
    check(&text, &wanted);
    check(&text, &[r#"FORWARDED_ALLOW_IPS = "*""#, "release: python manage.py migrate"]);
}

#[test]
fn host_that_the_user_has_set_replaces_the_database() {
    let project = [MANAGE, DJANGO, POSTGRES_SETTINGS];
    let text = output_with(&project, |input| input.deployed = with_values(&["DB_HOST", "DB_PASSWORD"]));
    check(&text, &["![databases", "!needs a value", "!DATABASE_URL"]);
}

#[test]
fn django_that_would_refuse_visitors_is_a_question() {
    for settings in ["ALLOWED_HOSTS = [f'{NAME}.fly.dev']", "ALLOWED_HOSTS = []"] {
        let project = [DOCKERFILE, MANAGE, DJANGO, ("shop/settings.py", settings)];
        assert_eq!(offered_files(&project), ["manage.py", "Dockerfile"], "{settings}");
        check(&output_of_named(&project, &["Dockerfile"]), &["!error: ", "before the app has visitors"]);
    }

    for settings in
        ["ALLOWED_HOSTS = ['*']", "ALLOWED_HOSTS = ['shop.example.com']", "ALLOWED_HOSTS = [HOST]"]
    {
        check(&output(&[DOCKERFILE, MANAGE, DJANGO, ("shop/settings.py", settings)]), &["!error: "]);
    }
    let by_variable = ("shop/settings.py", "ALLOWED_HOSTS = os.getenv('SHOP_HOSTS', '').split(',')");
    check(&output(&[DOCKERFILE, MANAGE, DJANGO, by_variable]), &[r#"SHOP_HOSTS = "*""#]);
}

#[test]
fn dockerfile_that_needs_an_earlier_build_is_a_question() {
    let dockerfile = ("Dockerfile", "FROM a\nCOPY dist/api api\nCOPY --from=b build c");
    assert_eq!(offered_files(&[dockerfile, PACKAGE, SERVER])[0], "package.json");
    check(&output(&[dockerfile, ("dist/api/main.js", "")]), &["!error: "]);
}

#[test]
fn debugger_of_flask_is_a_question() {
    let dockerfile = ("Dockerfile", "FROM a\nCMD [\"python\", \"app.py\"]");
    let app = ("app.py", "app = Flask(__name__)\nif __name__ == '__main__':\n    app.run(debug = True)");
    check(
        &output(&[dockerfile, app, ("requirements.txt", "flask")]),
        &["Flask's debugger", "-f requirements.txt"],
    );
}

#[test]
fn secret_in_a_dockerfile_is_replaced() {
    let dockerfile = ("Dockerfile", "FROM a\nENV SECRET_KEY \"for the build\"\nENV ADMIN_PASSWORD=changeme");
    let wanted = [r#"generate = ["SECRET_KEY"]"#, "holdfast secrets set ADMIN_PASSWORD", "!changeme"];
    check(&output(&[dockerfile]), &wanted);
}

#[test]
fn declared_volumes_keep_data_and_hide_no_code() {
    let dockerfile = (
        "Dockerfile",
        "FROM a\nWORKDIR /srv/app\nVOLUME [\"data\", \"/tmp\", \"/srv\", \"/srv/app/static\"]",
    );
    let text = output(&[dockerfile]);
    check(&text, &[r#"path = "/srv/app/data""#]);
    assert_eq!(text.matches("[[volumes]]").count(), 1, "{text}");

    check(
        &output_with(&[dockerfile], |input| input.deployed = deployed_from("Dockerfile")),
        &["![[volumes]]"],
    );
}

#[test]
fn ignored_folders_of_data_become_volumes() {
    let ignore = (".gitignore", "/data/\npublic/uploads/*");
    check(&output(&[PACKAGE, SERVER, ignore]), &[r#"path = "/app/data""#, r#"path = "/app/public/uploads""#]);
    check(&output(&[PACKAGE, SERVER, ignore, ("data/sales.csv", "")]), &["!/app/data"]);
    check(&output(&[("index.html", ""), ignore]), &["![[volumes]]"]);
    check(&output(&[DOCKERFILE, ignore]), &["![[volumes]]"]);
}

#[test]
fn committed_variables_for_browsers_reach_the_build() {
    let vite = ("package.json", r#"{"scripts":{"build":"vite build"},"devDependencies":{"vite":"8"}}"#);
    let variables = (".env", "VITE_API=https://api.example\nVITE_LOCAL=http://localhost:1\nTOKEN=hidden");
    let wanted = [r#"VITE_API = "https://api.example""#, "!VITE_LOCAL", "!hidden"];
    check(&output(&[vite, variables, (".gitignore", ".env.local")]), &wanted);
    check(&output(&[vite, variables, (".gitignore", ".env*")]), &["!api.example"]);
    check(&output(&[vite, variables]), &["!api.example"]);
}

#[test]
fn missing_variable_for_browsers_is_not_advised_as_a_secret() {
    let schema = (
        "env.js",
        "createEnv({\nNEXT_PUBLIC_MAP: z.string(),\nNEXT_PUBLIC_APP_URL: z.url(),\nAPI_KEY: z.string(),",
    );
    let advice = "holdfast vars set NEXT_PUBLIC_MAP=VALUE && holdfast secrets set API_KEY";
    check(&output(&[PACKAGE, SERVER, schema]), &[advice, r#"NEXT_PUBLIC_APP_URL = "${routes.web.url}""#]);
}

#[test]
fn example_of_a_postgres_url_gives_the_app_a_database_with_its_driver() {
    let example = (".env.example", "DATABASE_URL=postgresql+asyncpg://shop:shop@localhost/shop");
    let wanted = [
        "[databases.db]",
        r#"DATABASE_URL = "postgresql+asyncpg://${secrets."#,
        "db in DATABASE_URL",
        "!required",
    ];
    check(&output(&[DOCKERFILE, example]), &wanted);

    let text = output_with(&[DOCKERFILE, example], |input| input.deployed = with_values(&["DATABASE_URL"]));
    check(&text, &["![databases", "!asyncpg"]);
}

#[test]
fn code_shows_secrets_to_generate_and_variables_to_set() {
    let code = (
        "server.js",
        "sign(process.env.JWT_SECRET || 'a')\nmail(process.env.MAIL_KEY, process.env.LEVEL ?? 1)",
    );
    check(
        &output(&[PACKAGE, code]),
        &[r#"generate = ["JWT_SECRET"]"#, "reads MAIL_KEY without a default", "!LEVEL"],
    );
}

#[test]
fn phoenix_demands_the_variables_that_it_raises_for() {
    let config = "a = System.get_env(\"APP_NAME\") ||\n raise \"\"\nSystem.fetch_env!(\"KEY\")\nSystem.get_env(\"POOL\") || 1";
    let project = [DOCKERFILE, ("mix.exs", "{:phoenix, 1}"), ("config/runtime.exs", config)];
    check(&output(&project), &["needs a value for APP_NAME, KEY;"]);
}

#[test]
fn dockerfile_keeps_the_data_mounts_of_the_compose_file() {
    let compose = "services:\n  app: { image: acme/shop, volumes: ['./db:/srv/db', 'logos:/srv/logos', './conf:/srv/conf', \
                   './a.ini:/srv/a.ini'] }\n  db: { image: postgres, volumes: ['pg:/var/lib/postgresql'] }";
    let text = output_of_named(&[DOCKERFILE, ("compose.yaml", compose), ("conf/a.php", "")], &["Dockerfile"]);
    check(&text, &[r#"path = "/srv/db""#, r#"path = "/srv/logos""#]);
    assert_eq!(text.matches("[[volumes]]").count(), 2, "{text}");
}

#[test]
fn saved_dockerfile_keeps_its_sqlite_where_it_is() {
    let package =
        ("package.json", r#"{"scripts":{"start":"node server.js"},"dependencies":{"sqlite3":"5"}}"#);
    let code = ("server.js", "sqlite.open(process.env.DB || 'var/a.db').run('INSERT')");
    let saved = generate_dockerfile(&Files(&[package, code]), "", &Default::default()).unwrap().dockerfile;

    // The developer has run the app since, which has left a database in the project.
    let text = output(&[package, code, ("Dockerfile", &saved), ("var/a.db", "")]);
    check(&text, &[r#"DB = "/app/sqlite/a.db""#, r#"path = "/app/sqlite""#]);
}

#[test]
fn mount_of_the_compose_file_comes_with_the_variable_that_names_it() {
    let compose = "services:\n  app: { image: a/b, volumes: ['files:/srv/files'], environment: { DIR: /srv/files, A: b } }";
    let text = output_of_named(&[DOCKERFILE, ("compose.yaml", compose)], &["Dockerfile"]);
    check(&text, &[r#"DIR = "/srv/files""#, "!A = "]);
}

#[test]
fn listed_variable_without_a_default_is_not_called_optional() {
    let code = ("server.js", "use(process.env.API_URL!, process.env.LEVEL || 1)");
    let text = output(&[PACKAGE, code, (".env.example", "LEVEL=1"), (".env.local.example", "API_URL=")]);
    check(&text, &["reads API_URL without a default", "may also read LEVEL;"]);
}

#[test]
fn sqlite_file_that_the_dockerfile_names_gets_a_volume() {
    for lines in [
        "ENV DB=/state/a.db",
        "ENV DIR=/state DB=${DIR}/a.sqlite",
        "ENV URL=file:/state/a.db?mode=rwc",
        "ARG DIR=/state\nVOLUME $DIR",
    ] {
        let dockerfile = format!("FROM a\nWORKDIR /app\n{lines}\nCMD serve");
        check(&output(&[("Dockerfile", &dockerfile)]), &[r#"path = "/state""#]);
    }
}

#[test]
fn sqlite_file_gets_its_volume_also_if_the_user_has_set_its_variable() {
    let project = [("Dockerfile", "FROM a\nENV DB=/state/a.db\nCMD serve")];
    let text = output_with(&project, |input| input.deployed = with_values(&["DB"]));
    check(&text, &[r#"path = "/state""#]);
}

#[test]
fn sqlite_file_among_other_files_gets_no_volume() {
    for lines in
        ["ENV DB=/app/a.db", "ENV DB=/app/src/a.db", "ENV DB=/var/a.db", "COPY a.db /geo/\nENV DB=/geo/a.db"]
    {
        let dockerfile = format!("FROM a\nWORKDIR /app\n{lines}\nCMD serve");
        check(
            &output(&[("Dockerfile", &dockerfile), ("src/main.c", "")]),
            &["[processes.web]", "![[volumes]]"],
        );
    }
}

#[test]
fn prisma_gets_its_sqlite_file_in_a_volume() {
    let schema = ("prisma/schema.prisma", "provider = \"sqlite\"\nurl = env(\"DATABASE_URL\")");
    check(&output(&[DOCKERFILE, schema]), &[r#"DATABASE_URL = "file:/data/sqlite.db""#, r#"path = "/data""#]);

    let fly = ("fly.toml", "[http_service]\n[mounts]\nsource = 'rows'\ndestination = '/rows'");
    check(&output(&[DOCKERFILE, schema, fly]), &["file:/rows/sqlite.db", "!/data"]);

    let fly = ("fly.toml", "[http_service]\n[mounts]\nsource = 'files'\ndestination = '/app/public/files'");
    check(&output(&[DOCKERFILE, schema, fly]), &["file:/data/sqlite.db", r#"path = "/data""#]);

    let deployed = output_with(&[DOCKERFILE, schema], |input| input.deployed = deployed_from("Dockerfile"));
    check(&deployed, &["!sqlite.db", "![[volumes]]"]);
}

#[test]
fn further_exposed_ports_are_named() {
    check(&output(&[("Dockerfile", "FROM a\nEXPOSE 8080 2222\nCMD serve")]), &["exposes 2222, 8080"]);
    check(&output(&[("Dockerfile", "FROM a\nEXPOSE 80 80/tcp 443\nCMD serve")]), &["!only one port"]);
    check(&output(&[("Dockerfile", "FROM a\nEXPOSE 80 4433\nCMD serve")]), &["exposes 4433, 80"]);
}

#[test]
fn fly_may_replace_the_entry_point_and_the_command() {
    let fly =
        "[http_service]\n[experimental]\nentrypoint = 'sh'\ncmd = ['start.sh', 'a b']\nauto_rollback = true";
    let wanted = ["web starts with `sh start.sh 'a b'`", "not used: experimental.auto_rollback"];
    check(&output(&[DOCKERFILE, ("fly.toml", fly)]), &wanted);
}
