use crate::{
    SettingKey::{BuildCommand, OutputDir, StartCommand, Version},
    Settings,
    compiled::testing::{deployed, needs, output_with, settings},
    tests::{Project, check, output},
};

const MODULE: (&str, &str) = ("go.mod", "module example.com/shop");
const MAIN: (&str, &str) = ("main.go", "package main");
const WORKER: (&str, &str) = ("cmd/worker/main.go", "package main");

fn with_code(code: &str, settings: &Settings) -> String {
    output_with(&[MODULE, ("main.go", &format!("package main\n{code}"))], settings)
}

#[test]
fn procfile_commands_reach_the_program() {
    for (command, wanted) in [
        ("bin/shop", r#"CMD ["bin/shop"]"#),
        ("./shop -v", r#"CMD ["shop", "-v"]"#),
        ("bin/app", r#"CMD ["shop"]"#),
        ("./start.sh", r#"CMD ["./start.sh"]"#),
        ("/bin/sh start.sh", r#"CMD ["/bin/sh", "start.sh"]"#),
        ("go run main.go routes.go serve", r#"CMD ["shop", "serve"]"#),
        ("go run ./cmd/worker", r#"CMD ["worker"]"#),
    ] {
        let procfile = ("Procfile", &*format!("web: {command}"));
        check(&output(&[MODULE, MAIN, WORKER, ("start.sh", ""), procfile]), &[wanted]);
    }
}

#[test]
fn settings_are_followed() {
    let cases: &[(&[_], &[_])] = &[
        (&[(Version, "1.22")], &["golang:1.22 AS", "holdfast.version=1.22"]),
        (&[(Version, "new")], &["error: "]),
        (&[(StartCommand, "shop serve")], &[r#"CMD ["shop", "serve"]"#]),
        (
            &[(BuildCommand, "go mod download && go build -o app")],
            &[r#"["./app"]"#, "!download &&", "!-trimpath"],
        ),
        (&[(BuildCommand, "go generate ./...")], &["go generate ./... && go build -trimpath"]),
        (&[(BuildCommand, "a\nRUN b")], &["!\nRUN b"]),
        (&[(OutputDir, "dist")], &["error: "]),
    ];
    for (values, wanted) in cases {
        check(&output_with(&[MODULE, MAIN], &settings(values)), wanted);
    }
}

#[test]
fn deployed_app_keeps_version_program_and_port() {
    let mut settings = deployed(&[("language", "go"), ("version", "1.25")]);
    check(&with_code(r#"r.Run(":3000")"#, &settings), &["golang:1.25-", "EXPOSE 8080"]);

    settings.deployed.as_mut().unwrap().command = vec!["worker".into()];
    check(&output_with(&[MODULE, MAIN, WORKER], &settings), &[r#"CMD ["worker"]"#]);
}

#[test]
fn address_in_the_code_is_followed() {
    let cases: &[(_, &[_])] = &[
        (r#"http.ListenAndServe(":3000", nil)"#, &["EXPOSE 3000", "holdfast.port=3000"]),
        ("os.Getenv(\"PORT\")\n\n\n\ne.Start(\":3000\")", &["EXPOSE 8080"]),
        (r#"redis.Options{Addr: "localhost:6379"}"#, &["EXPOSE 8080"]),
        (r#"http.ListenAndServe("localhost:6060", nil)"#, &["EXPOSE 8080"]),
        (r#"r.Run("localhost:8080")"#, &["error: main.go listens on localhost:8080"]),
        (r#"env("LISTEN_ADDR", "127.0.0.1:9000")"#, &["LISTEN_ADDR=0.0.0.0:9000", "EXPOSE 9000"]),
        (r#"env("DB_HOST", "localhost")"#, &["!0.0.0.0"]),
    ];
    for (code, wanted) in cases {
        check(&with_code(code, &Settings::default()), wanted);
    }
}

#[test]
fn configuration_for_a_laptop_is_overridden() {
    let code =
        "package main\nv.SetEnvPrefix(\"shop\")\nv.AutomaticEnv()\nv.SetEnvKeyReplacer(r)\nlive = \"prod\"";
    let config = "server:\n  port: 7000\n  host: localhost\n  tls:\n    port: 7443\napp:\n  url: http://localhost:7000\n  \
                  env: dev\n  secret: abc\ndb:\n  path: state/shop.db?wal=1\nmail:\n  port: 25\n  secret: abc";
    let files = [
        ("go.mod", "module shop\nrequire modernc.org/sqlite v1.0.0"),
        ("main.go", code),
        ("config/config.yaml", config),
    ];
    check(&output(&files), &["EXPOSE 7000", "SHOP_SERVER_HOST=0.0.0.0", "mkdir -p /files/state"]);

    let needs = needs(&files);
    assert_eq!(needs.env["SHOP_APP_URL"], "${routes.web.url}");
    assert_eq!(needs.env["SHOP_APP_ENV"], "prod");
    assert_eq!(Vec::from_iter(needs.generated_secrets), ["SHOP_APP_SECRET"]);
    assert_eq!(needs.volumes["data"], "/app/state");
}

#[test]
fn sqlite_is_kept_if_a_variable_names_its_file() {
    let module = ("go.mod", "module shop\nrequire github.com/mattn/go-sqlite3 v1.0.0");
    let fixed = [module, ("main.go", "package main\nopen(\"shop.db\")")];
    check(&output_with(&fixed, &Settings::default()), &["CGO_ENABLED=1"]);

    let needs = needs(&[module, ("main.go", "package main\nenv(\"DSN\", \"file:shop.db?wal=1\")")]);
    assert_eq!(needs.env["DSN"], "file:/app/sqlite/shop.db?wal=1");
    assert_eq!(needs.volumes["data"], "/app/sqlite");
}

#[test]
fn libraries_get_what_they_need() {
    let module = "module shop\nrequire (\ngithub.com/gin-gonic/gin v1\ngithub.com/lib/pq v1\ngithub.com/joho/godotenv v1\n)";
    let files = [("go.mod", module), ("main.go", "package main\nos.Getenv(\"DATABASE_URL\")")];
    check(&output(&files), &["GIN_MODE=release", "touch /files/.env"]);
    assert_eq!(needs(&files).postgres_variable.as_deref(), Some("DATABASE_URL"));
}

#[test]
fn missing_generated_files_are_built_or_asked_for() {
    let embeds = ("web/embed.go", "package web\n//go:embed all:dist/*");
    let frontend = ("web/package.json", r#"{"scripts":{"build":"vite build"}}"#);
    let makefile = ("Makefile", "css:\n\tnpx @tailwindcss/cli -i in.css -o static/app.css");
    let templ = ("go.mod", "module shop\nrequire github.com/a-h/templ v0.3.9");
    let cases: &[(Project<'_>, &[_])] = &[
        (
            &[MODULE, MAIN, embeds, frontend],
            &["cd web && npm run build && cd .. && go build", "COPY --from=frontend"],
        ),
        (&[MODULE, MAIN, embeds, frontend, ("web/dist/index.html", "")], &["!npm"]),
        (
            &[MODULE, MAIN, embeds, ("web/dist/.gitkeep", "")],
            &["error: the program needs web/dist", "build_command"],
        ),
        (&[MODULE, MAIN, makefile], &["error: the program needs static/app.css"]),
        (&[MODULE, MAIN, makefile, ("static/app.css", "")], &["!error"]),
        (&[templ, MAIN, ("views/a.templ", "")], &["cmd/templ@v0.3.9", "templ generate && go build"]),
        (&[templ, MAIN, ("views/a.templ", ""), ("views/a_templ.go", "")], &["!templ generate"]),
    ];
    for (files, wanted) in cases {
        check(&output(files), wanted);
    }
}

#[test]
fn served_directory_has_no_configuration() {
    let none = Settings::default();
    check(&with_code(r#"http.FileServer(http.Dir("."))"#, &none), &[r#"-name "*.pem""#, "become public"]);
    check(&with_code(r#"http.FileServer(http.Dir("static"))"#, &none), &["!*.pem", r#"-name "*.go""#]);
}

#[test]
fn client_is_not_started_in_the_place_of_its_server() {
    let files = [MODULE, ("cmd/shop/main.go", "package main"), ("cmd/shopd/main.go", "package main")];
    check(&output(&files), &["error: ", r#"start_command = "shopd""#]);
    check(&output(&[MODULE, MAIN, WORKER]), &[r#"CMD ["shop"]"#]);
}

#[test]
fn port_that_is_a_whole_address_gets_its_colon() {
    let whole = "address := getenv(\"PORT\", \":4000\")";
    check(&with_code(whole, &Settings::default()), &["exec env PORT=:$PORT shop"]);
    check(
        &with_code(&format!("{whole}\naddress = \":\" + port"), &Settings::default()),
        &[r#"CMD ["shop"]"#],
    );
}
