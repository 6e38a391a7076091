//! A folder without a Compose file: its `Dockerfile`, and its `Procfile` if it has one.

use crate::{
    Entry, Input, Message, Translation, Translator, name_of,
    passwords::has_word,
    toml_tree::{Key, Table, Toml},
    translated_service::Service,
    yaml::At,
};
use std::collections::BTreeMap;

/// The port of an app that names none. It gets it in `PORT`.
const DEFAULT_PORT: u16 = 8080;
/// Lines of a Procfile that are read; more than a valid manifest has.
const PROCESSES_MAX: usize = 256;

/// Translates the `Dockerfile` and the `Procfile` of the folder. The process `web` gets a route.
pub(crate) fn translate(input: &Input<'_>) -> Result<Translation, Vec<Message>> {
    let mut translator = Translator::new(input);
    translator.load();
    let app = translator.app(None);
    let [dockerfile, procfile] = ["Dockerfile", "Procfile"].map(|name| {
        let exists = !matches!(translator.read(name), Ok(Entry::Missing));
        exists.then(|| translator.read_text(&At::new(name, ""), name)).flatten()
    });
    let at = At::new(if dockerfile.is_some() { "Dockerfile" } else { "Procfile" }, "");
    if dockerfile.is_none() {
        translator.note(
            &at,
            "a Procfile names no image: add a Dockerfile, or replace `image.build` by `image = \"NAME\"`",
        );
    }
    let exposed = dockerfile.as_deref().and_then(exposed_port);
    let port = exposed.unwrap_or(DEFAULT_PORT);
    let mut services = match &procfile {
        Some(text) => translator.procfile(text),
        None => vec![Service::new(name_of("web"), &at)],
    };
    let mut routes = Vec::new();
    for service in &mut services {
        service.set("image.build", Toml::text("."), &at);
        service
            .keys
            .push(Key::new("default_memory", Toml::text("512Mi"), &at).with("`memory` sets a fixed cap"));
        if service.name.as_str() == "web" {
            service.set("ports", Toml::List(vec![Toml::raw(port)]), &at);
            if exposed.is_none() || procfile.is_some() {
                service.env.push(Key::new("PORT", Toml::text(port), &at));
            }
            if exposed.is_none() {
                translator.note(&at, format!("no port is exposed: web must listen on {port}, which it gets in PORT; EXPOSE names another"));
            }
            translator.note(&at, format!("port {port} of web becomes public"));
            routes.push(Table::new("[[routes]]", vec![("process", Toml::text("web"))], &at));
        }
    }
    if !translator.variables.of_files.is_empty() {
        translator.note(
            &At::new(".env", ""),
            "not used without a Compose file; put variables into `env` of a manifest",
        );
    }
    translator.write(&app, &at, &services, &routes)
}

impl Translator<'_> {
    fn procfile(&mut self, text: &str) -> Vec<Service> {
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
            service.set("command", Toml::Words(["sh", "-c", command.trim()].map(str::to_owned).into()), &at);
            service.is_task = name == "release";
            if service.is_task {
                service.set("when", Toml::text("deploy"), &at);
            }
            services.push(service);
        }
        services
    }
}

/// The first TCP port that the last stage exposes, itself or through a well-known web server.
fn exposed_port(text: &str) -> Option<u16> {
    let text = text.replace("\\\r\n", " ").replace("\\\n", " ");
    let mut stages = BTreeMap::new();
    let mut variables = BTreeMap::new();
    let mut stage = "";
    let mut inherited = None;
    let mut own = None;
    for line in text.lines() {
        let words: Vec<&str> = line.split_whitespace().filter(|word| !word.starts_with("--")).collect();
        let Some((instruction, words)) = words.split_first() else { continue };
        match (instruction.to_uppercase().as_str(), words) {
            ("FROM", [image] | [image, _, _]) => {
                stages.insert(stage, own.take().or(inherited));
                let name = image
                    .trim_start_matches("docker.io/")
                    .trim_start_matches("library/")
                    .split([':', '@'])
                    .next();
                let is_server = name.is_some_and(|name| {
                    has_word("nginx httpd caddy", name) || (name == "php" && image.contains("apache"))
                });
                inherited = stages.get(image).copied().unwrap_or(is_server.then_some(80));
                stage = words.get(2).unwrap_or(&"");
            }
            ("ENV", [name, value]) if !name.contains('=') => drop(variables.insert(*name, *value)),
            ("ENV" | "ARG", _) => variables.extend(words.iter().filter_map(|word| word.split_once('='))),
            ("EXPOSE", _) => {
                let port = |word: &&str| {
                    let word = word.trim_end_matches("/tcp").trim_matches(['$', '{', '}', '"']);
                    let (name, default) = word.split_once(":-").unwrap_or((word, word));
                    variables.get(name).unwrap_or(&default).trim_matches('"').parse().ok()
                };
                own = own.or(words.iter().filter_map(port).find(|port| ![22, 443].contains(port)));
            }
            _ => {}
        }
    }
    own.or(inherited)
}
