//! The port of a process that gets a route.

use super::{app::WEB, document::listed};
use crate::{
    Translator,
    dockerfile_reader::read_dockerfile,
    own_dockerfile::Stage,
    passwords::has_word,
    toml_tree::{Key, Toml},
    translated_service::Service,
    web_port::StatedPort,
};
use holdfast_types::manifest::port_reference;
use std::collections::BTreeMap;

/// What tells the port of a process.
pub(super) struct PortEvidence<'a> {
    /// The port that a file such as `fly.toml` names. It wins.
    pub named: Option<u16>,
    /// The text of the Dockerfile, which is empty for a ready-made image.
    pub dockerfile: &'a str,
    /// Whether the process runs the command of the user's own Dockerfile.
    pub runs_own_command: bool,
}

/// Gives a process its port, and tells it that port in `PORT` unless its Dockerfile has both the port and the command.
pub(super) fn add_port(translator: &mut Translator<'_>, service: &mut Service, evidence: &PortEvidence<'_>) {
    // A file's own value of `PORT` is written again, so that it cannot differ from the port.
    let had_variable = service.env.iter().any(|key| key.name == "PORT");
    service.env.retain(|key| key.name != "PORT");

    let at = service.at.clone();
    let stated = match evidence.named.or_else(|| exposed_port(evidence.dockerfile)) {
        Some(port) if evidence.runs_own_command && !had_variable => StatedPort::WithCommand(port),
        Some(port) => StatedPort::InVariable(port),
        None => StatedPort::Unknown,
    };

    note_other_ports(translator, service, evidence);

    // `--port` and the deployed port are only those of `web`.
    match stated {
        _ if service.name.as_str() == WEB => return translator.set_web_port(service, stated, &at),
        StatedPort::WithCommand(port) | StatedPort::InVariable(port) => {
            service.set("ports", Toml::List(vec![Toml::raw(port)]), &at);
            service.env.push(Key::new("PORT", Toml::text(port), &at));
        }
        StatedPort::Unknown => {
            service.env.push(Key::new("PORT", Toml::text(port_reference(service.name.as_str())), &at));
        }
    }
    translator.note(&at, format!("the website of {} becomes public", service.name));
}

/// Names the ports of a Dockerfile that exposes several, because only one gets a route.
fn note_other_ports(translator: &mut Translator<'_>, service: &Service, evidence: &PortEvidence<'_>) {
    let mut ports = Vec::new();
    for word in Stage::read(evidence.dockerfile, None).ports {
        let port = word.trim_end_matches("/tcp");
        // The edge takes the place of the app's own HTTPS.
        if port.starts_with(|letter: char| letter.is_ascii_digit()) && port != "443" {
            ports.push(port.to_owned());
        }
    }
    ports.sort();
    ports.dedup();

    if ports.len() > 1 {
        let text = format!(
            "the Dockerfile exposes {}, and only one port gets a route; for another, run `holdfast init`, and add a route \
             to holdfast.toml",
            listed(&ports)
        );
        translator.note(&service.at, text);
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
