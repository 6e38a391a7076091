//! Translations through the parser of manifests, from real folders.

use super::compose::Project;
use crate::consent::{Grants, Thing};
use holdfast_compose::{File, Message, Translation};
use holdfast_golden::assert_wording;
use holdfast_manifest::at_origins;
use holdfast_types::{manifest::Manifest, secret_reference};
use serde_json::Value;
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

/// Translates a file with these variables, and makes all its ports public.
fn translate(path: &Path, variables: &str) -> Result<(Translation, Manifest), Vec<String>> {
    let texts = |all: Vec<Message>| all.iter().map(ToString::to_string).collect::<Vec<_>>();
    let project = Project::open(&[path.to_owned()], None, &Grants::default()).expect("a folder");
    let mut input = project.input();
    let own = fs::read_to_string(project.home.join(".env")).unwrap_or_default();
    input.env_files.push(File { name: ".env".into(), text: format!("{variables}{own}\n{variables}") });
    input.publish =
        holdfast_compose::translate(&input).map_err(texts)?.ports.iter().map(|it| it.number).collect();
    let translation = holdfast_compose::translate(&input).map_err(texts)?;
    match super::load("compose", &translation.text, &project.home, "prod".into(), &project.consent) {
        Ok(loaded) => Ok((translation, loaded.manifest)),
        Err(errors) => Err(texts(at_origins(&translation, &errors))),
    }
}

fn folder(compose: &str) -> (tempfile::TempDir, PathBuf) {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("shop/compose.yaml");
    fs::create_dir(dir.path().join("shop")).expect("made");
    fs::write(&path, compose).expect("written");
    (dir, path)
}

#[test]
fn compose_stack_becomes_a_valid_manifest() {
    let (_dir, path) = folder(
        r#"
x-app: &app
  build: .
  environment: { A: "it's \"a\"", B: "one\ntwo'''", C: "$${secrets.C}", URL: "postgres://shop:${DB_PASSWORD}@my_db" }
  volumes: ["./uploads:/uploads", "./app.ini:/etc/app.ini:ro"]
services:
  web:
    <<: *app
    ports: ["8000:80"]
    depends_on: { migrate: { condition: service_completed_successfully } }
  migrate: { <<: *app, command: bin/migrate, depends_on: [my_db] }
  my_db:
    image: postgres:17
    environment: ["POSTGRES_PASSWORD=${DB_PASSWORD}", "KEY=$SERVICE_REALBASE64_KEY", "OTHER=$SERVICE_PASSWORD_X"]
    healthcheck: { test: pg_isready, interval: 1m30s }
    volumes: ["data:/var/lib/postgresql/data"]
"#,
    );
    fs::write(path.with_file_name("app.ini"), "debug = no").expect("written");
    let (translation, manifest) = translate(&path, "DB_PASSWORD=sw0rdf1sh\n").expect("valid");
    let web = &manifest.processes["web"];
    let db = &manifest.processes["my-db"];
    assert_eq!(
        [&*web.env["A"], &web.env["B"], &web.env["C"]],
        ["it's \"a\"", "one\ntwo'''", "$${secrets.C}"]
    );
    assert_eq!((&web.env, &*web.files[0].content), (&manifest.tasks["migrate"].process.env, "debug = no"));
    assert_eq!(
        (manifest.app.as_str(), db.aliases.contains("my_db"), manifest.volumes.len()),
        ("shop", true, 2)
    );
    assert_eq!((manifest.routes.len(), manifest.secrets.formats.len()), (1, 2));
    assert!(!translation.text.contains("sw0rdf1sh") && translation.secrets["DB_PASSWORD"] == "sw0rdf1sh");
}

#[test]
fn compose_error_of_the_manifest_has_the_compose_line() {
    let (_dir, path) = folder("services:\n  web:\n    image: shop:1\n    working_dir: app\n");
    let errors = translate(&path, "").map(drop).expect_err("refused");
    assert_wording!("relative working directory", errors[0]);
    assert!(errors[0].contains("compose.yaml:4:"), "{}", errors[0]);
}

/// What a project lacks consent for, if its service `web` has these lines. `PATH` is a variable of the test.
fn missing_consent(path: &Path, lines: &str) -> Vec<Thing> {
    fs::write(path, format!("services:\n  web:\n    image: shop:1\n{lines}\n")).expect("written");
    let project = Project::open(&[path.to_owned()], None, &Grants::default()).expect("a folder");
    let _valid_or_not = holdfast_compose::translate(&project.input());
    project.consent.missing()
}

#[test]
fn compose_files_outside_the_folder_need_consent() {
    let (dir, path) = folder("");
    let private = dir.path().canonicalize().expect("a real path").join("private");
    fs::write(&private, "").expect("written");
    std::os::unix::fs::symlink("../private", path.with_file_name("app.ini")).expect("linked");
    for lines in [
        "    volumes: ['./app.ini:/app.ini']",
        "    volumes: ['../private:/app.ini']",
        "    volumes: ['.:/etc/app:ro']",
        "    env_file: ../private",
        "    build: { dockerfile: ../private }",
        "    extends: { file: ../private, service: a }",
        "include: [app.ini]",
        "    secrets: [a]\nsecrets: { a: { file: ../private } }",
        "    configs: [a]\nconfigs: { a: { file: app.ini } }",
    ] {
        assert_eq!(missing_consent(&path, lines), [Thing::Path(private.clone())], "{lines}");
    }
}

#[test]
fn compose_variables_of_the_shell_need_consent() {
    let (_dir, path) = folder("");
    fs::write(path.with_file_name(".env"), "OWN_OF_PROJECT=1").expect("written");
    fs::write(path.with_file_name("app.env"), "PATH").expect("written");
    for lines in [
        "    command: echo $PATH",
        "    command: echo ${PATH:+set}",
        "    environment: [PATH]",
        "    env_file: app.env",
        "    build: { args: [PATH] }",
        "    build: { dockerfile_inline: 'LABEL a=${PATH}' }",
        "    secrets: [a]\nsecrets: { a: { environment: PATH } }",
    ] {
        assert_eq!(missing_consent(&path, lines), [Thing::Variable("PATH".into())], "{lines}");
    }
    assert!(
        missing_consent(&path, "    command: echo $OWN_OF_PROJECT ${NO_SHELL_HAS_THIS:-1} $PWD").is_empty()
    );
}

#[test]
fn name_of_the_app_reveals_no_variable() {
    let app = |text: &str| {
        let (_dir, path) = folder(text);
        let project = Project::open(&[path], None, &Grants::default()).expect("a folder");
        project.allowed_app().map(|name| name.to_string())
    };
    assert_eq!(app("name: a${PATH}"), None);
    assert_eq!(app("name: blog\nx-other: ${PATH}").as_deref(), Some("blog"));
}

/// Values for the variables that errors ask for. Missing files of variables are created.
fn supply(path: &Path, errors: &[String], variables: &mut BTreeMap<String, String>) {
    let after = |start: &'static str| {
        errors.iter().filter_map(move |it| it.split_once(start)?.1.split([' ', ';']).next())
    };
    for name in after("the variable ") {
        let is_path = ["PATH", "VOLUME", "DIR", "LOCATION"].iter().any(|word| name.contains(word));
        let value = if name.ends_with("PORT") {
            "8123"
        } else if is_path {
            "./given"
        } else {
            "given"
        };
        variables.insert(name.to_owned(), value.to_owned());
    }
    for name in after("there is no file ").filter(|name| name.ends_with(".env")) {
        fs::write(path.with_file_name(name), "").expect("written");
    }
}

/// How a translation differs from what `docker-compose config` prints.
fn differences(config: &Value, translation: &Translation, manifest: &Manifest) -> Vec<String> {
    let mut found = Vec::new();
    // What Coolify makes up is empty for Compose.
    let is_equal = |theirs: &Value, ours: &str| {
        let ours = secret_reference::expand(ours, &translation.secrets, &mut { usize::MAX });
        let is_made_up =
            |ours: &str| ours.contains("${routes.") || ours.ends_with("user") || ours.contains("user:");
        ours.ok().is_none_or(|ours| {
            theirs.as_str().is_some_and(|it| it.replace("$$", "$") == ours) || is_made_up(&ours)
        })
    };
    for (name, service) in config["services"].as_object().expect("services") {
        let name = name.to_lowercase().replace(['_', '.'], "-").parse().expect("a name");
        let process = manifest.workload(&name).expect("each service is translated");
        let list = |key: &str| service[key].as_array().cloned().unwrap_or_default();
        let theirs = [list("entrypoint"), list("command")].concat();
        let ours = [&process.command[..], &process.args].concat();
        let is_same =
            theirs.len() == ours.len() && theirs.iter().zip(&ours).all(|(one, other)| is_equal(one, other));
        if !is_same
            && !ours
                .iter()
                .flat_map(|it| secret_reference::names(it))
                .any(|it| manifest.secrets.generate.contains(&it))
        {
            found.push(format!("{name}: the command"));
        }
        let env = &service["environment"];
        let set = env.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
        for key in set.map(|(key, _)| key).chain(process.env.keys()) {
            if !process.env.get(key).is_some_and(|ours| is_equal(&env[key], ours)) {
                found.push(format!("{name}: the variable {key}"));
            }
        }
        let mut paths: Vec<&str> = manifest.mounts_of(&name).map(|(_, path)| path).collect();
        paths.extend(process.files.iter().map(|file| file.path.as_str()));
        paths.extend(process.folders.iter().map(|folder| folder.path.as_str()));
        paths.extend(process.tmpfs.keys().map(String::as_str));
        let is_named = translation
            .notes
            .iter()
            .any(|it| it.text.contains("not mounted") || it.text.contains("no volume of"));
        for mount in list("volumes") {
            let target = mount["target"].as_str().expect("a target");
            if !is_named && !paths.iter().any(|path| Path::new(path).starts_with(target)) {
                found.push(format!("{name}: the mount at {target}"));
            }
        }
    }
    found
}

#[test]
#[ignore = "needs other projects' files: HOLDFAST_COMPOSE_FILES lists their paths, HOLDFAST_COMPOSE is Docker Compose"]
fn compose_corpus_is_translated_as_compose_reads_it() {
    let [list, program] =
        ["HOLDFAST_COMPOSE_FILES", "HOLDFAST_COMPOSE"].map(|name| std::env::var(name).expect(name));
    let mut valid = 0;
    let mut refused = 0;
    let mut powerful = 0;
    let mut compared = 0;
    let mut different = Vec::new();
    for path in fs::read_to_string(list).expect("a list").lines().map(Path::new) {
        let mut variables = BTreeMap::new();
        let mut result = translate(path, "");
        for _ in 0..3 {
            let Err(errors) = &result else { break };
            supply(path, errors, &mut variables);
            result = translate(
                path,
                &variables.iter().map(|(name, value)| format!("{name}={value}\n")).collect::<String>(),
            );
        }
        match result {
            Err(errors) if errors.iter().any(|error| error.contains("needs power over the host")) => {
                powerful += 1
            }
            Err(errors) => {
                println!("{}", errors[0]);
                refused += 1;
            }
            Ok((translation, manifest)) => {
                let mut compose = std::process::Command::new(&program);
                compose.envs(variables).arg("-f").arg(path).args(["-p", "app", "config", "--format", "json"]);
                if let Ok(config) = serde_json::from_slice(&compose.output().expect("it runs").stdout) {
                    let found = differences(&config, &translation, &manifest);
                    different.extend(found.iter().map(|what| format!("{}: {what}", path.display())));
                    compared += 1;
                }
                valid += 1;
            }
        }
    }
    println!(
        "{valid} valid, {powerful} need the host, {refused} others refused; {compared} compared with Compose"
    );
    assert_eq!(different, [""; 0]);
    assert!(valid * 100 >= (valid + refused) * 95);
}

#[test]
fn x_holdfast_passes_keys_of_the_manifest_through() {
    let (_dir, path) = folder(
        r#"
services:
  web:
    image: shop:1
    ports: ["8000:80"]
    volumes: ["data:/data"]
    x-holdfast:
      cpu: 0.5
      routes: [{ host: shop.example, allow_from: [192.0.2.0/24] }]
  report:
    image: shop:1
    x-holdfast: { schedule: "30 2 * * *", args: [report, 7] }
volumes:
  data: { x-holdfast: { backup: { every: 6h, keep: 4 } } }
x-holdfast:
  network: { allow_from: [blog/prod] }
  deploy: { attempts: 5 }
"#,
    );
    let (translation, manifest) = translate(&path, "").expect("valid");
    assert!(translation.ports.is_empty(), "the port gets no second, open route");
    assert!(matches!(&manifest.routes[..], [route] if route.host.is_some() && route.allow_from.is_some()));
    let report = &manifest.tasks["report"];
    assert_eq!((report.schedule.is_some(), report.when), (true, None));
    assert_eq!(report.process.args, ["report", "7"]);
    assert_eq!(manifest.volumes[0].backup.as_ref().map(|backup| backup.keep), Some(4));
    assert_eq!((manifest.network.allow_from.len(), manifest.deploy.attempts), (1, 5));
}

#[test]
fn compose_file_setting_lists_files_under_consent() {
    let (dir, path) = folder("");
    let outside = dir.path().canonicalize().expect("a real path").join("more.yaml");
    fs::write(&outside, "services: { db: { image: db:1, hostname: '${COMPOSE_PROJECT_NAME}-db' } }")
        .expect("written");
    fs::write(path.with_file_name("web.yaml"), "services: { web: { image: shop:1 } }").expect("written");
    fs::write(path.with_file_name(".env"), "COMPOSE_FILE=web.yaml:../more.yaml").expect("written");
    let mut project = Project::open(&[path], None, &Grants::default()).expect("a folder");
    project.read_listed_files().expect("both exist");
    let mut input = project.input();
    input.files.remove(0);
    let text = holdfast_compose::translate(&input).expect("valid").text;
    assert!(text.contains("[processes.web]") && text.contains("hostname = \"shop-db\""), "{text}");
    assert_eq!(project.consent.missing(), [Thing::Path(outside)]);
}

#[test]
fn compose_file_that_is_newer_than_the_manifest_is_named() {
    let (_dir, path) = folder("");
    let home = path.parent().expect("a directory");
    assert_eq!(super::compose::newer_than_manifest(home), None);
    let manifest = fs::File::create(home.join(super::HERE)).expect("created");
    manifest.set_modified(std::time::UNIX_EPOCH).expect("set");
    assert_eq!(super::compose::newer_than_manifest(home).as_deref(), Some("compose.yaml"));
}

#[test]
fn shell_chooses_the_files_of_variables() {
    let (_dir, path) = folder("");
    let listed = path.with_file_name("prod.env");
    fs::write(&listed, "A=1").expect("written");
    let project = Project::open(std::slice::from_ref(&path), None, &Grants::default()).expect("a folder");
    let texts = |named: &[PathBuf], setting: &str, value: &str| -> Vec<String> {
        let shell = |name: &str| (name == setting).then(|| value.to_owned());
        let files = super::compose::read_env_files(named, &project.consent, shell).expect("they exist");
        files.into_iter().map(|file| file.text).collect()
    };
    let listed = listed.display().to_string();
    assert_eq!(texts(&[], "COMPOSE_ENV_FILES", &listed), ["A=1"]);
    assert_eq!(texts(std::slice::from_ref(&path), "COMPOSE_ENV_FILES", &listed), [""]);
    assert_eq!(texts(&[], "COMPOSE_DISABLE_ENV_FILE", "true"), [""]);
    assert!(texts(&[], "COMPOSE_DISABLE_ENV_FILE", "false").is_empty());
}

/// The manifest of a folder that has a Dockerfile and this file of another platform.
fn platform_manifest(name: &str, text: &str) -> Manifest {
    let (_dir, path) = folder("");
    fs::write(path.with_file_name("Dockerfile"), "FROM shop\nEXPOSE 3000\nCMD serve").expect("written");
    fs::write(path.with_file_name(name), text).expect("written");

    let project = Project::open(&[path], None, &Grants::default()).expect("a folder");
    let input = holdfast_compose::Input { files: Vec::new(), named_paths: Vec::new(), ..project.input() };
    let translation = holdfast_compose::translate(&input).expect("it is translated");
    match super::load(name, &translation.text, &project.home, "prod".into(), &project.consent) {
        Ok(loaded) => loaded.manifest,
        Err(errors) => panic!("{:?}\n{}", at_origins(&translation, &errors), translation.text),
    }
}

#[test]
fn render_blueprint_becomes_a_valid_manifest() {
    let blueprint = "
databases: [{ name: orders }]
services:
  - type: web
    name: shop
    runtime: docker
    preDeployCommand: migrate
    healthCheckPath: /up
    disk: { name: uploads, mountPath: /uploads }
    envVars:
      - { key: PG, fromDatabase: { name: orders, property: connectionString } }
      - { key: QUEUE, fromService: { type: redis, name: queue, property: connectionString } }
      - { key: SIGNING, generateValue: true }
      - { key: TOKEN, sync: false }
  - { type: cron, name: report, runtime: docker, schedule: '@daily', dockerCommand: report }
  - type: pserv
    name: search
    runtime: image
    image: { url: 'search:1' }
    envVars: [{ key: SOURCE, fromDatabase: { name: orders, property: connectionString } }]
  - { type: redis, name: queue }
";
    let manifest = platform_manifest("render.yaml", blueprint);
    let url = &manifest.processes["web"].env["PG"];
    assert!(url.ends_with("@orders:5432/app"), "{url}");
    assert_eq!(&manifest.processes["search"].env["SOURCE"], url);
    assert_eq!(manifest.tasks["release"].process.env, manifest.processes["web"].env);
    assert_eq!((manifest.volumes.len(), manifest.routes.len()), (3, 1));
}

#[test]
fn app_json_and_fly_toml_become_valid_manifests() {
    let app = r#"{ "addons": ["heroku-postgresql"], "scripts": { "postdeploy": "seed" },
        "formation": { "web": { "quantity": 2 } }, "cron": [{ "command": "report", "schedule": "0 3 * * *" }] }"#;
    let manifest = platform_manifest("app.json", app);
    assert!(manifest.tasks["cron-1"].process.env.contains_key("DATABASE_URL"));

    let fly = "kill_signal = 'SIGINT'\nkill_timeout = 5\nprocesses = { app = 'serve', jobs = 'work' }\n\
               http_service = { internal_port = 4000 }\nmounts = { source = 'data', destination = '/data' }\n\
               deploy = { release_command = 'migrate' }\nvm = [{ memory_mb = 1024 }]";
    let manifest = platform_manifest("fly.toml", fly);
    assert_eq!((manifest.processes.len(), manifest.volumes.len()), (2, 2));
}

#[test]
fn pull_policy_becomes_pull() {
    for (image, policy, expected) in [
        ("wiki:5", "always", Some("always")),
        ("wiki:5", "missing", Some("missing")),
        ("wiki:5", "if_not_present", Some("missing")),
        ("wiki", "never", Some("missing")),
        ("registry.test:5000/wiki", "missing", None),
        ("wiki:5", "weekly", Some("7d")),
        ("wiki:5", "every_1d12h", Some("36h")),
    ] {
        let (_dir, path) =
            folder(&format!("services: {{ web: {{ image: '{image}', pull_policy: {policy} }} }}"));
        let (_, manifest) = translate(&path, "").expect("valid");
        assert_eq!(
            manifest.processes["web"].pull.map(|pull| pull.to_string()).as_deref(),
            expected,
            "{policy}"
        );
    }

    for policy in ["sometimes", "every_", "every_12"] {
        let (_dir, path) = folder(&format!("services: {{ web: {{ image: wiki, pull_policy: {policy} }} }}"));
        assert!(translate(&path, "").is_err(), "{policy}");
    }
}

#[test]
fn replicas_share_a_volume_unless_it_is_per_replica() {
    for per_replica in [false, true] {
        let (_dir, path) = folder(&format!(
            "services: {{ db: {{ image: 'etcd:3', scale: 3, volumes: ['data:/data'] }} }}\n\
             volumes: {{ data: {{ x-holdfast: {{ per_replica: {per_replica} }} }} }}"
        ));
        let volume = translate(&path, "").expect("valid").1.volumes.remove(0);
        assert_eq!((volume.per_replica, volume.is_shared()), (per_replica, !per_replica));
    }
}
