use super::{
    assets::Assets,
    frameworks::{self, ANY_SITE},
    launch::{Launch, Server},
    output,
    package::Package,
};
use crate::{
    DeployedImage, Entry, Folder, GenerateError, Generated, Parent, ReadError, SettingKey, Settings,
    generate_dockerfile, resolve,
    source::Source,
    tests::{Files, Project, check},
};
use serde_json::{Value, json};
use std::{cell::RefCell, process::Command};

const PAGE: (&str, &str) = ("index.html", "");

/// A `package.json`. Each of `dependencies` is a name, or a name and a range with `=` between them.
fn package(dependencies: &str, scripts: Value) -> String {
    let mut package = json!({ "scripts": scripts });
    for dependency in dependencies.split_whitespace() {
        let (name, range) = dependency.split_once('=').unwrap_or((dependency, "*"));
        package["dependencies"][name] = range.into();
    }
    package.to_string()
}

fn setting(key: SettingKey, value: &str) -> Settings {
    let mut settings = Settings::default();
    settings.set(key, value.into());
    settings
}

/// The summary, the notes, the needs and the Dockerfile, or else the error.
fn describe(result: Result<Generated, GenerateError>) -> String {
    match result {
        Ok(it) => format!("{}\n{}\n{:?}\n{}", it.summary(), it.notes.join("\n"), it.needs, it.dockerfile),
        Err(error) => format!("error: {error}"),
    }
}

fn plan_with(package: &str, other_files: Project<'_>, settings: &Settings) -> String {
    let files = [&[("package.json", package)], other_files].concat();
    describe(generate_dockerfile(&Files(&files), "", settings))
}

fn plan(package: &str, other_files: Project<'_>) -> String {
    plan_with(package, other_files, &Settings::default())
}

/// The instructions from the copy of the source on, which a changed line runs again.
fn after_source(plan: &str) -> &str {
    let (_, rest) = plan.split_once("COPY --chown=node:node . ").expect("the source is copied");
    rest.split("\nFROM ").next().unwrap_or(rest)
}

#[test]
fn frameworks_start_for_production() {
    let site = "nginx serves the folder that the build writes";
    for (dependencies, start, wanted) in [
        ("@11ty/eleventy", "eleventy --serve", site),
        ("gatsby", "gatsby develop", site),
        ("@docusaurus/core", "docusaurus start", site),
        ("webpack", "cross-env NODE_ENV=development webpack serve --open", site),
        ("react-scripts", "react-scripts --openssl-legacy-provider start", site),
        ("react-scripts serve", "serve -s build", site),
        ("parcel", "parcel src/index.html", site),
        ("vite", "npm run build && npx vite preview", site),
        ("@angular/core", "ng serve", site),
        ("@angular/core @angular/ssr", "ng serve", "exec node $(cat /app/.holdfast-server)"),
        ("@nestjs/core", "nest start", "starts with `node dist/main.js`"),
        ("next", "next", r#"CMD ["next", "start"]"#),
        ("nuxt", "nuxt dev", r#"CMD ["node", ".output/server/index.mjs"]"#),
        ("@react-router/dev vite", "react-router dev", "`react-router-serve build/server/index.js`"),
    ] {
        check(&plan(&package(dependencies, json!({ "build": "b", "start": start })), &[]), &[wanted]);
    }
}

#[test]
fn watchers_are_never_started() {
    for (scripts, wanted) in [
        (json!({ "start": "nodemon api.js" }), r#"CMD ["node", "api.js"]"#),
        (json!({ "start": "node --watch api.js" }), r#"CMD ["node", "api.js"]"#),
        (json!({ "start": "tsx watch api.ts" }), r#"CMD ["tsx", "api.ts"]"#),
        (json!({ "dev": "bun --hot api.ts" }), r#"CMD ["bun", "api.ts"]"#),
        (json!({ "start": "yarn dev", "dev": "nodemon a", "start:prod": "node b" }), r#"CMD ["node", "b"]"#),
        (json!({ "start": "concurrently \"node a\" npm:css", "css": "sass -w a b" }), "start_command"),
        (json!({ "start": "run-p watch:*", "watch:a": "tsc --watch" }), "start_command"),
        (json!({ "start": "node a", "build": "tsc --watch" }), "build_command"),
    ] {
        check(&plan(&package("express", scripts), &[]), &[wanted]);
    }
}

#[test]
fn called_script_gets_the_signals() {
    let scripts = json!({ "start": "pnpm with-env node a.js", "with-env": "dotenv -e .env --" });
    check(&plan(&package("", scripts), &[]), &["exec dotenv -e .env -- node a.js"]);

    let files = [("api/package.json", &*package("koa", json!({ "start": "node a.js" })))];
    let text = plan(&package("", json!({ "start": "npm start --prefix api" })), &files);
    check(&text, &["cd api && exec node a.js", "RUN cd api && npm install &&"]);
}

#[test]
fn scripts_that_call_each_other_end() {
    let scripts = json!({ "start": "npm run build", "build": "npm start && npm start && npm run build" });
    check(&plan(&package("", scripts), &[]), &["CMD"]);
}

#[test]
fn site_beside_a_server_is_a_question() {
    let text = plan(&package("vite express", json!({ "build": "vite build" })), &[PAGE, ("server.js", "")]);
    check(&text, &["error: ", r#"start_command = "node server.js""#, r#"output_dir = "dist""#]);
}

#[test]
fn unbuilt_server_is_a_question() {
    check(&plan(&package("koa", json!({ "start": "node dist/a.js" })), &[]), &["error: ", "build_command"]);
}

#[test]
fn conditional_export_is_left_to_the_build() {
    let next = package("next", json!({ "build": "next build", "start": "next start" }));
    for (config, wanted) in [
        ("// output: 'export'", ["FROM base AS build", "!nginx"]),
        ("output: 'export',", ["library/nginx", "!next start"]),
        ("output: process.env.A ? 'export' : undefined", ["then exec nginx", "exec next start"]),
    ] {
        check(&plan(&next, &[("next.config.js", config)]), &wanted);
    }
}

#[test]
fn settings_win() {
    let app = package("vite", json!({ "build": "b", "start": "node a.js" }));
    let files = [PAGE, (".nvmrc", "20"), ("yarn.lock", "")];
    for (key, value, wanted) in [
        (SettingKey::Version, "22", "node:22-trixie-slim"),
        (SettingKey::StartCommand, "nodemon b.js", r#"CMD ["nodemon", "b.js"]"#),
        (SettingKey::OutputDir, "./www/", "--from=base /app/www /srv/site"),
        (SettingKey::OutputDir, "a\nRUN b", "error: `output_dir`"),
        (SettingKey::OutputDir, "../a", "error: `output_dir`"),
        (SettingKey::BuildCommand, "corepack enable; yarn; yarn make", "the build runs `yarn make`"),
        (SettingKey::BuildCommand, "", "!the build runs"),
    ] {
        check(&plan_with(&app, &files, &setting(key, value)), &[wanted]);
    }
}

#[test]
fn scripts_cannot_add_instructions() {
    let scripts = json!({ "postinstall": "a '\nRUN b'", "start": "cd 'a\nRUN b' && node 'a\nRUN b'" });
    let app = package("", scripts);
    let settings = setting(SettingKey::BuildCommand, "if a; then\nRUN b\nfi");
    let generated = generate_dockerfile(&Files(&[("package.json", &app)]), "", &settings).unwrap();
    check(&generated.dockerfile, &["RUN b", "!\nRUN b"]);
}

#[test]
fn changed_line_installs_nothing() {
    let scripts = json!({
        "prepare": "husky",
        "postinstall": "patch-package && cd web && npm ci",
        "build": "npm install && npm run build --prefix web",
        "start": "node a.js",
    });
    let frontend = package("react-scripts", json!({ "build": "react-scripts build" }));
    let files = [("web/package.json", &*frontend), ("pnpm-lock.yaml", ""), ("package-lock.json", "")];
    let text = plan(&package("", scripts), &files);

    check(&text, &["&& npm ci &&", "RUN cd web && npm install &&", "pnpm-lock.yaml is not"]);
    check(
        after_source(&text),
        &["patch-package", "npm run build --prefix web", "!install", "!npm ci", "!husky"],
    );
}

#[test]
fn shell_script_of_a_build_installs_nothing() {
    let app = package("", json!({ "start": "node a.js" }));
    let settings = setting(SettingKey::BuildCommand, "./build.sh");
    for (script, wanted) in [
        ("#!/bin/bash\nset -e\nnpm ci\nnpm run css\n", "the build runs `npm run css`"),
        ("[[ -e a ]] && make", "the build runs `bash build.sh`"),
    ] {
        check(&plan_with(&app, &[("build.sh", script)], &settings), &[wanted]);
    }
}

#[test]
fn frontend_has_a_say_in_the_version() {
    let app = package("", json!({ "build": "cd web && npm run build", "start": "node a.js" }));
    for (build, wanted) in [("b", "node:16-slim"), ("b --openssl-legacy-provider", "node:24-")] {
        let frontend = package("react-scripts=4.0.3", json!({ "build": build }));
        check(&plan(&app, &[("web/package.json", &frontend)]), &[wanted]);
    }
}

#[test]
fn apps_in_subfolders_are_offered() {
    let root =
        package("", json!({ "start": "concurrently 'npm start --prefix web' 'npm start --prefix api'" }));
    let web = package("react-scripts", json!({ "start": "react-scripts start" }));
    let api = package("express", json!({ "start": "node a.js" }));
    check(
        &plan(&root, &[("web/package.json", &web), ("api/package.json", &api)]),
        &["--dir api", "--dir web"],
    );
}

#[test]
fn local_dependencies_are_copied_before_the_install() {
    let app = package("vite a=file:libs/a b=file:vendor/b c=file:../c", json!({ "build": "b" }));
    let files = [("libs/a/a.js", ""), ("vendor/b/b.js", ""), ("composer.json", "{}"), ("package.json", &app)];
    let folder = Files(&files);
    let settings = Settings::default();
    let assets = Assets::detect(&Source::open(&folder, "", &settings).unwrap()).unwrap().unwrap();
    check(&assets.stage(), &["libs/a libs/a\nRUN npm install", "!vendor", "!../c"]);
}

#[test]
fn prisma_migrates_in_the_release() {
    let schema = "datasource db {\n provider = \"postgresql\"\n url = env(\"SHOP_URL\")\n}";
    let files = [("prisma/schema.prisma", schema), ("prisma/migrations/1/migration.sql", "")];
    for build in ["next build", "prisma migrate deploy && next build"] {
        let text = plan(&package("next prisma", json!({ "build": build })), &files);
        check(
            &text,
            &[r#"release_command: Some("prisma migrate deploy")"#, r#"postgres_variable: Some("SHOP_URL")"#],
        );
        check(after_source(&text), &["prisma generate", "!migrate", "!npm install"]);
    }
}

#[test]
fn libraries_get_their_variables() {
    let config = "dialect: 'postgresql',\nurl: process.env.DB_URL";
    let files = [("drizzle.config.ts", config), ("drizzle/0.sql", "")];
    let text = plan(&package("next next-auth drizzle-kit", json!({})), &files);
    check(&text, &["drizzle-kit migrate", r#"postgres_variable: Some("DB_URL")"#, "${routes.web.url}"]);

    let required = [r#"required_variables: {"DB_URL"}"#, "postgres_variable: None"];
    check(&plan(&package("next drizzle-kit @neondatabase/serverless", json!({})), &files), &required);

    let import = ("src/lib/server/db.ts", "import { DB_URL } from '$env/static/private';");
    let sveltekit = package("@sveltejs/kit @sveltejs/adapter-node drizzle-kit", json!({}));
    check(&plan(&sveltekit, &[files[0], import]), &required);
}

#[test]
fn fixed_port_is_exposed() {
    let app = package("", json!({ "start": "node a.js" }));
    check(&plan(&app, &[("a.js", "app.listen(3000);")]), &["PORT=3000", "EXPOSE 3000"]);
    check(
        &plan(&app, &[("a.js", "const port = 3000;\napp.listen(process.env.PORT || port);")]),
        &["EXPOSE 8080"],
    );
    check(&plan(&package("next", json!({ "start": "next start -p 4000" })), &[]), &["EXPOSE 4000"]);
}

#[test]
fn open_version_follows_pins_and_lock_file() {
    let engines = r#"{"packages":{"node_modules/a":{"version":"1.0.0","engines":{"node":">=18 <=22.x"}}}}"#;
    let pnpm = "lockfileVersion: '9.0'\npackages:\n\n  a@1.0.0:\n    engines: {node: ^18 || ^20}\n";
    let cases: &[(_, Project<'_>, _)] = &[
        ("@strapi/strapi=4.1.7", &[], "node:16-slim"),
        ("@strapi/strapi=^4.1.7", &[], "node:20-trixie-slim"),
        ("webpack=^4.0.0", &[("yarn.lock", "\nwebpack@^4.0.0:\n  version \"4.41.0\"")], "webpack 4.41.0"),
        ("a", &[("package-lock.json", engines)], "node:22-trixie-slim"),
        ("a", &[("pnpm-lock.yaml", pnpm)], "node:20-trixie-slim"),
        ("", &[("package-lock.json", r#"{"lockfileVersion":1}"#)], "node:16-slim"),
        ("@strapi/strapi=4.1.7", &[(".nvmrc", "22")], "node:22-trixie-slim"),
    ];
    for (dependencies, files, wanted) in cases {
        check(&plan(&package(dependencies, json!({ "build": "b", "start": "a" })), files), &[wanted]);
    }
}

#[test]
fn deployed_app_keeps_command_and_version() {
    let gatsby = package("gatsby=4.0.0", json!({ "build": "gatsby build", "start": "gatsby develop" }));
    let mut image = DeployedImage {
        command: vec!["gatsby".into(), "develop".into()],
        versions: [("NODE_VERSION".into(), "22.1.0".into())].into(),
        ..DeployedImage::default()
    };
    let kept = [r#"CMD ["gatsby", "develop"]"#, "holdfast.start=1.0", "node:22-", r#"output_dir = "public""#];
    let mut settings = Settings { deployed: Some(image.clone()), ..Settings::default() };
    check(&plan_with(&gatsby, &[], &settings), &kept);

    for (name, value) in [("language", "node"), ("version", "22"), ("start", "1.0")] {
        image.labels.insert(format!("holdfast.{name}"), value.into());
    }
    settings.deployed = Some(image);
    check(&plan_with(&gatsby, &[], &settings), &kept);

    settings.output_dir = Some("public".into());
    check(
        &plan_with(&gatsby, &[(".nvmrc", "20")], &settings),
        &["library/nginx", "node:20-", "!holdfast.start"],
    );
}

const WORKSPACE: Project<'_> = &[
    ("package.json", r#"{"scripts":{"postinstall":"turbo build"}}"#),
    (
        "pnpm-workspace.yaml",
        "packages:\n  - 'apps/*' # Apps.\n  - libs/**\n  - '!apps/old'\ncatalog:\n  a: 1",
    ),
    ("pnpm-lock.yaml", ""),
    (".nvmrc", "22"),
    ("apps/web/package.json", r#"{"name":"web","dependencies":{"next":"16","cart":"workspace:*"}}"#),
    ("apps/api/package.json", r#"{"name":"api","scripts":{"start":"node a.js"}}"#),
    ("apps/old/package.json", r#"{"scripts":{"start":"node a.js"},"dependencies":{"cart":"workspace:*"}}"#),
    ("libs/cart/package.json", r#"{"name":"cart","scripts":{"build":"tsc"},"dependencies":{"tax":"*"}}"#),
    ("libs/money/tax/package.json", r#"{"name":"tax","scripts":{"build":"tsc"}}"#),
];

/// A directory of a repository as a folder of its own, which records what is read.
struct Subfolder<'a> {
    repository: Files<'a>,
    read_paths: RefCell<Vec<String>>,
}

impl Folder for Subfolder<'_> {
    fn read(&self, path: &str) -> Result<Entry, ReadError> {
        self.read_paths.borrow_mut().push(path.to_owned());
        self.repository.read(&resolve("apps/web", path))
    }

    fn variable(&self, _: &str) -> Option<String> {
        None
    }

    fn parents(&self) -> Vec<Parent> {
        vec![Parent { path: "../..".into(), path_of_folder: "apps/web".into() }]
    }
}

#[test]
fn member_is_installed_from_the_root() {
    let settings = Settings::default();
    let generated = generate_dockerfile(&Files(WORKSPACE), "apps/web", &settings).unwrap();
    assert_eq!(generated.context.as_deref(), Some("../.."));
    holdfast_golden::assert_file(
        format!("{}/src/golden/workspace.txt", env!("CARGO_MANIFEST_DIR")),
        &generated.dockerfile,
    );

    let folder = Subfolder { repository: Files(WORKSPACE), read_paths: RefCell::default() };
    assert_eq!(generate_dockerfile(&folder, "", &settings).unwrap().dockerfile, generated.dockerfile);

    check(
        &describe(generate_dockerfile(&Files(WORKSPACE), "apps/old", &settings)),
        &["error: ", "workspace"],
    );
}

#[test]
fn project_with_a_lock_file_reads_no_parent() {
    let files = [
        ("package.json", "{}"),
        ("apps/web/package.json", "{}"),
        ("apps/web/app.js", ""),
        ("apps/web/yarn.lock", ""),
    ];
    let folder = Subfolder { repository: Files(&files), read_paths: RefCell::default() };
    assert_eq!(generate_dockerfile(&folder, "", &Settings::default()).unwrap().context, None);
    assert!(!folder.read_paths.borrow().iter().any(|path| path.starts_with("..")));
}

#[test]
fn root_of_a_workspace_asks_for_the_app() {
    let text = describe(generate_dockerfile(&Files(WORKSPACE), "", &Settings::default()));
    check(&text, &["--dir apps/api", "--dir apps/web", "!apps/old", "!libs"]);

    let root = r#"{"scripts":{"start":"pnpm --filter api start"}}"#;
    check(&plan(root, &WORKSPACE[1..]), &["cd apps/api && exec node a.js"]);
}

#[test]
fn assets_ignore_the_version_of_the_other_language() {
    let files = [("package.json", &*package("vite", json!({ "build": "vite build" }))), ("bun.lock", "")];
    let folder = Files(&files);
    let settings = setting(SettingKey::Version, "8.4");
    let assets = Assets::detect(&Source::open(&folder, "", &settings).unwrap()).unwrap().unwrap();

    check(&assets.stage(), &["node:24-", "bun install --frozen-lockfile"]);
    check(&assets.install_instructions("app"), &["--chown=app:app package.json bun.lock"]);
    assert_eq!(assets.build_command, "bun run build");
}

/// Runs the script that finds the output, in a folder where a build has written `files`. `began` is the time of the
/// build's start, in the words of `touch`. Returns what it prints, and what it leaves.
fn find_output(launch: &Launch, files: &str, began: &str) -> String {
    find_output_with(launch, files, began, "/a.js")
}

/// The same for pages that load the script at `url`.
fn find_output_with(launch: &Launch, files: &str, began: &str, url: &str) -> String {
    let script = output::script(launch, None).unwrap().replace("/app/", "$ROOT/").replace("/tmp/", "$ROOT/");
    let test = r#"export ROOT=$(mktemp -d); trap 'rm -r "$ROOT"' EXIT; mkdir "$ROOT/app"; cd "$ROOT/app"
        for file in $2; do mkdir -p "$(dirname "$file")"; echo "<script src=\"$4\">" > "$file"; done
        touch -d "$3" "$ROOT/build-began"; sh -c "$1" 2>&1; echo "status $?"
        cat "$ROOT/.holdfast-server"; cd "$ROOT/.holdfast-site" && cat shop/index.html .holdfast-base.conf"#;
    let output = Command::new("sh").args(["-c", test, "sh", &script, files, began, url]).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn site_is_found_where_the_build_wrote_it() {
    let site = Launch::Site(&ANY_SITE);
    for (files, wanted) in [
        ("dist/index.html www/index.html", ["is in dist.", "status 0"]),
        ("index.html dist/web/index.html dist/web/a/index.html", ["is in ./dist/web.", "status 0"]),
        ("node_modules/a/index.html dist/a.js", ["output_dir", "status 1"]),
        ("a/index.html b/index.html", ["output_dir", "status 1"]),
    ] {
        check(&find_output(&site, files, "yesterday"), &wanted);
    }
    check(&find_output(&site, "dist/index.html", "tomorrow"), &["status 1"]);
}

#[test]
fn site_for_github_pages_is_served_below_its_path() {
    let site = Launch::Site(&ANY_SITE);
    let moved = ["status 0", r#"src="/shop/assets/a.js""#, "return 302 /shop/$is_args$args;"];
    for url in ["/shop/assets/a.js", "https://someone.github.io/shop/assets/a.js"] {
        check(&find_output_with(&site, "dist/index.html dist/assets/a.js", "yesterday", url), &moved);
    }

    for url in ["/assets/a.js", "/shop/config.js", "https://cdn.example/shop/assets/a.js"] {
        check(
            &find_output_with(&site, "dist/index.html dist/assets/a.js", "yesterday", url),
            &["status 0", "!302"],
        );
    }
}

#[test]
fn written_files_choose_between_server_and_site() {
    let next = frameworks::detect(&Package(json!({ "dependencies": { "next": "*" } }))).unwrap();
    let server = Server { script: "node".into(), files: vec!["*/BUILD_ID".into()], takes_file: true };
    let either = Launch::Either(server, next.site.as_ref().unwrap());
    for (files, wanted) in [
        (".next/BUILD_ID out/index.html", "status 0\n./.next/BUILD_ID"),
        (".next/BUILD_ID .next/export-detail.json out/index.html", "is in out."),
        (".next/server/index.html", "status 1"),
    ] {
        check(&find_output(&either, files, "yesterday"), &[wanted]);
    }
}

fn server_with(dependencies: &str, files: Project<'_>) -> String {
    plan(&package(dependencies, json!({ "start": "node server.js" })), files)
}

#[test]
fn sqlite_is_kept_wherever_the_code_names_it() {
    for (line, wanted) in [
        ("process.env.DB_FILE || '/etc/todos/a.db'", [r#""DB_FILE": "/app/sqlite/a.db""#, "!ln -s"]),
        ("new Database('./var/db/a.db')", [r#"{"data": "/app/var/db"}"#, "!ln -s"]),
        ("new Database('/data/a.sqlite')", [r#"{"data": "/data"}"#, "!ln -s"]),
        ("new Database('a.db')", [r#"{"data": "/app/sqlite"}"#, "ln -s /app/sqlite/a.db a.db"]),
        ("open(path.join(__dirname, 'a.db'))", ["/app/sqlite/src-a.db src/a.db", "!volumes: {}"]),
        ("open(path.join(__dirname, '..', 'data', 'a.db'))", [r#"{"data": "/app/data"}"#, "!ln -s"]),
        ("open(path.join(folder, 'a.db'))", ["volumes: {}", "!ln -s"]),
        ("open(folder + '/a.db')", ["volumes: {}", "!ln -s"]),
        ("open('a;b.db')", ["volumes: {}", "!a;b"]),
    ] {
        let code = format!("require('sqlite3')\n{line}");
        check(&server_with("sqlite3", &[("src/db.js", &code)]), &wanted);
    }
}

#[test]
fn sqlite_file_of_the_project_stays_content_unless_the_app_writes() {
    let reader = ("db.js", "sqlite.open('cities.db')");
    let writer = ("db.js", "sqlite.open('cities.db').run('INSERT INTO cities')");
    check(&server_with("sqlite3", &[reader, ("cities.db", "")]), &["volumes: {}"]);
    check(&server_with("sqlite3", &[writer, ("cities.db", "")]), &["mv cities.db /app/sqlite/cities.db"]);

    let package = package("sqlite3", json!({ "start": "node server.js" }));
    let deployed = Settings { deployed: Some(DeployedImage::default()), ..Settings::default() };
    check(&plan_with(&package, &[writer, ("cities.db", "")], &deployed), &["volumes: {}"]);
}

#[test]
fn sqlite_of_prisma_and_drizzle_is_kept_and_migrated() {
    let migration = ("prisma/migrations/1/migration.sql", "");
    let by_variable =
        ("prisma/schema.prisma", "datasource db {\nprovider = \"sqlite\"\nurl = env(\"DATABASE_URL\")\n}");
    let wanted =
        [r#""DATABASE_URL": "file:/app/sqlite/app.db""#, "prisma migrate deploy", "required_variables: {}"];
    check(&server_with("prisma", &[by_variable, migration]), &wanted);

    let by_path =
        ("prisma/schema.prisma", "datasource db {\nprovider = \"sqlite\"\nurl = \"file:./dev.db\"\n}");
    check(&server_with("prisma", &[by_path, migration]), &["ln -s /app/sqlite/prisma-dev.db prisma/dev.db"]);

    let turso = ("drizzle.config.ts", "dialect: \"turso\",\nurl: env.DATABASE_URL");
    let local = (".env.example", "DATABASE_URL=file:dev.db");
    let hosted = (".env.example", "DATABASE_URL=libsql://shop.example");
    check(&server_with("drizzle-kit", &[turso, local]), &[r#""DATABASE_URL": "file:/app/sqlite/dev.db""#]);
    check(
        &server_with("drizzle-kit", &[turso, hosted]),
        &[r#"required_variables: {"DATABASE_URL"}"#, "volumes: {}"],
    );
}

#[test]
fn postgres_is_found_by_the_parts_of_its_address() {
    let pool = ("src/db/pool.js", "new Pool({ host: process.env.DB_HOST, password: process.env.DB_PASS })");
    check(&server_with("pg", &[pool]), &[r#"postgres_parts: {"DB_HOST": Host, "DB_PASS": Password}"#]);
    check(&server_with("pg mysql2", &[pool]), &["postgres_parts: {}"]);
    check(&server_with("pg", &[("src/db.js", "process.env.DATABASE_URL")]), &[r#"Some("DATABASE_URL")"#]);
}

#[test]
fn schema_of_variables_names_the_required_ones() {
    let schema = "createEnv({\nAUTH_SECRET: z.string(),\nAPI_KEY: z\n.string(),\nLEVEL: z\n.string()\n.default('info'),\n\
                  DSN: z.url().optional(),\nPORT: z.number(),\nOTHER: process.env.OTHER,";
    check(&server_with("next-auth", &[("src/env.js", schema)]), &[r#"required_variables: {"API_KEY"}"#]);
}

#[test]
fn migration_is_taken_out_of_a_sequence_of_scripts() {
    let scripts =
        json!({ "build": "run-s db:up compile", "db:up": "drizzle-kit migrate", "compile": "next build" });
    check(
        &plan(&package("next", scripts), &[]),
        &["the build runs `npm run compile`", "is left out of the build"],
    );
}

#[test]
fn development_dependency_that_the_server_loads_stays() {
    let package =
        r#"{"scripts":{"start":"node index.js"},"devDependencies":{"ts-node":"9","@types/koa":"2"}}"#;
    check(&plan(package, &[("index.js", "require('ts-node/register')")]), &["!--omit"]);
    check(&plan(package, &[("index.js", "require('koa')")]), &["--omit"]);
}

#[test]
fn old_image_can_install_from_the_archive_of_debian() {
    check(&server_with("prisma", &[(".nvmrc", "16.18.0")]), &["archive.debian.org"]);
    check(&server_with("prisma", &[]), &["apt-get update", "!archive.debian.org"]);
}

#[test]
fn uploads_and_the_sqlite_of_node_itself_are_kept() {
    let code = "require('node:sqlite')\nnew DatabaseSync('data/notes.db')\nmulter({ dest: 'uploads/' })";
    check(
        &server_with("multer", &[("server.js", code)]),
        &[r#"{"data": "/app/data", "uploads": "/app/uploads"}"#],
    );

    for (line, wanted) in [
        ("cb(null, path.join(__dirname, '../public/uploads'))", r#"{"uploads": "/app/public/uploads"}"#),
        ("cb(null, path.join(root, 'uploads'))", "volumes: {}"),
        ("app.use('/uploads', router)", "volumes: {}"),
    ] {
        check(&server_with("multer", &[("routes/files.js", line)]), &[wanted]);
    }
}

#[test]
fn file_of_variables_that_the_start_needs_exists() {
    let start = package("express", json!({ "start": "node --env-file=.env index.js" }));
    check(&plan(&start, &[]), &["RUN touch .env\n"]);
    check(&server_with("express", &[]), &["!touch"]);
}

#[test]
fn named_folder_is_served_below_its_path_too() {
    let script = output::script(&Launch::Site(&ANY_SITE), Some("out")).unwrap();
    let test = r#"cd "$(mktemp -d)"; trap 'rm -r "$PWD"' EXIT; mkdir out; touch out/a.js
        echo '<script src="/shop/a.js">' > out/index.html; sh -c "$1" && ls out/shop/a.js"#;
    let output = Command::new("sh").args(["-c", test, "sh", &script]).output().unwrap();
    check(&String::from_utf8(output.stdout).unwrap(), &["out/shop/a.js"]);
}

#[test]
fn tls_in_the_code_is_turned_off_or_asks_for_a_database() {
    let heroku =
        "new Pool({ connectionString: process.env.DATABASE_URL, ssl: { rejectUnauthorized: false } })";
    check(&server_with("pg", &[("db.js", heroku)]), &[r#"Some("DATABASE_URL")"#, "Some(WithoutTls)"]);

    let vercel = "postgres(`${process.env.POSTGRES_URL}?sslmode=require`)";
    check(
        &server_with("postgres", &[("db.js", vercel)]),
        &[r#"required_variables: {"POSTGRES_URL"}"#, "demands TLS"],
    );
}

#[test]
fn deployed_sqlite_stays_where_it_is() {
    let package = package("sqlite3 pg", json!({ "start": "node server.js" }));
    let code =
        ("db.js", "sqlite.open(process.env.DB ?? 'file:data/a.db').run('INSERT')\nsqlite.open('b.db')");
    let label = "data/a.db:DB:file:,b.db:link";
    check(&plan(&package, &[code]), &[&format!(" holdfast.sqlite={label}\n")]);

    // A developer's own database has appeared, the code no longer shows the paths, or it has learnt PostgreSQL.
    let labels = [(
        "holdfast.sqlite".to_owned(),
        format!("{label},c;d.db:link,e.db:A:$x,f.db:B:a.db? more,/a.db:directory"),
    )]
    .into();
    let deployed = Settings {
        deployed: Some(DeployedImage { labels, ..DeployedImage::default() }),
        ..Settings::default()
    };
    for files in [&[code, ("data/a.db", "")][..], &[], &[("pg.js", "process.env.DATABASE_URL")]] {
        let wanted = [
            r#"env: {"DB": "file:/app/sqlite/a.db"}"#,
            "ln -s /app/sqlite/b.db",
            r#"{"data": "/app/sqlite"}"#,
            "!c;d",
        ];
        check(&plan_with(&package, files, &deployed), &wanted);
    }
}

#[test]
fn driver_decides_about_the_database() {
    for (dependencies, code, wanted) in [
        ("pg", "new pg.Pool()", r#""PGHOST": Host"#),
        ("mongoose", "connect(process.env.MONGO_DB_URI)", r#"required_variables: {"MONGO_DB_URI"}"#),
        (
            "@neondatabase/serverless",
            "neon(process.env.POSTGRES_URL)",
            r#"required_variables: {"POSTGRES_URL"}"#,
        ),
        ("mysql2", "connect(config)", "has the driver mysql2, but no variable"),
    ] {
        check(&server_with(dependencies, &[("lib/db.js", code)]), &[wanted]);
        check(
            &plan(&package(dependencies, json!({ "start": "node bin/www" })), &[("bin/www", code)]),
            &[wanted],
        );
    }
}

#[test]
fn own_migration_runs_in_the_deploy() {
    let database = ("db.js", "process.env.DATABASE_URL");
    let in_build = json!({ "build": "tsx db/migrate && next build" });
    check(
        &plan(&package("next pg", in_build.clone()), &[database]),
        &[r#"release_command: Some("tsx db/migrate")"#],
    );
    check(&plan(&package("next", in_build), &[]), &["release_command: None"]);

    for (script, wanted) in
        [("knex migrate:latest", r#"Some("npm run migrate")"#), ("knex migrate:make", "command: None")]
    {
        let scripts = json!({ "start": "node a.js", "migrate": script });
        check(&plan(&package("pg", scripts), &[database]), &[wanted]);
    }
}

#[test]
fn start_of_adonis_is_meant_for_its_output() {
    let scripts = json!({ "start": "node bin/server.js", "build": "node ace build" });
    let package = package("@adonisjs/core @adonisjs/lucid", scripts);
    check(&plan(&package, &[]), &["starts with `node build/bin/server.js`", "!migration:run"]);
    check(&plan(&package, &[("config/database.ts", "")]), &["migration:run"]);
}

#[test]
fn sveltekit_demands_what_any_file_imports() {
    let page = (
        "src/routes/pay/+page.svelte",
        "import { a } from 'b'\nimport {\nPUBLIC_KEY as key } from '$env/static/public'",
    );
    let package = package("@sveltejs/kit @sveltejs/adapter-node", json!({}));
    check(&plan(&package, &[page]), &[r#"required_variables: {"PUBLIC_KEY"}"#]);
}

#[test]
fn frontend_that_the_server_serves_is_built() {
    let frontend = package("vite", json!({ "build": "vite build" }));
    let files =
        [("server.js", "static(path.join(root, 'frontend', 'dist'))"), ("frontend/package.json", &frontend)];
    check(&server_with("express", &files), &["the build runs `npm run build --prefix frontend`"]);
    check(
        &server_with("express", &[files[0], files[1], ("frontend/dist/index.html", "")]),
        &["!the build runs"],
    );
    check(&server_with("express", &files[1..]), &["!the build runs"]);
}

#[test]
fn tool_that_a_script_runs_is_installed() {
    let start = package("express", json!({ "start": "rsync -a a b && node a.js" }));
    check(&plan(&start, &[]), &["--no-install-recommends rsync &&"]);
}

#[test]
fn file_that_the_app_rewrites_is_warned_of() {
    check(
        &server_with("express", &[("server.js", "fs.writeFileSync('./todos.json', text)")]),
        &["writes todos.json"],
    );
    check(
        &server_with("express", &[("server.js", "fs.writeFileSync('/tmp/a.json', text)")]),
        &["!the app writes"],
    );
}

#[test]
fn helper_that_starts_a_development_server_is_not_started() {
    let package = package("", json!({ "start": "node scripts/start.js", "build": "node scripts/build.js" }));

    let text = plan(&package, &[("scripts/start.js", "const Server = require('webpack-dev-server');")]);
    check(&text, &["no `start` script for production", "serve a static site"]);

    let text = plan(&package, &[("scripts/start.js", "require('../app').listen();")]);
    check(&text, &["starts with `node scripts/start.js`"]);
}
