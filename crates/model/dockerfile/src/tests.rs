use super::{versions::choose_version, *};
use std::collections::BTreeSet;

pub(crate) type Project<'a> = &'a [(&'a str, &'a str)];

const PAGE: (&str, &str) = ("index.html", "");
const LOCK: (&str, &str) = ("package-lock.json", "");
const SERVER: (&str, &str) = ("package.json", r#"{"scripts":{"start":"node ./bin/www"}}"#);
const VITE: (&str, &str) =
    ("package.json", r#"{"scripts":{"build":"b","start":"vite"},"devDependencies":{"vite":"8"}}"#);
const MANAGE: (&str, &str) =
    ("manage.py", "import django\nsetdefault('DJANGO_SETTINGS_MODULE', 'shop.settings')");
const MODULE: (&str, &str) = ("go.mod", "module example.com/shop/v2\ngo 1.27.1");

/// Files by their paths.
pub(crate) struct Files<'a>(pub(crate) &'a [(&'a str, &'a str)]);

impl Folder for Files<'_> {
    fn read(&self, path: &str) -> Result<Entry, ReadError> {
        let prefix = if path == "." { String::new() } else { format!("{path}/") };
        let below = self.0.iter().filter_map(|(name, _)| name.strip_prefix(&prefix)?.split('/').next());
        let names: BTreeSet<String> = below.map(str::to_owned).collect();
        Ok(match self.0.iter().find(|(name, _)| *name == path) {
            Some((_, text)) if text.len() > FILE_BYTES => {
                return Err(ReadError::Io(std::io::Error::other("too large")));
            }
            Some((_, text)) => Entry::File { bytes: text.as_bytes().to_vec(), is_executable: false },
            None if names.is_empty() => Entry::Missing,
            None => Entry::Directory(names.into_iter().collect()),
        })
    }

    fn variable(&self, _: &str) -> Option<String> {
        None
    }
}

/// Each wanted text appears; one that begins with `!` does not.
#[track_caller]
pub(crate) fn check(output: &str, wanted: &[&str]) {
    for text in wanted {
        let is_right = text.strip_prefix('!').map_or(output.contains(text), |text| !output.contains(text));
        assert!(is_right, "{text}\n\n{output}");
    }
}

pub(crate) fn output(files: Project<'_>) -> String {
    generate_dockerfile(&Files(files), "", &Settings::default())
        .map_or_else(|error| format!("error: {error}"), |it| it.dockerfile)
}

fn package(dependencies: &str) -> String {
    let entries: Vec<_> = dependencies.split(' ').map(|name| format!(r#""{name}":"1""#)).collect();
    format!(r#"{{"scripts":{{"build":"b"}},"dependencies":{{{}}}}}"#, entries.join(","))
}

#[test]
fn dockerfiles_match_golden_files() {
    let pyproject = ("pyproject.toml", "[project]\nrequires-python = '>=3.11, <3.14'\n[build-system]");
    let cases: [(_, Project<'_>); 6] = [
        ("vite", &[VITE, PAGE, ("pnpm-lock.yaml", "")]),
        ("next", &[("package.json", &package("next")), LOCK]),
        ("express", &[SERVER, LOCK]),
        ("django", &[MANAGE, ("requirements.txt", "Django==6.1")]),
        ("fastapi", &[pyproject, ("uv.lock", ""), ("src/shop/main.py", "api = FastAPI()")]),
        ("go", &[MODULE, ("cmd/shop/a.go", "package main"), ("cmd/seed/a.go", "package main")]),
    ];
    for (name, files) in cases {
        let path = format!("{}/src/golden/{name}.txt", env!("CARGO_MANIFEST_DIR"));
        holdfast_golden::assert_file(path, &output(files));
    }
}

#[test]
fn adapter_of_sveltekit_is_installed_before_the_source_is_copied() {
    let text = output(&[("package.json", &package("vite @sveltejs/kit @sveltejs/adapter-auto"))]);
    let (before_source, _) = text.split_once("COPY --chown=node:node . .").expect("the source is copied");
    let (_, with_variable) = before_source.split_once("ARG GCP_BUILDPACKS=1").expect("the adapter is chosen");
    check(with_variable, &[r#"RUN node -e 'import("@sveltejs/adapter-auto")"#]);
}

#[test]
fn adapters_decide_between_site_and_server() {
    for (dependencies, wanted) in [
        ("vite @sveltejs/kit @sveltejs/adapter-auto", r#"CMD ["node", "build"]"#),
        ("@sveltejs/kit @sveltejs/adapter-static", "for folder in build;"),
        ("@sveltejs/kit @sveltejs/adapter-vercel", "error: SvelteKit's adapter"),
        ("astro", "for folder in dist;"),
        ("astro @astrojs/node", "entry.mjs"),
    ] {
        check(&output(&[("package.json", &package(dependencies))]), &[wanted]);
    }
}

#[test]
fn declarations_are_followed() {
    let large = " ".repeat(crate::FILE_BYTES + 1);
    let factory = ("blog/__init__.py", "def create_app():\n  app = Flask(__name__)");
    let cases: &[(Project<'_>, _)] = &[
        (&[SERVER, (".nvmrc", "lts/jod")], "node:22-trixie-slim"),
        (&[SERVER, (".tool-versions", "nodejs 20.1.0")], "node:20.1.0-slim"),
        (&[SERVER, ("yarn.lock", &large)], "yarn install --frozen-lockfile"),
        (&[SERVER, ("yarn.lock", "__metadata:")], "cli-dist@4"),
        (&[SERVER, ("Procfile", "worker: a\nweb: npm start")], r#"["node", "./bin/www"]"#),
        (&[("package.json", r#"{"packageManager":"pnpm@9.1.0+sha"}"#), ("app.js", "")], "pnpm@9.1.0 "),
        (&[("package.json", r#"{"scripts":{"start":"tsx a"},"devDependencies":{"tsx":"4"}}"#)], "!--omit"),
        (&[MANAGE, ("runtime.txt", "python-3.12.4")], "python:3.12.4-slim"),
        (&[MANAGE, ("requirements.txt", "whitenoise")], "--noinput && exec gunicorn"),
        (&[("requirements.txt", "flask"), factory], "'blog:create_app()'"),
    ];
    for (files, wanted) in cases {
        check(&output(files), &[wanted]);
    }
    assert!(
        generate_dockerfile(&Files(&[("apps/web/index.html", "")]), "apps/web", &Settings::default()).is_ok()
    );
}

#[test]
fn refusals_name_the_way_on() {
    let cases: &[(Project<'_>, _)] = &[
        (&[("README", "")], "no file of a project"),
        (&[("package.json", r#"{"packageManager":"cnpm@9"}"#), ("app.js", "")], "use npm"),
        (&[("package.json", "[]")], "image.build.start_command"),
        (&[("requirements.txt", "")], "Procfile"),
        (&[MODULE, ("cmd/a/a.go", "package main"), ("cmd/b/b.go", "package main")], r#"start_command = "a""#),
    ];
    for (files, wanted) in cases {
        check(&output(files), &["error: ", wanted]);
    }
}

#[test]
fn project_values_cannot_add_instructions() {
    let cases: &[(Project<'_>, _)] = &[
        (&[("package.json", r#"{"scripts":{"start":"a\"\nRUN b"}}"#)], r#""a\"\nRUN b"]"#),
        (&[("package.json", r#"{"packageManager":"pnpm@9\nRUN b"}"#), ("app.js", "")], "error: "),
        (&[SERVER, (".nvmrc", "22 AS b")], "error: "),
        (&[MODULE, ("cmd/a;b/a.go", "package main")], "error: "),
    ];
    for (files, wanted) in cases {
        check(&output(files), &[wanted, "!\nRUN b"]);
    }
    let declared = declare_build_args(&output(&[VITE, PAGE]), ["VITE_A", "a\nRUN b"]);
    check(&declared, &["\nARG VITE_A\nCOPY", "!RUN b"]);
}

#[test]
fn ranges_choose_the_preferred_line() {
    for (range, wanted) in
        [(">= 18", "24"), ("^20.19 || ^22.12", "22"), ("18.x", "18"), ("18 - 22", "22"), (">24", "26")]
    {
        assert_eq!(choose_version(range, "24 26 22").as_deref(), Some(wanted), "{range}");
    }
    for (range, wanted) in
        [("~=3.11", "3.14"), ("~=3.11.2", "3.11"), ("==3.12.*", "3.12"), (">=3.9,<4", "3.14")]
    {
        assert_eq!(choose_version(range, "3.14 3.13").as_deref(), Some(wanted), "{range}");
    }
}

#[test]
fn last_command_replaces_the_shell() {
    assert_eq!(with_exec("a && B=1 c"), "a && exec env B=1 c");
    for script in ["a; b", "a | b", "exec a", "a 'b && c'", "(a)"] {
        assert_eq!(with_exec(script), script);
    }
}
