use crate::{
    Answer, Deployed, DeployedImage, DeployedRelease, FILES_LABEL, Input, Message, SettingKey, Topic,
    Translation, join_missing_values, name_of,
    tests::{Files, check},
    translate,
};
use holdfast_dockerfile::generate_dockerfile;
use std::collections::BTreeMap;

mod deployed;
mod own_images;
mod platforms;

type Project<'a> = &'a [(&'a str, &'a str)];

const DOCKERFILE: (&str, &str) = ("Dockerfile", "FROM a\nEXPOSE 3000\nCMD [\"./serve\", \"--all\"]");
const PACKAGE: (&str, &str) = ("package.json", r#"{ "scripts": { "start": "node server.js" } }"#);
const SERVER: (&str, &str) = ("server.js", "listen(process.env.PORT)");

/// Translates a project after `adjust` has changed the input.
fn run(project: Project<'_>, adjust: impl FnOnce(&mut Input<'_>)) -> Result<Translation, Vec<Message>> {
    let folder = Files(project);
    let mut input = Input {
        folder: &folder,
        files: Vec::new(),
        directory: String::new(),
        directory_name: "My Shop".into(),
        app: None,
        env_files: Vec::new(),
        profiles: Vec::new(),
        publish: Default::default(),
        port: None,
        deployed: Deployed::default(),
        named_paths: Vec::new(),
        purpose: Default::default(),
        settings: Default::default(),
    };
    adjust(&mut input);
    translate(&input)
}

/// The manifest with its notes, or the errors.
fn output_with(project: Project<'_>, adjust: impl FnOnce(&mut Input<'_>)) -> String {
    match run(project, adjust) {
        Ok(translation) => translation.text + &lines(&translation.notes, "note"),
        Err(errors) => lines(&errors, "error"),
    }
}

fn lines(messages: &[Message], kind: &str) -> String {
    messages.iter().map(|message| format!("{kind}: {message}\n")).collect()
}

fn output(project: Project<'_>) -> String {
    output_with(project, |_| {})
}

fn output_of_named(project: Project<'_>, paths: &[&str]) -> String {
    output_with(project, |input| input.named_paths = paths.iter().map(|path| (*path).to_owned()).collect())
}

/// The files of each choice of the question that a project gets.
fn offered_files(project: Project<'_>) -> Vec<String> {
    let errors = run(project, |_| {}).map(drop).expect_err("there is a question");
    let Topic::Question(question) = &errors[0].topic else { panic!("no question: {}", errors[0]) };

    let mut offers = Vec::new();
    for choice in &question.choices {
        if let Answer::Files(paths) = &choice.answer {
            offers.push(paths.join(" "));
        }
    }
    offers
}

/// An environment that has values for these names.
fn with_values(names: &[&str]) -> Deployed {
    let variables = names.iter().map(|name| name.parse().expect("a valid name")).collect();
    Deployed { variables: Some(variables), ..Deployed::default() }
}

/// An environment whose `web` runs an image with these labels.
fn with_image(labels: &[(&str, &str)]) -> Deployed {
    let labels = labels.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let release = DeployedRelease {
        commands: BTreeMap::from([(name_of("web"), Vec::new())]),
        image: Some(DeployedImage { labels, ..DeployedImage::default() }),
        ..DeployedRelease::default()
    };
    Deployed { release: Some(release), ..with_values(&[]) }
}

/// An environment that was deployed from these files.
fn deployed_from(files: &str) -> Deployed {
    with_image(&[(FILES_LABEL, files)])
}

#[test]
fn own_dockerfile_is_named_with_its_command() {
    let wanted =
        ["built with Dockerfile", "web starts with `./serve --all`", r#""holdfast.files" = "Dockerfile""#];
    check(&output(&[DOCKERFILE]), &wanted);
}

#[test]
fn generated_build_has_only_chosen_keys_and_shows_the_others() {
    let text =
        output_with(&[PACKAGE, SERVER], |input| input.settings.set(SettingKey::Version, "22".to_owned()));
    check(&text, &["\nversion = \"22\"", "\n# start_command = \"node server.js\"", "!dockerfile_inline"]);
}

#[test]
fn named_files_are_used_exactly() {
    let project = [DOCKERFILE, ("docker/Dockerfile.prod", "FROM b\nCMD run"), PACKAGE, SERVER];
    let other = output_of_named(&project, &["./docker/Dockerfile.prod"]);
    check(
        &other,
        &["dockerfile = \"docker/Dockerfile.prod\"", "starts with `run`", "left aside: Dockerfile"],
    );

    check(
        &output_of_named(&project, &["package.json"]),
        &["\nlanguage = \"node\"", "!built with Dockerfile"],
    );
    check(&output_of_named(&project, &["Dockerfile", "package.json"]), &["cannot be used together with"]);
    check(&output_of_named(&project, &["Procfile"]), &["error: Procfile:1: there is no such file"]);
}

#[test]
fn settings_beside_a_dockerfile_start_it_or_are_refused() {
    let project = [DOCKERFILE, ("Procfile", "web: other")];
    let started =
        output_with(&project, |input| input.settings.set(SettingKey::StartCommand, "a b".to_owned()));
    check(&started, &[r#"command = ["a", "b"]"#]);

    let built =
        output_with(&[DOCKERFILE], |input| input.settings.set(SettingKey::BuildCommand, "make".to_owned()));
    check(&built, &["error: holdfast.toml:1: image.build.build_command is only for"]);
}

#[test]
fn refused_language_is_an_error_despite_a_procfile() {
    check(&output(&[("Gemfile", "gem 'rails'"), ("Procfile", "web: puma")]), &["error: ", "!app ="]);
}

#[test]
fn different_commands_are_a_question() {
    let procfile = ("Procfile", "web: node server.js\nworker: node jobs.js");
    let project = [DOCKERFILE, procfile, PACKAGE, SERVER];
    assert_eq!(offered_files(&project), ["Dockerfile", "Dockerfile Procfile", "package.json Procfile"]);

    let alone = output_of_named(&project, &["Dockerfile"]);
    check(&alone, &["![processes.worker]", "these lines get no process or task: worker"]);
    let both = output_of_named(&project, &["Dockerfile", "Procfile"]);
    check(&both, &[r#"command = ["node", "server.js"]"#, "[processes.worker]\nlike = \"web\""]);
}

#[test]
fn equal_commands_are_no_question() {
    for dockerfile in [
        "FROM a\nCMD [\"sh\", \"-c\", \"exec serve --port ${PORT}\"]",
        "FROM a\nENTRYPOINT [\"prepare\"]\nCMD serve --port \"$PORT\"",
        "FROM a AS base\nCMD serve --port $PORT\nFROM b\nCMD other\nFROM base",
    ] {
        let text = output(&[("Dockerfile", dockerfile), ("Procfile", "web: serve --port $PORT")]);
        check(&text, &["[processes.web]", "!\ncommand = "]);
    }
}

#[test]
fn saved_dockerfile_keeps_the_command_that_was_made_of_the_procfile() {
    let php = [("composer.json", "{}"), ("web/index.php", ""), ("Procfile", "web: heroku-php-apache2 web/")];
    let generated = generate_dockerfile(&Files(&php), "", &Default::default()).expect("it is recognised");

    let saved = [&php[..], &[("Dockerfile", generated.dockerfile.as_str())]].concat();
    check(&output(&saved), &["built with Dockerfile", "!heroku-php-apache2"]);
}

#[test]
fn procfile_without_web_leaves_the_website_to_the_dockerfile() {
    check(&output(&[DOCKERFILE, ("Procfile", "worker: work")]), &["[[routes]]", "[processes.worker]"]);
    check(&output(&[DOCKERFILE, ("Procfile", "bot: serve --all")]), &["![[routes]]", "[processes.bot]"]);
}

#[test]
fn procfile_for_one_container_is_not_split() {
    let project = [DOCKERFILE, ("Procfile", "web: serve --all\ncache: redis-server cache.conf")];
    assert_eq!(offered_files(&project), ["Dockerfile"]);
    check(
        &output_of_named(&project, &["Dockerfile", "Procfile"]),
        &["error: Procfile:2: cache runs a data server"],
    );
}

#[test]
fn worker_of_a_queue_gets_redis() {
    let project = [DOCKERFILE, ("Procfile", "jobs: rq worker default")];
    check(&output(&project), &["[processes.redis]", "RQ_REDIS_URL = \"redis://redis:6379\""]);

    let own = output_with(&project, |input| input.deployed = with_values(&["REDIS_URL"]));
    check(&own, &["![processes.redis]", "RQ_REDIS_URL = \"${secrets.REDIS_URL}\"", "!needs a value"]);
}

#[test]
fn development_server_of_a_dockerfile_is_a_question() {
    let scripts =
        ("package.json", r#"{ "scripts": { "start": "nodemon server.js", "dev": "node server.js" } }"#);
    for command in ["python manage.py runserver 0:80", r#"["npm", "start"]"#, "uvicorn a:b --reload"] {
        let dockerfile = format!("FROM a\nCMD {command}");
        let project = [("Dockerfile", dockerfile.as_str()), ("Dockerfile.prod", "FROM a"), scripts];
        assert_eq!(offered_files(&project)[0], "Dockerfile.prod", "{command}");

        let deployed = output_with(&project, |input| input.deployed = deployed_from("Dockerfile"));
        check(&deployed, &["!error: ", "a server for development"]);
    }
    check(&output(&[("Dockerfile", "FROM a\nCMD npm run dev"), scripts]), &["!development"]);
}

#[test]
fn debug_pages_behind_a_dockerfile_are_a_question() {
    let manage = ("manage.py", "os.environ.setdefault('DJANGO_SETTINGS_MODULE', 'shop.settings')");
    check(&output(&[DOCKERFILE, manage, ("shop/settings.py", "DEBUG = True")]), &["error: ", "debug pages"]);
    check(&output(&[DOCKERFILE, manage, ("shop/settings.py", "DEBUG = env('DEBUG')")]), &["!debug pages"]);
}

#[test]
fn framework_behind_a_dockerfile_gets_its_secret_and_its_data() {
    let rails = ("config/application.rb", "class Application < Rails::Application");
    let dockerfile = ("Dockerfile", "FROM a\nENV HOME=/rails\nWORKDIR $HOME");

    let postgres =
        ("config/database.yml", "adapter: postgresql\nhost: <%= ENV['PG_HOST'] %>\n# url: <%= ENV['X'] %>");
    let wanted = ["generate = [\"SECRET_KEY_BASE\"]", "[databases.db]", "PG_HOST = \"db\"", "!X ="];
    check(&output(&[dockerfile, rails, postgres]), &wanted);

    let sqlite = ("config/database.yml", "adapter: sqlite3\ndatabase: storage/shop.sqlite3");
    check(&output(&[dockerfile, rails, sqlite]), &["path = \"/rails/storage\"", "![databases"]);
}

#[test]
fn example_file_is_sorted_into_required_generated_and_optional() {
    let example = "MONGO_URI=\nCACHE=redis://localhost\nTEST_DB=postgres://a\nJWT_SECRET=change-me\n\
                   BASE_URL=http://localhost:3000\nMAP_KEY=\nPORT=1";
    let text = output(&[DOCKERFILE, (".env.example", example)]);
    check(&text, &["generate = [\"JWT_SECRET\"]", "required = [\"CACHE\", \"MONGO_URI\"]", "!change-me"]);
    check(&text, &["BASE_URL = \"${routes.web.url}\"", "may also read TEST_DB, MAP_KEY;"]);
}

#[test]
fn one_note_names_the_missing_values_of_all_files() {
    let app =
        ("app.json", r#"{ "env": { "TOKEN": { "description": "From the bank. Ask there." }, "SET": {} } }"#);
    let project = [DOCKERFILE, app, (".env.example", "MONGO_URI=")];
    let mut translation =
        run(&project, |input| input.deployed = with_values(&["SET"])).expect("it is translated");

    let text = &translation.take_missing_values().expect("values are missing").text;
    check(text, &["TOKEN (From the bank)", "MongoDB server"]);
    assert!(text.ends_with("holdfast secrets set MONGO_URI TOKEN"), "{text}");

    let complete = run(&project, |input| input.deployed = with_values(&["SET", "TOKEN", "MONGO_URI"]));
    assert_eq!(complete.expect("it is translated").take_missing_values(), None);
}

#[test]
fn build_that_reads_variables_gets_secrets_and_placeholders() {
    let package =
        ("package.json", r#"{ "scripts": { "build": "next build" }, "dependencies": { "next": "15" } }"#);
    let app = ("app.json", r#"{ "addons": ["heroku-postgresql"], "env": { "MODE": "fast", "TOKEN": {} } }"#);
    let example = (".env.example", "BANK_KEY=sk_***\nMAP_KEY=");
    let text = output(&[package, app, example]);
    check(
        &text,
        &["DATABASE_URL = \"postgresql://placeholder@", "placeholders for DATABASE_URL", "args.MODE"],
    );
    check(&text, &["TOKEN = { env = \"TOKEN\" }", "BANK_KEY = { env", "!MAP_KEY = { env", "from your shell"]);
}

#[test]
fn secret_that_a_build_compiles_in_is_never_a_placeholder() {
    let package = r#"{ "scripts": { "build": "vite build" },
        "devDependencies": { "@sveltejs/kit": "2", "@sveltejs/adapter-node": "5" } }"#;
    let project = [
        ("package.json", package),
        ("svelte.config.js", "import adapter from '@sveltejs/adapter-node'"),
        ("src/hooks.server.ts", "import { JWT_SECRET } from '$env/static/private'"),
        ("app.json", r#"{ "env": { "JWT_SECRET": { "generator": "secret" } } }"#),
        (".env.example", "JWT_SECRET="),
    ];
    check(&output(&project), &["required = [\"JWT_SECRET\"]", "!placeholder"]);
}

#[test]
fn missing_variables_and_files_of_compose_are_one_message() {
    let compose =
        "services:\n  web:\n    image: a\n    env_file: web.env\n    user: $WHO\n    hostname: $NAME";
    let file = crate::File { name: "compose.yaml".to_owned(), text: compose.to_owned() };
    let errors =
        run(&[("web.env.example", "")], |input| input.files.push(file)).map(drop).expect_err("refused");

    let [message] = &join_missing_values(&errors)[..] else { panic!("{errors:?}") };
    check(&message.to_string(), &["compose.yaml:4,5,6:", "not set: NAME, WHO;", "copy web.env.example"]);
}
