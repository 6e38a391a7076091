//! How strongly the files of each language suggest that the app is written in it.
//!
//! A file that cannot be read counts as empty here. The chosen template reports that error.

use crate::{
    go, hugo, rust,
    source::{Source, lines},
};
use serde_json::Value;

const PYTHON_FILES: &str = "manage.py pyproject.toml requirements.txt Pipfile";
const PYTHON_SERVERS: &str = "django flask fastapi starlette litestar quart sanic tornado bottle falcon pyramid \
                              streamlit gradio dash gunicorn uvicorn";
const PYTHON_PROGRAMS: &str = "main.py app.py server.py wsgi.py asgi.py bot.py";

const NODE_SERVERS: &str = "express fastify koa hono elysia next nuxt @hapi/hapi @nestjs/core @sveltejs/kit \
                            @adonisjs/core @strapi/strapi @remix-run/node @react-router/node";
const NODE_SITES: &str = "astro gatsby react-scripts hexo vitepress @11ty/eleventy @docusaurus/core @angular/core \
                          @vue/cli-service";
const NODE_PROGRAMS: &str = "server.js index.js app.js index.ts";

const PHP_ENTRY_POINTS: &str = "artisan index.php public/index.php web/index.php";

/// The file that shows a language best.
pub(super) struct Evidence {
    pub file: String,
    pub strength: Strength,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Strength {
    /// The file lists only tools or libraries, such as a linter, or what builds the documentation.
    Tooling,
    /// There is something to run or to serve, which may also be a part of an app in another language.
    Possible,
    /// There is a server or a whole site.
    App,
}

fn found(file: &str, strength: Strength) -> Option<Evidence> {
    Some(Evidence { file: file.to_owned(), strength })
}

fn first_path<'p>(source: &Source<'_>, paths: &'p str) -> Option<&'p str> {
    source.existing_paths(paths).first().copied()
}

/// Whether a file has one of these words, outside of comments and not as a part of a longer name.
fn mentions(source: &Source<'_>, path: &str, words: &str) -> bool {
    let text = source.text(path).unwrap_or_default().to_ascii_lowercase();
    for line in lines(&text) {
        let mut names = line.split(|char: char| !char.is_ascii_alphanumeric() && char != '-');
        if names.any(|name| words.split(' ').any(|word| word == name)) {
            return true;
        }
    }
    false
}

/// A Hugo site has a `go.mod` for its theme, and no program.
pub(super) fn go(source: &Source<'_>) -> Option<Evidence> {
    let file = first_path(source, "go.mod")?;
    found(file, if go::has_program(source) { Strength::App } else { Strength::Tooling })
}

/// A frontend may have a `Cargo.toml` for a part in WebAssembly, or for its desktop app.
pub(super) fn rust(source: &Source<'_>) -> Option<Evidence> {
    let file = first_path(source, "Cargo.toml")?;
    if rust::has_server(source) {
        return found(file, Strength::App);
    }
    found(file, if rust::has_program(source) { Strength::Possible } else { Strength::Tooling })
}

pub(super) fn hugo(source: &Source<'_>) -> Option<Evidence> {
    found(hugo::config_file(source)?, Strength::App)
}

pub(super) fn python(source: &Source<'_>) -> Option<Evidence> {
    let files = source.existing_paths(PYTHON_FILES);
    let first = files.first()?;
    if source.has("manage.py") {
        return found(first, Strength::App);
    }
    if let Some(file) = files.iter().find(|file| mentions(source, file, PYTHON_SERVERS)) {
        return found(file, Strength::App);
    }

    let has_program = first_path(source, PYTHON_PROGRAMS).is_some();
    found(first, if has_program { Strength::Possible } else { Strength::Tooling })
}

pub(super) fn php(source: &Source<'_>) -> Option<Evidence> {
    match first_path(source, PHP_ENTRY_POINTS) {
        // Other stacks copy a stray PHP script from `public` into their sites.
        Some(file) if source.has("composer.json") || !file.contains('/') => found(file, Strength::App),
        Some(file) => found(file, Strength::Possible),
        None => found(first_path(source, "composer.json")?, Strength::Tooling),
    }
}

pub(super) fn node(source: &Source<'_>) -> Option<Evidence> {
    let file = first_path(source, "package.json")?;
    let package: Value = serde_json::from_str(&source.text(file).unwrap_or_default()).unwrap_or_default();

    let start = package["scripts"]["start"].as_str();
    let starts_node = start.is_some_and(|script| script.starts_with("node "));
    if starts_node || depends_on(&package, NODE_SERVERS) || depends_on(&package, NODE_SITES) {
        return found(file, Strength::App);
    }

    let has_script = start.is_some() || package["scripts"]["build"].is_string();
    let has_content = source.has("index.html") || first_path(source, NODE_PROGRAMS).is_some();
    found(file, if has_script || has_content { Strength::Possible } else { Strength::Tooling })
}

fn depends_on(package: &Value, names: &str) -> bool {
    let lists = [&package["dependencies"], &package["devDependencies"]];
    names.split(' ').any(|name| lists.iter().any(|list| list[name].is_string()))
}

/// Beside a `package.json`, the template of Node.js decides whether the page needs a build.
pub(super) fn static_site(source: &Source<'_>) -> Option<Evidence> {
    // Trunk compiles a program in Rust into the page.
    let is_built = source.has("Cargo.toml") && source.has("src/main.rs");
    if source.has("package.json") || is_built {
        return None;
    }
    if source.has("index.html") {
        return found("index.html", Strength::Possible);
    }

    // The user has named the folder of a site. Any other language may be what builds it.
    let page = format!("{}/index.html", source.settings.output_dir.as_ref()?.trim_end_matches('/'));
    if source.has(&page) && source.settings.build_command.as_deref().unwrap_or_default().is_empty() {
        return found(&page, Strength::Possible);
    }
    None
}

/// Mobile apps have a `Gemfile` for fastlane or CocoaPods.
pub(super) fn ruby(source: &Source<'_>) -> Option<Evidence> {
    let file = first_path(source, "Gemfile")?;
    let is_app = source.has("config.ru") || mentions(source, file, "rails sinatra hanami roda middleman");
    found(file, if is_app { Strength::App } else { Strength::Tooling })
}

/// Hexo has a `_config.yml` too, and so have many plain sites on GitHub Pages.
pub(super) fn jekyll(source: &Source<'_>) -> Option<Evidence> {
    let file = first_path(source, "_config.yml _config.yaml")?;
    let has_front_matter = source.text("index.html").unwrap_or_default().starts_with("---");
    let has_sources = first_path(source, "_layouts _posts _includes index.md index.markdown").is_some();
    if has_front_matter || has_sources || mentions(source, "Gemfile", "jekyll github-pages") {
        return found(file, Strength::App);
    }
    None
}

pub(super) fn java(source: &Source<'_>) -> Option<Evidence> {
    found(first_path(source, "pom.xml build.gradle build.gradle.kts")?, Strength::App)
}

/// Visual Studio writes a solution for projects in any language, so a solution alone shows less than a project.
pub(super) fn dotnet(source: &Source<'_>) -> Option<Evidence> {
    let names = source.list(".");
    if let Some(project) = names.iter().find(|name| name.ends_with(".csproj") || name.ends_with(".fsproj")) {
        return found(project, Strength::App);
    }

    let solution = names.iter().find(|name| name.ends_with(".sln") || name.ends_with(".slnx"))?;
    let has_projects = mentions(source, solution, "csproj fsproj");
    found(solution, if has_projects { Strength::App } else { Strength::Tooling })
}

pub(super) fn elixir(source: &Source<'_>) -> Option<Evidence> {
    found(first_path(source, "mix.exs")?, Strength::App)
}

/// A Node.js project may have a `deno.json` for a formatter, or for the functions of another platform.
pub(super) fn deno(source: &Source<'_>) -> Option<Evidence> {
    let file = first_path(source, "deno.json deno.jsonc")?;
    let is_app = !source.has("package.json") || source.has("deno.lock");
    found(file, if is_app { Strength::App } else { Strength::Tooling })
}
