//! A folder without a Compose file: its own or a generated `Dockerfile`, and its `Procfile` if it has one.

use crate::{
    Entry, Input, Message, Translation, Translator,
    dockerfile_reader::read_dockerfile,
    name_of,
    passwords::has_word,
    toml_tree::{Key, Table, Toml},
    translated_service::Service,
    web_port::StatedPort,
    yaml::At,
};
use holdfast_dockerfile::{PROJECT_FILES, generate_dockerfile, with_exec};
use std::collections::BTreeMap;

/// Lines of a Procfile that are read; more than a valid manifest has.
const PROCESSES_MAX: usize = 256;

/// Translates a project without Compose files into a manifest, using its `Dockerfile` and `Procfile`. If the project
/// has no Dockerfile, one is generated. The process named `web` gets a public route.
pub(crate) fn translate(input: &Input<'_>) -> Result<Translation, Vec<Message>> {
    let mut translator = Translator::new(input);
    // The project has no Compose files. This call is needed only because it also reads the variables in `.env`.
    translator.load_compose_files();
    let compose_root = None;
    let app = translator.app_name(compose_root);

    // Every note and error needs a position. They all point to the first of these files that exists.
    let candidates = ["Dockerfile", "Containerfile"].iter().chain(PROJECT_FILES).chain(&["Procfile"]);
    let main_file = candidates.copied().find(|name| translator.exists(name)).unwrap_or("Dockerfile");
    let at = At::new(main_file, "");

    let dockerfile_name = if main_file == "Containerfile" { main_file } else { "Dockerfile" };
    let dockerfile = translator.read_if_exists(dockerfile_name);
    let procfile = translator.read_if_exists("Procfile");
    // If a Dockerfile exists but cannot be read, `translator.errors` has an error. No Dockerfile is generated then.
    let should_generate = dockerfile.is_none() && translator.errors.is_empty();
    let generated = if should_generate { translator.generate_dockerfile(&at) } else { None };

    let exposed = dockerfile.as_deref().or(generated.as_deref()).and_then(exposed_port);

    // In a generated image, the commands are run with `exec`, so that signals reach the app and not its shell.
    let to_script = if generated.is_some() { with_exec } else { str::to_owned };
    let mut services = match &procfile {
        Some(text) => translator.procfile_services(text, to_script),
        None => Vec::new(),
    };

    // Add a `web` process that runs the image's default command, unless the Procfile defines the processes. A generated
    // image always has a command, so it also gets that process if the Procfile has only tasks.
    let has_only_tasks = services.iter().all(|service| service.is_task);
    let needs_default_process = procfile.is_none() || (generated.is_some() && has_only_tasks);
    if needs_default_process {
        services.insert(0, Service::new(name_of("web"), &at));
    }

    let stated_port = match exposed {
        Some(port) if generated.is_none() && procfile.is_none() => StatedPort::WithCommand(port),
        Some(port) => StatedPort::InVariable(port),
        None => StatedPort::Unknown,
    };

    let mut tables = Vec::new();
    for service in &mut services {
        let is_web = service.name.as_str() == "web";
        if generated.is_none() {
            service.set("image.build", Toml::text("."), &at);
        } else if is_web {
            // The generated Dockerfile already has the Procfile's command for `web`.
            service.keys.retain(|key| key.name != "command");
        }
        let memory =
            Key::new("default_memory", Toml::text("512Mi"), &at).with_comment("`memory` sets a fixed cap");
        service.keys.push(memory);

        if is_web {
            translator.set_web_port(service, stated_port, &at);
            tables.push(Table::new("[[routes]]", vec![("process", Toml::text("web"))], &at));
        }
    }

    let has_dot_env_variables = !translator.variables.from_files.is_empty();
    if has_dot_env_variables {
        translator.note(
            &At::new(".env", ""),
            "not used without a Compose file; put variables into `env` of a manifest",
        );
    }
    if let Some(text) = generated {
        let keys = vec![("context", Toml::text(".")), ("dockerfile_inline", Toml::Text(text))];
        tables.push(Table::new("[image.build]", keys, &at));
    }
    translator.write(&app, &at, &services, &tables)
}

impl Translator<'_> {
    fn exists(&mut self, name: &str) -> bool {
        !matches!(self.read(name), Ok(Entry::Missing))
    }

    fn read_if_exists(&mut self, name: &str) -> Option<String> {
        if !self.exists(name) {
            return None;
        }
        self.read_text(&At::new(name, ""), name)
    }

    /// The text of a Dockerfile for the folder, if its project is recognised.
    fn generate_dockerfile(&mut self, at: &At) -> Option<String> {
        match generate_dockerfile(self.input.folder, "", &self.input.settings) {
            Ok(generated) => {
                self.note(at, generated.summary());
                for note in &generated.notes {
                    self.note(at, note);
                }
                return Some(generated.dockerfile);
            }
            // The processes of a Procfile are worth a manifest even without an image.
            Err(problem) if self.exists("Procfile") => {
                self.note(at, problem.to_string());
                self.note(at, "a Procfile names no image: add a Dockerfile, or replace `image.build` by `image = \"NAME\"`");
            }
            Err(problem) => self.refuse(at, problem.to_string()),
        }
        None
    }

    /// `script` turns the command of a line into the script for its shell.
    fn procfile_services(&mut self, text: &str, script: fn(&str) -> String) -> Vec<Service> {
        let mut services = Vec::new();
        let lines = text
            .lines()
            .map(str::trim)
            .zip(1..)
            .filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));
        for (line, number) in lines.take(PROCESSES_MAX) {
            let at = At::new("Procfile", "").on(number);
            let Some((name, command)) = line.split_once(':').filter(|(name, _)| !name.trim().contains(' '))
            else {
                self.refuse(&at, "expected NAME: COMMAND");
                continue;
            };

            let mut service = Service::new(name_of(name), &at);
            service.set("command", Toml::Words(vec!["sh".into(), "-c".into(), script(command.trim())]), &at);
            service.is_task = name == "release";
            if service.is_task {
                service.set("when", Toml::text("deploy"), &at);
            }
            services.push(service);
        }
        services
    }
}

/// Returns the first TCP port that the last stage of the Dockerfile in `text` exposes.
///
/// A stage without `EXPOSE` inherits the port of the stage that it is based on. If it is based on the image of a
/// well-known web server, it inherits port 80.
fn exposed_port(text: &str) -> Option<u16> {
    let instructions = read_dockerfile(text);
    let mut port_by_stage = BTreeMap::new();
    let mut variables = BTreeMap::new();

    // The next three variables describe the stage that is being read.
    let mut stage_name = "";
    let mut inherited_port = None;
    let mut own_port = None;

    for instruction in &instructions {
        let words: Vec<&str> = instruction.arguments.iter().map(String::as_str).collect();
        match (instruction.keyword.as_str(), words.as_slice()) {
            ("FROM", [image] | [image, _, _]) => {
                // A new stage begins. Save the port of the previous stage, which a later stage may inherit.
                port_by_stage.insert(stage_name, own_port.or(inherited_port));

                // The third word is the name in `FROM image AS name`.
                stage_name = words.get(2).unwrap_or(&"");
                own_port = None;
                inherited_port = match port_by_stage.get(image) {
                    Some(port) => *port,
                    None if is_web_server(image) => Some(80),
                    None => None,
                };
            }
            // This is the old form, `ENV name value`.
            ("ENV", [name, value]) if !name.contains('=') => {
                variables.insert(*name, resolve(value, &variables));
            }
            ("ENV" | "ARG", _) => {
                for (name, value) in words.iter().filter_map(|word| word.split_once('=')) {
                    variables.insert(name, resolve(value, &variables));
                }
            }
            ("EXPOSE", _) if own_port.is_none() => {
                own_port = words.iter().find_map(|word| web_port(word, &variables));
            }
            _ => {}
        }
    }

    own_port.or(inherited_port)
}

/// The number in a word of `EXPOSE`, unless plain HTTP cannot be expected there.
fn web_port(word: &str, variables: &BTreeMap<&str, &str>) -> Option<u16> {
    let port = resolve(word.trim_end_matches("/tcp"), variables).parse().ok()?;
    if [0, 22, 443].contains(&port) { None } else { Some(port) }
}

fn is_web_server(image: &str) -> bool {
    let short_image = image.trim_start_matches("docker.io/").trim_start_matches("library/");
    let name = short_image.split([':', '@']).next().unwrap_or(short_image);
    has_word("nginx httpd caddy", name) || (name == "php" && image.contains("apache"))
}

/// The value of a word that is `$NAME`, `${NAME}` or `${NAME:-default}`. Any other word only loses its quotes.
fn resolve<'a>(word: &'a str, variables: &BTreeMap<&str, &'a str>) -> &'a str {
    let word = word.trim_matches('"');
    let Some(expression) = word.strip_prefix('$') else { return word };

    let expression = expression.trim_matches(['{', '}']);
    let (name, default) = expression.split_once(":-").unwrap_or((expression, ""));
    variables.get(name).copied().unwrap_or(default)
}
