use crate::{
    DeployedImage, Settings,
    compiled::testing::output_with,
    source::SCRIPT_BYTES_MAX,
    tests::{Project, check, output},
};

const PAGE: (&str, &str) = ("index.html", "");
const EXPRESS: (&str, &str) =
    ("package.json", r#"{"scripts":{"start":"node a.js"},"dependencies":{"express":"5"}}"#);
const ASSETS: (&str, &str) = ("package.json", r#"{"scripts":{"start":"webpack -w","build":"webpack"}}"#);
const LINTER: (&str, &str) = ("package.json", r#"{"devDependencies":{"prettier":"3"}}"#);
const FLASK: (&str, &str) = ("requirements.txt", "Flask==3.1");
const FLASK_APP: (&str, &str) = ("app.py", "app = Flask(__name__)");
const MODULE: (&str, &str) = ("go.mod", "module shop");
const GO_MAIN: (&str, &str) = ("main.go", "package main");

const AS_NODE: &str = "/node:";
const AS_PYTHON: &str = "/python:";
const AS_GO: &str = "/golang:";
const AS_SITE: &str = "/nginx:";

#[test]
fn app_wins_over_tooling() {
    let cases: &[(Project<'_>, _)] = &[
        (&[EXPRESS, ("requirements.txt", "mkdocs\n# flask")], AS_NODE),
        (&[EXPRESS, ("Gemfile", "gem 'fastlane'")], AS_NODE),
        (&[EXPRESS, ("deno.json", "{}")], AS_NODE),
        (&[EXPRESS, MODULE], AS_NODE),
        (&[ASSETS, FLASK, FLASK_APP, PAGE], AS_PYTHON),
        (&[LINTER, MODULE, GO_MAIN, PAGE], AS_GO),
        (&[PAGE, ("requirements.txt", "pre-commit")], AS_SITE),
        (&[PAGE, ("_config.yml", "title: Shop")], AS_SITE),
    ];
    for (files, wanted) in cases {
        check(&output(files), &[wanted]);
    }
}

#[test]
fn two_apps_are_a_question() {
    let files = [EXPRESS, FLASK, FLASK_APP];
    check(&output(&files), &["error: ", r#"language = "python""#, r#"language = "node""#]);

    let settings = Settings { language: Some("node".into()), ..Settings::default() };
    check(&output_with(&files, &settings), &[AS_NODE]);
    let settings = Settings { language: Some("cobol".into()), ..Settings::default() };
    check(&output_with(&files, &settings), &["error: ", "go, ", "!ruby"]);
}

#[test]
fn program_of_the_start_command_decides() {
    let files = [EXPRESS, FLASK, FLASK_APP, ("Procfile", "web: npm run css && A=1 gunicorn app:app")];
    check(&output(&files), &[AS_PYTHON]);

    let settings = Settings { start_command: Some("node a.js".into()), ..Settings::default() };
    check(&output_with(&files, &settings), &[AS_NODE, "requirements.txt is not used"]);
}

#[test]
fn deployed_app_keeps_its_language() {
    let files = [EXPRESS, FLASK, FLASK_APP];
    let mut settings = Settings { deployed: Some(DeployedImage::default()), ..Settings::default() };
    check(&output_with(&files, &settings), &[AS_PYTHON]);

    let labels = [("holdfast.language".to_owned(), "node".to_owned())].into();
    settings.deployed = Some(DeployedImage { labels, ..DeployedImage::default() });
    check(&output_with(&files, &settings), &[AS_NODE]);
    check(&output_with(&[MODULE, GO_MAIN], &settings), &[AS_GO]);
}

#[test]
fn sources_are_not_published_unasked() {
    let files = [PAGE, ("contact.php", "")];
    check(&output(&files), &["error: ", "contact.php", r#"language = "static""#]);
    check(&output(&[PAGE, LINTER, ("contact.php", "")]), &["error: ", "contact.php"]);
    let settings = Settings { language: Some("static".into()), ..Settings::default() };
    check(&output_with(&files, &settings), &[AS_SITE]);

    check(&output(&[("index.html", "---\n---"), ("_config.yml", "")]), &["error: ", "jekyll build"]);
}

#[test]
fn apps_in_subfolders_are_offered() {
    let frontend = ("frontend/package.json", ASSETS.1);
    let backend = ("services/api/requirements.txt", FLASK.1);
    let documentation = ("docs/requirements.txt", "sphinx");
    for root in [("README.md", ""), LINTER] {
        let text = output(&[root, frontend, backend, documentation]);
        check(&text, &["error: ", "--dir frontend", "--dir services/api", "!docs"]);
    }
}

#[test]
fn refusals_name_the_way_of_the_language() {
    let cases: &[(Project<'_>, _)] = &[
        (&[ASSETS, ("Gemfile", "gem 'rails'"), ("config/application.rb", "")], "rails generate dockerfile"),
        (&[("Gemfile", "gem 'sinatra'"), PAGE], "hub.docker.com/_/ruby"),
        (&[("pom.xml", "org.springframework.boot"), ("mvnw", "")], "./mvnw spring-boot:build-image"),
        (&[("pom.xml", "")], "jib-maven-plugin"),
        (&[("build.gradle.kts", "org.springframework.boot")], "`gradle bootBuildImage"),
        (&[("Shop.sln", "Web/Web.csproj")], "/t:PublishContainer"),
        (&[("mix.exs", "{:phoenix, \"~> 1.8\"}")], "phx.gen.release --docker"),
        (&[("deno.json", ""), PAGE], "docs.deno.com"),
    ];
    for (files, wanted) in cases {
        check(&output(files), &["error: ", wanted]);
    }
}

#[test]
fn long_commands_and_scripts_are_not_taken_apart() {
    let long = "echo a && ".repeat(SCRIPT_BYTES_MAX / 8) + "true";
    let settings = Settings { build_command: Some(long.clone()), ..Settings::default() };
    check(&output_with(&[EXPRESS], &settings), &["put it into a shell script"]);

    let settings = Settings { build_command: Some("./build.sh".into()), ..Settings::default() };
    let script = ("build.sh", long.as_str());
    check(&output_with(&[EXPRESS, script], &settings), &["bash build.sh", "!echo a"]);
    check(&output_with(&[FLASK, FLASK_APP, script], &settings), &["bash build.sh", "!echo a"]);
}
