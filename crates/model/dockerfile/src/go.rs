//! Go: the main package in the module's root, and those in `cmd`.

use super::{
    error::GenerateError,
    generated::Generated,
    source::{Source, lines},
    syntax::{PORT, is_word, start_instructions},
    versions::{tool_version, version_numbers},
};

/// The oldest Go 1.x that is used. It compiles an older module with the semantics that its `go.mod` declares.
const MINOR_MIN: u32 = 26;

/// Generates a Dockerfile that builds all main packages of a Go module, and runs one of them.
pub(super) fn generate(source: &Source<'_>) -> Result<Generated, GenerateError> {
    let go_mod = source.text("go.mod")?;
    let minor = minor_version(source, &go_mod)?;
    let module_name = program_name(&go_mod).ok_or(GenerateError::NoGoModule)?;

    let packages = main_packages(source);

    // Go names the root package's program after the module, and every other program after its directory.
    let programs: Vec<&str> = packages
        .iter()
        .map(|path| match path.rsplit_once('/') {
            Some((_, directory)) => directory,
            None => module_name,
        })
        .collect();

    // Run the Procfile's command, or else a program with a usual name, or else the only program.
    let usual_program =
        [module_name, "server", "web", "api"].into_iter().find(|program| programs.contains(program));
    let preferred_command = source.procfile_command.as_deref().or(usual_program);
    let command = match (preferred_command, programs.as_slice()) {
        (_, []) => return Err(GenerateError::NoGoProgram),
        (Some(command), _) => command,
        (None, &[only_program]) => only_program,
        (None, &[first, ..]) => {
            return Err(GenerateError::SeveralGoPrograms { first: first.to_owned() });
        }
    };

    // Dependencies cannot be downloaded before the source is copied if they are vendored, or if a `replace` directive
    // points to a local directory.
    let has_local_dependencies = source.has("vendor") || go_mod.contains("=> .");
    let download = if has_local_dependencies {
        ""
    } else {
        "# The modules are downloaded again only when these files change.\nCOPY go.* ./\nRUN go mod download\n"
    };

    // This SQLite driver is written in C, so it needs `CGO_ENABLED=1`.
    let cgo = u8::from(go_mod.contains("github.com/mattn/go-sqlite3"));

    let mut assets = String::new();
    for name in source.existing_paths("templates views static public assets migrations") {
        assets.push_str(&format!("COPY --chown=app:app {name} {name}\n"));
    }

    let stages = format!(
        "FROM docker.io/library/golang:1.{minor}-trixie AS build
WORKDIR /src
{download}COPY . .
RUN --mount=type=cache,target=/root/.cache/go-build CGO_ENABLED={cgo} go build -trimpath -o /out/ {packages}

FROM docker.io/library/debian:trixie-slim
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
RUN useradd --uid 1000 --create-home --home-dir /app app
USER app
WORKDIR /app
ENV PORT={PORT} PATH=/app/bin:$PATH
{start}# Copy the files that the program reads at run time here.
{assets}COPY --from=build /out/ bin/
",
        packages = packages.join(" "),
        start = start_instructions(command),
    );
    Ok(Generated::new(format!("a Go program, built with Go 1.{minor}"), &stages, Vec::new()))
}

/// Whether the module has a main package.
pub(super) fn has_program(source: &Source<'_>) -> bool {
    !main_packages(source).is_empty()
}

/// By convention, main packages are in the root, in `cmd`, or in a directory directly below `cmd`.
fn main_packages(source: &Source<'_>) -> Vec<String> {
    let mut packages = vec![".".to_owned(), "./cmd".to_owned()];
    let any_suffix = "";
    packages.extend(source.children("./cmd", any_suffix));
    packages.retain(|package| is_main(source, package));
    packages
}

/// The rest of the first line of `go.mod` that begins with `keyword`.
fn directive<'a>(module: &'a str, keyword: &str) -> Option<&'a str> {
    lines(module).find_map(|line| line.strip_prefix(keyword))
}

/// The newest Go 1.x that the project declares anywhere, and at least [`MINOR_MIN`].
fn minor_version(source: &Source<'_>, module: &str) -> Result<u32, GenerateError> {
    let tool = tool_version(source, &["golang", "go"])?;

    let mut newest = MINOR_MIN;
    for declared in [directive(module, "go "), directive(module, "toolchain go"), tool.as_deref()] {
        if let Some(version) = declared
            && let Some(&minor) = version_numbers(version).get(1)
        {
            newest = newest.max(minor);
        }
    }
    Ok(newest)
}

/// Go names a program after the last part of its import path that is not a major version.
fn program_name(module: &str) -> Option<&str> {
    let import_path = directive(module, "module ")?.split_whitespace().next()?;
    let name = import_path.rsplit('/').find(|part| !is_major_version(part))?;
    is_word(name).then_some(name)
}

fn is_major_version(part: &str) -> bool {
    part.strip_prefix('v').is_some_and(|number| number.parse::<u32>().is_ok())
}

fn is_main(source: &Source<'_>, package: &str) -> bool {
    let files = source.children(package, ".go");
    let mut texts =
        files.iter().filter(|path| !path.ends_with("_test.go")).filter_map(|path| source.text(path).ok());
    // A file with a build constraint may be a generator beside a library.
    let code = texts.find(|code| !code.contains("//go:build ")).unwrap_or_default();
    lines(&code).any(|line| line.split_whitespace().take(2).eq(["package", "main"]))
}
