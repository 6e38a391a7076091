//! Go: the main package in the module's root, and those in `cmd`.

use super::{
    compiled::{
        Build, Libraries,
        code::{Code, File},
        commands::{
            declared_build, declared_start, default_program, option_value, several_programs,
            with_program_names,
        },
        frontend::is_missing,
    },
    error::GenerateError,
    folder::resolve,
    generated::Generated,
    source::{Source, lines},
    syntax::{is_word, system_packages},
    versions::{tool_version, version_numbers},
};

/// The oldest Go 1.x that is used. It compiles an older module with the semantics that its `go.mod` declares.
const MINOR_MIN: u32 = 26;
/// The oldest Go 1.x that has an image for Debian 13.
const TRIXIE_MINOR_MIN: u32 = 24;

/// Where a main package is looked for if there is none in the root or in `cmd`.
const OTHER_MAIN_DIRECTORIES: &str = "server src app api backend";
/// The embedded paths whose presence is checked.
const EMBEDDED_MAX: usize = 64;

/// The modules that have parts in C, and need `CGO_ENABLED=1`.
const CGO_MODULES: &str = "mattn/go-sqlite3 marcboeker/go-duckdb duckdb/duckdb-go confluentinc/confluent-kafka-go \
                           tursodatabase/go-libsql chai2010/webp h2non/bimg davidbyttow/govips";
/// The packages of Debian that modules need for the build.
const BUILD_PACKAGES: [(&str, &str); 1] = [("h2non/bimg davidbyttow/govips", "libvips-dev")];
/// The packages of Debian that modules need at run time.
const RUNTIME_PACKAGES: [(&str, &str); 1] = [("h2non/bimg davidbyttow/govips", "libvips42t64")];
/// The variables that put a framework into its mode for production.
const PRODUCTION_VARIABLES: [(&str, &str); 4] = [
    ("gin-gonic/gin", "GIN_MODE=release"),
    ("gobuffalo/buffalo", "GO_ENV=production ADDR=0.0.0.0"),
    ("beego/beego", "BEEGO_RUNMODE=prod"),
    ("gopkg.in/macaron.v1", "MACARON_ENV=production"),
];
const POSTGRES_MODULES: &str = "lib/pq jackc/pgx driver/postgres driver/pgdriver";
const SQLITE_MODULES: &str =
    "mattn/go-sqlite3 modernc.org/sqlite glebarez/sqlite ncruces/go-sqlite3 driver/sqlite";
/// The package through which version 1 of GORM loads its driver, which is then only an indirect dependency.
const OLD_GORM_SQLITE: &str = "github.com/jinzhu/gorm/dialects/sqlite";
const DOTENV_MODULES: &str = "joho/godotenv";

/// A main package.
struct Program {
    /// The path of the package, as in `./cmd/shop`.
    package: String,
    name: String,
}

/// The contents of `go.mod`.
struct Module(String);

/// Generates a Dockerfile that builds all main packages of a Go module, and runs one of them.
pub(super) fn generate(source: &Source<'_>) -> Result<Generated, GenerateError> {
    let module = Module(source.text("go.mod")?);
    let module_name = module.program_name().ok_or(GenerateError::NoGoModule)?;
    let version = go_version(source, &module)?;
    let programs = programs(source, module_name);
    let start = start_command(source, &programs, module_name)?;
    let code = Code::read(source, ".go");

    let mut setup = system_packages(&BUILD_PACKAGES, |path| module.requires(path));
    let mut mounts = vec!["--mount=type=cache,target=/root/.cache/go-build"];
    // The modules cannot be downloaded before the source is copied if some of them are a part of it.
    if source.has("go.work") || module.0.contains("=> .") {
        mounts.push("--mount=type=cache,target=/go/pkg/mod");
    } else if !source.has("vendor") {
        setup += "# The modules are downloaded again only when these files change.\n";
        setup += "COPY go.* ./\nRUN go mod download\n";
    }

    let mut steps = Vec::new();
    if let Some(version) = missing_templ_version(source, &module, &code) {
        setup += &format!("RUN GOBIN=/usr/local/bin go install github.com/a-h/templ/cmd/templ@{version}\n");
        steps.push("templ generate".to_owned());
    }
    steps.extend(build_steps(source, &programs));

    let has_c = module.requires_any(CGO_MODULES) || code.files.iter().any(imports_c);
    setup += &format!("ENV CGO_ENABLED={} GOBIN=/out\n", u8::from(has_c));

    let mut evidence = vec!["go.mod".to_owned()];
    if source.settings.start_command.is_none() && source.procfile_command.is_some() {
        evidence.push("Procfile".into());
    }

    let is_old = minor_of(&version).is_some_and(|minor| minor < TRIXIE_MINOR_MIN);
    let variant = if is_old { "" } else { "-trixie" };
    let frameworks = PRODUCTION_VARIABLES.iter().filter(|(path, _)| module.requires(path));
    let build = Build {
        language: "go",
        description: format!("a Go program, built with Go {version}"),
        image: format!("docker.io/library/golang:{version}{variant}"),
        version,
        evidence,
        notes: Vec::new(),
        code: &code,
        libraries: Libraries {
            has_postgres: module.uses_any(POSTGRES_MODULES),
            has_sqlite: module.uses_any(SQLITE_MODULES) || code.has_literal(OLD_GORM_SQLITE),
            has_dotenv: module.uses_any(DOTENV_MODULES),
        },
        setup,
        mounts,
        prepare: None,
        command: steps.join(" && "),
        collect: "",
        sources: "*.go *.templ go.mod go.sum go.work* ./vendor",
        missing_paths: missing_embedded_paths(source, &code),
        runtime_setup: system_packages(&RUNTIME_PACKAGES, |path| module.requires(path)),
        env: frameworks.map(|(_, variables)| *variables).collect(),
        start,
    };
    build.generate(source)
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

    if packages.is_empty() {
        packages.extend(source.existing_paths(OTHER_MAIN_DIRECTORIES).iter().map(|name| format!("./{name}")));
        packages.retain(|package| is_main(source, package));
    }
    packages
}

fn is_main(source: &Source<'_>, package: &str) -> bool {
    let files = source.children(package, ".go");
    let mut texts =
        files.iter().filter(|path| !path.ends_with("_test.go")).filter_map(|path| source.text(path).ok());
    // A file with a build constraint may be a generator beside a library.
    let code = texts.find(|code| !code.contains("//go:build ")).unwrap_or_default();
    lines(&code).any(|line| line.split_whitespace().take(2).eq(["package", "main"]))
}

/// Go names the root package's program after the module, and every other program after its directory.
fn programs(source: &Source<'_>, module_name: &str) -> Vec<Program> {
    let mut programs = Vec::new();
    for package in main_packages(source) {
        let name = package.rsplit_once('/').map_or(module_name, |(_, directory)| directory).to_owned();
        programs.push(Program { package, name });
    }
    programs
}

/// The user's build command, followed by the usual one unless the user's has compiled the programs.
fn build_steps(source: &Source<'_>, programs: &[Program]) -> Vec<String> {
    let declared = declared_build(source).unwrap_or_default();
    let mut steps = Vec::new();
    if !declared.is_empty() {
        steps.push(declared.to_owned());
    }

    if !programs.is_empty() && !declared.contains("go build") && !declared.contains("go install") {
        let packages: Vec<&str> = programs.iter().map(|program| program.package.as_str()).collect();
        steps.push(format!("go build -trimpath -o /out/ {}", packages.join(" ")));
    }
    steps
}

fn start_command(
    source: &Source<'_>,
    programs: &[Program],
    module_name: &str,
) -> Result<String, GenerateError> {
    let build_command = declared_build(source);
    if programs.is_empty() && build_command.is_none() {
        return Err(GenerateError::NoGoProgram);
    }
    let names: Vec<&str> = programs.iter().map(|program| program.name.as_str()).collect();
    let default = default_program(source, &names, Some(module_name));

    // The user's own `go build` leaves its program among the files of the project.
    let own_build = build_command.and_then(|command| command.rsplit_once("go build"));
    let own_output = own_build.map(|(_, arguments)| option_value(arguments, &["-o"]).unwrap_or("./"));
    let built_path = match (own_output, default) {
        (Some(path), _) if !path.ends_with('/') => Some(format!("./{}", resolve("", path))),
        (Some(directory), Some(name)) => Some(format!("./{}", resolve(directory, name))),
        _ => None,
    };

    if let Some(command) = declared_start(source) {
        if let Some((before, arguments)) = command.rsplit_once("go run ") {
            return Ok(format!("{before}{}", compiled_run(arguments, programs, built_path.as_deref())?));
        }
        if build_command.is_some() {
            return Ok(command.to_owned());
        }
        return Ok(with_program_names(source, command, &names, default));
    }

    match built_path.as_deref().or(default) {
        Some(program) => Ok(program.to_owned()),
        None if names.is_empty() => Err(GenerateError::NoGoProgram),
        None => Err(several_programs(&names)),
    }
}

/// The command that does what `go run` does with these arguments. The image has no compiler.
fn compiled_run(
    arguments: &str,
    programs: &[Program],
    built_path: Option<&str>,
) -> Result<String, GenerateError> {
    let words: Vec<&str> = arguments.split_whitespace().skip_while(|word| word.starts_with('-')).collect();
    let target = words.first().copied().unwrap_or_default();
    let package = if target.ends_with(".go") { resolve(target, "..") } else { resolve("", target) };

    let program = programs.iter().find(|program| resolve("", &program.package) == package);
    let name =
        built_path.or(program.map(|program| program.name.as_str())).ok_or(GenerateError::NoGoProgram)?;

    let mut command = vec![name];
    command.extend(words.iter().skip(1).skip_while(|word| word.ends_with(".go")));
    Ok(command.join(" "))
}

/// The user's version, or else the newest Go 1.x that the project declares anywhere. That is at least the version of
/// the deployed image or, without one, [`MINOR_MIN`].
fn go_version(source: &Source<'_>, module: &Module) -> Result<String, GenerateError> {
    if let Some(declared) = &source.settings.version {
        let numbers: Vec<String> =
            version_numbers(declared.trim_start_matches("go")).iter().map(u32::to_string).collect();
        if numbers.len() < 2 {
            let file = "`image.build.version`";
            return Err(GenerateError::UnknownVersion { image: "golang", declared: declared.clone(), file });
        }
        return Ok(numbers.join("."));
    }

    let deployed = source.settings.deployed.as_ref().and_then(|image| image.version_of("go"));
    let mut newest = deployed.and_then(minor_of).unwrap_or(MINOR_MIN);

    let tool = tool_version(source, &["golang", "go"])?;
    for declared in [module.directive("go "), module.directive("toolchain go"), tool.as_deref()] {
        if let Some(minor) = declared.and_then(minor_of) {
            newest = newest.max(minor);
        }
    }
    Ok(format!("1.{newest}"))
}

/// A file with a build constraint usually has an alternative that needs no C.
fn imports_c(file: &File) -> bool {
    lines(&file.text).any(|line| line == "import \"C\"") && !file.text.contains("//go:build ")
}

fn minor_of(version: &str) -> Option<u32> {
    version_numbers(version).get(1).copied()
}

/// The version of templ, if the project lacks the code that templ generates from its templates.
fn missing_templ_version<'m>(source: &Source<'_>, module: &'m Module, code: &Code) -> Option<&'m str> {
    let line = lines(&module.0).find(|line| line.contains("github.com/a-h/templ v"))?;
    let version = line.split_whitespace().find(|word| word.starts_with('v') && is_word(word))?;

    let template = code.paths.iter().find_map(|path| path.strip_suffix(".templ"))?;
    let is_generated = source.has(&format!("{template}_templ.go"));
    let is_called = declared_build(source).is_some_and(|command| command.contains("templ "));
    if is_generated && !is_called { None } else { Some(version) }
}

/// The paths of `go:embed` directives that the project lacks, because some step of its build writes them.
fn missing_embedded_paths(source: &Source<'_>, code: &Code) -> Vec<String> {
    let mut paths = Vec::new();
    for file in &code.files {
        // A file with a build constraint may not be compiled at all.
        if file.text.contains("//go:build ") {
            continue;
        }
        let directory = resolve(&file.path, "..");
        for patterns in file.text.lines().filter_map(|line| line.trim().strip_prefix("//go:embed ")) {
            for pattern in patterns.split_whitespace() {
                let parts = pattern.trim_start_matches("all:").split('/');
                let fixed_parts: Vec<&str> = parts.take_while(|part| is_word(part)).collect();
                paths.push(resolve(&directory, &fixed_parts.join("/")));
            }
        }
    }

    paths.sort();
    paths.dedup();
    paths.truncate(EMBEDDED_MAX);
    paths.retain(|path| path != "." && is_missing(source, path));
    paths
}

impl Module {
    /// The rest of the first line that begins with `keyword`.
    fn directive(&self, keyword: &str) -> Option<&str> {
        lines(&self.0).find_map(|line| line.strip_prefix(keyword))
    }

    /// Go names a program after the last part of its import path that is not a major version.
    fn program_name(&self) -> Option<&str> {
        let import_path = self.directive("module ")?.split_whitespace().next()?;
        let name = import_path.rsplit('/').find(|part| !is_major_version(part))?;
        is_word(name).then_some(name)
    }

    /// Whether the path of a direct or indirect dependency has this part.
    fn requires(&self, part: &str) -> bool {
        self.0.contains(part)
    }

    fn requires_any(&self, parts: &str) -> bool {
        parts.split(' ').any(|part| self.requires(part))
    }

    /// Whether the path of a direct dependency has one of these parts. A file that was never tidied marks all of its
    /// dependencies as indirect.
    fn uses_any(&self, parts: &str) -> bool {
        let mut direct: Vec<&str> = lines(&self.0).filter(|line| line.contains(" v")).collect();
        if direct.iter().any(|line| !line.ends_with("// indirect")) {
            direct.retain(|line| !line.ends_with("// indirect"));
        }
        direct.iter().any(|line| parts.split(' ').any(|part| line.contains(part)))
    }
}

fn is_major_version(part: &str) -> bool {
    part.strip_prefix('v').is_some_and(|number| number.parse::<u32>().is_ok())
}

#[cfg(test)]
mod tests;
