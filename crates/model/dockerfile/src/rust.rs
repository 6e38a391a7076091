//! Rust: a binary of a package or of a workspace.
//!
//! The downloaded crates and the directory `target` are caches of the builder, so a changed line compiles only the
//! project's own packages.

mod crates;
mod toolchain;

use super::{
    compiled::{
        Build, Libraries,
        code::Code,
        commands::{
            declared_build, declared_start, default_program, option_value, several_programs,
            with_program_names,
        },
    },
    error::GenerateError,
    generated::Generated,
    source::Source,
    syntax::system_packages,
};
use crates::{Package, Workspace, lookup, text_at};
use toolchain::{Toolchain, locked_versions};

/// A crate with which a program serves HTTP.
struct Framework {
    name: &'static str,
    /// The start of the project's description.
    title: &'static str,
    /// The variables that make it listen on all addresses and on the usual port.
    env: &'static [&'static str],
}

const FRAMEWORKS: [Framework; 7] = [
    Framework { name: "rocket", title: "a Rocket app", env: &["ROCKET_ADDRESS=0.0.0.0", "ROCKET_PORT=8080"] },
    Framework { name: "actix-web", title: "an Actix Web app", env: &[] },
    Framework { name: "axum", title: "an Axum app", env: &[] },
    Framework { name: "warp", title: "a warp app", env: &[] },
    Framework { name: "poem", title: "a Poem app", env: &[] },
    Framework { name: "salvo", title: "a Salvo app", env: &[] },
    Framework { name: "tide", title: "a Tide app", env: &[] },
];

/// The crates of programs that are no servers by themselves, with what the user can do.
const UNSUPPORTED: [(&str, &str); 5] = [
    ("tauri", "it is a desktop app; deploy its web part with `image.build.language = \"node\"`"),
    ("shuttle-runtime", "it starts only on Shuttle; give it a `main` that listens on PORT"),
    ("lambda_http", "it starts only on AWS Lambda; give it a `main` that listens on PORT"),
    ("yew", "it is built for the browser; build it with Trunk, and deploy the result with `--dir dist`"),
    ("dioxus", "it is built with `dx`; add a Dockerfile"),
];

/// The packages of Debian that crates need for the build. A project without a lock file shows only the first crate of a
/// chain, such as `reqwest`.
const BUILD_PACKAGES: [(&str, &str); 8] = [
    ("openssl-sys openssl native-tls reqwest", "libssl-dev pkg-config"),
    ("pq-sys diesel", "libpq-dev"),
    ("mysqlclient-sys", "libmariadb-dev-compat libmariadb-dev pkg-config"),
    ("libsqlite3-sys rusqlite", "libsqlite3-dev"),
    ("openssl-src tikv-jemalloc-sys", "make perl"),
    ("cmake", "cmake g++ make"),
    ("clang-sys", "libclang-dev"),
    ("prost-build", "libprotobuf-dev protobuf-compiler"),
];
/// The packages of Debian that crates need at run time. The image has OpenSSL already, but not its link to the trusted
/// certificates.
const RUNTIME_PACKAGES: [(&str, &str); 4] = [
    ("openssl-sys openssl native-tls reqwest", "openssl"),
    ("pq-sys diesel", "libpq5"),
    ("mysqlclient-sys", "libmariadb3"),
    ("libsqlite3-sys rusqlite", "libsqlite3-0"),
];

const MOUNTS: [&str; 3] = [
    "--mount=type=cache,target=/usr/local/cargo/registry",
    "--mount=type=cache,target=/usr/local/cargo/git",
    "--mount=type=cache,target=/app/target,sharing=locked",
];

/// Cargo compares only the times of files, and a copied file may be older than the cache although it has changed. The
/// cache may also have binaries that the project no longer has.
const PREPARE: &str = "find . -path ./target -prune -o -type f -exec touch {} +
find target -maxdepth 3 -type f -regex \".*/release/[^/.]*\" -delete";
const COLLECT: &str = "find target -maxdepth 3 -type f -regex \".*/release/[^/.]*\" -exec cp {} /out/ \\;\n";

/// Generates a Dockerfile for a project with a `Cargo.toml`.
pub(super) fn generate(source: &Source<'_>) -> Result<Generated, GenerateError> {
    let workspace = Workspace::read(source)?;
    let code = Code::read(source, ".rs");
    check_can_compile(source, &workspace, &code)?;

    let start = start_command(source, &workspace)?;
    let packages = needed_packages(source, &workspace, &start)?;
    let framework = packages.iter().find_map(|package| framework_of(package));

    // A lock file that is too large to read only costs the hints that it has.
    let lock = source.text("Cargo.lock").unwrap_or_default();
    let toolchain = Toolchain::choose(source, &workspace, &lock)?;

    let mut evidence = vec!["Cargo.toml".to_owned()];
    evidence.extend(toolchain.file.map(str::to_owned));
    let mut notes: Vec<String> = toolchain.note.iter().cloned().collect();

    let mut setup = system_packages(&BUILD_PACKAGES, |name| has_crate(&workspace, &lock, name));
    setup += &toolchain.instructions();
    setup += "ENV CARGO_TARGET_DIR=/app/target SQLX_OFFLINE=true\n";
    if !source.has("Cargo.lock") {
        setup += "ENV CARGO_RESOLVER_INCOMPATIBLE_RUST_VERSIONS=fallback\n";
        notes.push("there is no Cargo.lock, so versions can change between builds; commit that file".into());
    }

    let mut runtime_setup = system_packages(&RUNTIME_PACKAGES, |name| has_crate(&workspace, &lock, name));
    runtime_setup += "# A Procfile may name a program by the path at which Cargo leaves it.\n";
    runtime_setup += "RUN mkdir /app/target && ln -s ../bin /app/target/release\n";

    let title = framework.map_or("a Rust program", |framework| framework.title);
    let version_name = toolchain.channel.as_ref().unwrap_or(&toolchain.version);
    let build = Build {
        language: "rust",
        description: format!("{title}, built with Rust {version_name}"),
        image: toolchain.image(),
        version: toolchain.version,
        evidence,
        notes,
        code: &code,
        libraries: libraries(&workspace),
        setup,
        mounts: MOUNTS.to_vec(),
        prepare: Some(PREPARE),
        command: build_command(source, &workspace, &packages),
        collect: COLLECT,
        sources: "*.rs Cargo.toml Cargo.lock ./target ./vendor",
        missing_paths: Vec::new(),
        runtime_setup,
        env: framework.map(|framework| framework.env.to_vec()).unwrap_or_default(),
        start,
    };
    let mut generated = build.generate(source)?;

    // With private cookies, a release build of Rocket does not start without a key.
    if workspace.has_feature("rocket", "secrets") {
        generated.needs.generated_secrets.insert("ROCKET_SECRET_KEY".into());
        generated.needs.env.insert("ROCKET_SECRET_KEY".into(), "${secrets.ROCKET_SECRET_KEY}".into());
    }
    Ok(generated)
}

/// Whether the project has a binary that can run on a server.
pub(super) fn has_program(source: &Source<'_>) -> bool {
    Workspace::read(source).is_ok_and(|workspace| !runnable_packages(&workspace).is_empty())
}

/// Whether the project has a binary that uses a known web framework.
pub(super) fn has_server(source: &Source<'_>) -> bool {
    let Ok(workspace) = Workspace::read(source) else { return false };
    runnable_packages(&workspace).into_iter().any(|package| framework_of(package).is_some())
}

fn framework_of(package: &Package) -> Option<&'static Framework> {
    FRAMEWORKS.iter().find(|framework| package.depends_on(framework.name))
}

fn has_crate(workspace: &Workspace, lock: &str, name: &str) -> bool {
    if lock.is_empty() {
        return workspace.depends_on(name);
    }
    // The lock file shows whether these really use their library.
    !["reqwest", "diesel"].contains(&name) && !locked_versions(lock, name).is_empty()
}

/// Why the binaries of a package cannot be built or run here.
fn refusal(package: &Package) -> Option<GenerateError> {
    let path = package.path.clone();
    if package.depends_on("leptos") {
        let has_server = framework_of(package).is_some();
        let advice = if has_server {
            "it is built with cargo-leptos; add the Dockerfile from the Leptos book"
        } else {
            "it is built for the browser; build it with Trunk, and deploy the result with `--dir dist`"
        };
        return Some(GenerateError::UnsupportedCrate { path, name: "leptos", advice });
    }

    let (name, advice) = UNSUPPORTED.into_iter().find(|(name, _)| package.depends_on(name))?;
    Some(GenerateError::UnsupportedCrate { path, name, advice })
}

fn runnable_packages(workspace: &Workspace) -> Vec<&Package> {
    let with_binaries = workspace.packages.iter().filter(|package| !package.binaries.is_empty());
    with_binaries.filter(|package| refusal(package).is_none()).collect()
}

fn check_can_compile(source: &Source<'_>, workspace: &Workspace, code: &Code) -> Result<(), GenerateError> {
    let is_root = workspace.manifest.contains_key("workspace");
    if !is_root && workspace.packages.iter().any(Package::inherits) {
        return Err(GenerateError::CargoWorkspaceMember);
    }

    if runnable_packages(workspace).is_empty() {
        return Err(workspace.packages.iter().find_map(refusal).unwrap_or(GenerateError::NoRustBinary));
    }

    let checks_queries = ["query!(", "query_as!(", "query_scalar!("].iter().any(|call| code.has_call(call));
    let has_answers =
        code.paths.iter().any(|path| path.ends_with(".sqlx") || path.ends_with("sqlx-data.json"));
    if workspace.depends_on("sqlx") && checks_queries && !has_answers && declared_build(source).is_none() {
        return Err(GenerateError::UnpreparedSqlx);
    }
    Ok(())
}

fn start_command(source: &Source<'_>, workspace: &Workspace) -> Result<String, GenerateError> {
    let packages = runnable_packages(workspace);
    let binaries = binaries_of(&packages);

    // Among several packages, the servers come before the tools.
    let servers: Vec<&Package> =
        packages.iter().copied().filter(|package| framework_of(package).is_some()).collect();
    let default = default_binary(source, if servers.is_empty() { &packages } else { &servers });

    let Some(command) = declared_start(source) else {
        return default.map(str::to_owned).ok_or_else(|| several_programs(&binaries));
    };
    let Some((before, arguments)) = command.rsplit_once("cargo run") else {
        if declared_build(source).is_some() {
            return Ok(command.to_owned());
        }
        return Ok(with_program_names(source, command, &binaries, default));
    };

    // The image has no Cargo, so the binary runs that Cargo would have run.
    let (options, own_arguments) = arguments.split_once(" -- ").unwrap_or((arguments, ""));
    let package_name = option_value(options, &["-p", "--package"]);
    let named_package = packages.iter().find(|package| Some(package.name.as_str()) == package_name);
    let package_default = named_package.and_then(|package| default_binary(source, &[package]));
    let binary = option_value(options, &["--bin"]).or(package_default).or(default);
    let binary = binary.ok_or_else(|| several_programs(&binaries))?;
    Ok(format!("{before}{binary} {own_arguments}").trim_end().to_owned())
}

fn binaries_of<'w>(packages: &[&'w Package]) -> Vec<&'w str> {
    packages.iter().flat_map(|package| &package.binaries).map(String::as_str).collect()
}

fn default_binary<'w>(source: &Source<'_>, packages: &[&'w Package]) -> Option<&'w str> {
    let own_choice = match packages {
        [only] => Some(text_at(&only.manifest, "package.default-run").unwrap_or(&only.name)),
        _ => None,
    };
    default_program(source, &binaries_of(packages), own_choice)
}

/// The packages whose binaries the start command or the Procfile names. If they name none, all may be needed.
fn needed_packages<'w>(
    source: &Source<'_>,
    workspace: &'w Workspace,
    start: &str,
) -> Result<Vec<&'w Package>, GenerateError> {
    let mut commands = start.to_owned();
    for line in source.text("Procfile")?.lines() {
        commands += &format!(" {}", line.split_once(':').unwrap_or_default().1);
    }
    let words: Vec<&str> = commands.split([' ', '/', ';']).collect();

    let all = runnable_packages(workspace);
    let mut named = all.clone();
    named.retain(|package| package.binaries.iter().any(|binary| words.contains(&binary.as_str())));
    Ok(if named.is_empty() { all } else { named })
}

/// The user's build command, followed by the usual one unless the user's has compiled the programs.
fn build_command(source: &Source<'_>, workspace: &Workspace, packages: &[&Package]) -> String {
    let mut usual = "cargo build --release".to_owned();
    if lookup(&workspace.manifest, "workspace.members").is_some() {
        for package in packages {
            usual += &format!(" --package {}", package.name);
        }
    }
    if let Some(features) = declared_start(source).and_then(cargo_run_features) {
        usual += &format!(" --features {features}");
    }

    match declared_build(source) {
        Some(command) if command.contains("cargo build") && command.contains("--release") => {
            command.to_owned()
        }
        Some(command) => format!("{command} && {usual}"),
        None => usual,
    }
}

fn cargo_run_features(command: &str) -> Option<&str> {
    let options = command.rsplit_once("cargo run")?.1.split(" -- ").next()?;
    option_value(options, &["-F", "--features"])
}

fn libraries(workspace: &Workspace) -> Libraries {
    let toolkits = ["sqlx", "diesel", "diesel-async"];
    Libraries {
        has_postgres: workspace.depends_on("postgres tokio-postgres deadpool-postgres")
            || toolkits.iter().any(|name| workspace.has_feature(name, "postgres"))
            || workspace.has_feature("sea-orm", "sqlx-postgres"),
        has_sqlite: workspace.depends_on("rusqlite")
            || toolkits.iter().any(|name| workspace.has_feature(name, "sqlite"))
            || workspace.has_feature("sea-orm", "sqlx-sqlite"),
        has_dotenv: workspace.depends_on("dotenv dotenvy"),
    }
}

#[cfg(test)]
mod tests;
