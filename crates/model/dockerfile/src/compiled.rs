//! What the templates of Go and Rust share: a stage compiles programs, and a small image runs them.
//!
//! Both stages work in `/app`, so a path that is compiled into a program stays valid. The image gets the programs in
//! `bin`, and every file of the project that is not a source, because no search finds all files that a program reads.

pub(crate) mod code;
pub(crate) mod commands;
pub(crate) mod frontend;
mod listening;
mod needs;

use super::{
    error::GenerateError,
    generated::{Generated, Start},
    source::Source,
    syntax::{ARGS_COMMENT, PORT, command_instruction, is_word, run_build, write_file},
};
use code::Code;
use frontend::Frontend;
use listening::PORT_LABEL;
pub(crate) use needs::Libraries;

/// The names that no program reads at run time, separated by spaces. Dotfiles are left out too.
const UNREAD_NAMES: &str = "node_modules testdata Dockerfile holdfast.toml";
/// The names that are also left out if the program serves its whole directory, unless its code names them.
const PRIVATE_NAMES: &str = "*.yaml *.yml *.toml *.ini *.conf *.env *.pem *.key *.db *.sqlite* *.sql *.sh *.md \
                             config.json Makefile Procfile";
/// The calls that serve the working directory, without their spaces.
const SERVES_DIRECTORY: [&str; 6] = [
    r#"http.Dir(".")"#,
    r#"http.Dir("./")"#,
    r#"Static("/",".")"#,
    r#"Static("/","./")"#,
    r#"ServeDir::new(".")"#,
    r#"Files::new("/",".")"#,
];

/// What a template knows about a project whose programs it compiles.
pub(crate) struct Build<'a> {
    /// The value of the label `holdfast.language`.
    pub language: &'static str,
    pub version: String,
    pub description: String,
    pub evidence: Vec<String>,
    pub notes: Vec<String>,
    pub code: &'a Code,
    pub libraries: Libraries,
    /// The image of the compiler.
    pub image: String,
    /// The instructions of the first stage that need none of the source.
    pub setup: String,
    /// The flags of `RUN` that keep caches between builds.
    pub mounts: Vec<&'static str>,
    /// The script that runs before the build, if one has to.
    pub prepare: Option<&'static str>,
    /// The script that compiles.
    pub command: String,
    /// The lines of a script that put the programs into `/out`, if the command does not.
    pub collect: &'static str,
    /// The patterns of the sources, separated by spaces. One with a slash is a path, and any other is a name.
    pub sources: &'static str,
    /// The paths that the program needs, and that the project lacks.
    pub missing_paths: Vec<String>,
    /// The instructions of the last stage that need root.
    pub runtime_setup: String,
    /// The variables of the image, each as `NAME=value`.
    pub env: Vec<&'static str>,
    pub start: String,
}

impl Build<'_> {
    /// Writes the Dockerfile, and works out what the app needs from its manifest.
    pub fn generate(mut self, source: &Source<'_>) -> Result<Generated, GenerateError> {
        if let Some(directory) = &source.settings.output_dir {
            return Err(GenerateError::OutputDirOfProgram { directory: directory.clone() });
        }

        self.missing_paths.extend(frontend::missing_paths(source, self.code));
        let frontend = Frontend::for_program(source, &self.missing_paths, &mut self.notes)?;
        if let Some(command) = frontend.as_ref().and_then(|frontend| frontend.build_command.as_ref()) {
            self.command = format!("{command} && {}", self.command);
        }

        let listening = listening::detect(source, self.code, &self.env, &self.start)?;
        self.notes.extend(listening.notes);
        if listening::takes_address_in_port(self.code) && !self.start.contains(' ') {
            self.start = format!("PORT=:$PORT {}", self.start);
        }

        let needs = needs::detect(source, self.code, &self.libraries, &mut self.notes);
        if self.serves_directory() {
            self.notes.push(
                "the program serves its whole directory, so the project's files and the program itself become \
                 public; sources, dotfiles and configuration that the code does not name are left out"
                    .into(),
            );
        }

        let mut env = vec![format!("PORT={}", listening.port), "PATH=/app/bin:$PATH".to_owned()];
        env.extend(self.env.iter().map(|variable| (*variable).to_owned()));
        env.extend(listening.env);

        let mut labels = format!("holdfast.language={} holdfast.version={}", self.language, self.version);
        if listening.port != PORT {
            labels += &format!(" {PORT_LABEL}={}", listening.port);
        }

        let directories: Vec<&str> = needs.volumes.values().map(String::as_str).collect();
        let stages = format!(
            "{build_stage}
FROM docker.io/library/debian:trixie-slim
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
RUN useradd --uid 1000 --create-home --home-dir /app app
{runtime_setup}USER app
WORKDIR /app
LABEL {labels}
ENV {env}
EXPOSE {port}
{command}COPY --from=build --chown=app:app /files/ ./
COPY --from=build /out/ bin/
",
            build_stage = self.build_stage(source, frontend.as_ref(), &directories),
            runtime_setup = self.runtime_setup,
            env = env.join(" "),
            port = listening.port,
            command = command_instruction(&self.start),
        );

        let mut generated = Generated::new(self.description, &stages, self.notes);
        generated.evidence = self.evidence;
        generated.evidence.extend(frontend.map(|frontend| frontend.file));
        generated.build_command = Some(self.command);
        generated.start = Start::Command(self.start);
        generated.own_image.has_sqlite = self.libraries.has_sqlite && needs.postgres_variable.is_none();
        generated.needs = needs;
        Ok(generated)
    }

    /// The stage that leaves the programs in `/out`, and the other files of the image in `/files`.
    fn build_stage(&self, source: &Source<'_>, frontend: Option<&Frontend>, volumes: &[&str]) -> String {
        let mut text = frontend.map(|frontend| frontend.stages.clone()).unwrap_or_default();
        text += &format!("FROM {} AS build\nWORKDIR /app\n{}", self.image, self.setup);
        if let Some(frontend) = frontend {
            text += &frontend.install;
        }

        let mut script = format!("{} && sh /collect.sh", self.command);
        if let Some(prepare) = self.prepare {
            text += &write_file("/prepare.sh", prepare);
            script = format!("sh /prepare.sh && {script}");
        }

        text += "# The image gets all files except these, because the program may read them.\n";
        text += &write_file("/collect.sh", &self.collect_script(source, volumes));
        text + ARGS_COMMENT + "COPY . .\n" + &run_build(source.settings, &self.mounts, &script) + "\n"
    }

    fn collect_script(&self, source: &Source<'_>, volumes: &[&str]) -> String {
        let mut script = format!("set -e; cd /app; mkdir -p /out /files\n{}", self.collect);
        if source.settings.deployed.is_none() {
            for path in self.missing_paths.iter().filter(|path| is_word(path)) {
                script +=
                    &format!("test -e {path} || {{ echo \"error: the build wrote no {path}\"; exit 1; }}\n");
            }
        }

        let mut patterns = format!(".?* {UNREAD_NAMES} {}", self.sources);
        if self.serves_directory() {
            patterns += &format!(" {PRIVATE_NAMES}");
        }
        let mut tests = Vec::new();
        for pattern in patterns.split_whitespace() {
            let test = if pattern.contains('/') { "-path" } else { "-name" };
            tests.push(format!("{test} \"{pattern}\""));
        }

        let mut exceptions = "! -name .well-known".to_owned();
        for name in self.named_private_files(source) {
            exceptions += &format!(" ! -path ./{name}");
        }

        script += &format!("find . \\( {} \\) {exceptions} -prune -o -print0 |\n", tests.join(" -o "));
        script += "  tar -c --null --no-recursion -T - | tar -x -C /files\n";

        // A volume takes its owner from the directory in the image.
        for path in volumes {
            script += &format!("mkdir -p /files{}\n", path.trim_start_matches("/app"));
        }
        // Many programs stop if `.env` is missing, although they get their variables from Holdfast.
        if self.libraries.has_dotenv {
            script += "touch /files/.env\n";
        }
        script
    }

    fn serves_directory(&self) -> bool {
        SERVES_DIRECTORY.iter().any(|call| self.code.has_call(call))
    }

    /// The files that would be left out, but whose paths are in the code.
    fn named_private_files(&self, source: &Source<'_>) -> Vec<String> {
        let serves_directory = self.serves_directory();
        let mut names = Vec::new();
        for name in source.list(".") {
            let is_left_out = name.starts_with('.') || serves_directory;
            let is_named = self.code.has_literal(&name) || self.code.has_literal(&format!("./{name}"));
            if is_left_out && is_named && is_word(&name) && name != ".env" {
                names.push(name);
            }
        }
        names
    }
}

#[cfg(test)]
pub(crate) mod testing;
