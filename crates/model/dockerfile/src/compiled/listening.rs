//! Finds out where a program listens, if it does not take its port from `PORT`.

use super::code::{Code, Value};
use crate::{
    error::GenerateError,
    settings::{Answer, Choice, Question, SettingKey},
    source::{Source, lines},
    syntax::PORT,
};
use std::collections::BTreeSet;

/// The label of an image whose program has a port of its own.
pub(super) const PORT_LABEL: &str = "holdfast.port";

/// The texts after which the address of a server follows, in Go and in Rust.
const LISTEN_CALLS: [&str; 10] = [
    "ListenAndServe(",
    "net.Listen(\"tcp\",",
    ".Listen(",
    ".Run(",
    ".Start(",
    "bind(",
    "SocketAddr::from(",
    "TcpListener::new(",
    ".listen(",
    ".run(",
];
/// The field of Go's `http.Server`. Clients have it too, but they name a host.
const ADDRESS_FIELD: &str = "Addr: ";
/// By convention, Go's profiler listens here beside the server.
const PROFILER_PORT: u16 = 6060;

/// The strings with which programs make an address of a port.
const COLON_FORMATS: [&str; 7] = [":", ":%s", ":%d", ":%v", ":{}", "%s:%s", "{}:{}"];

const HOST_SETTINGS: &str = "HOST HOSTNAME ADDR ADDRESS BIND LISTEN";
const LOOPBACK_HOSTS: [&str; 2] = ["127.0.0.1", "localhost"];

pub(super) struct Listening {
    pub port: u16,
    /// The variables that make the program listen on all addresses, each as `NAME=value`.
    pub env: BTreeSet<String>,
    pub notes: Vec<String>,
}

/// An address that a project has for its server.
struct Address<'a> {
    is_loopback: bool,
    port: u16,
    path: &'a str,
}

/// `framework_env` has the variables that the image sets for a framework, and `start` is the app's command.
pub(super) fn detect(
    source: &Source<'_>,
    code: &Code,
    framework_env: &[&str],
    start: &str,
) -> Result<Listening, GenerateError> {
    let mut listening = Listening { port: PORT, env: BTreeSet::new(), notes: Vec::new() };
    let mut addresses = addresses_in_calls(code);
    for value in &code.values {
        if let Some(variable) = all_addresses_variable(value) {
            listening.env.insert(variable);
        }
        addresses.extend(address_in_setting(value));
    }

    let is_told_port =
        start.contains("PORT") || framework_env.iter().any(|variable| variable.contains("PORT="));
    let has_arguments = start.contains(' ');
    let Some(first) = addresses.first() else { return Ok(listening) };
    if is_told_port || has_arguments {
        return Ok(listening);
    }

    let reads_port = code.has_literal("PORT") || code.values.iter().any(reads_port_variable);
    let is_declared = source.settings.start_command.is_some() || source.settings.deployed.is_some();
    if !is_declared && !code.has_call("0.0.0.0") && addresses.iter().all(|address| address.is_loopback) {
        return Err(GenerateError::Undecided(loopback_question(first, start)));
    }

    // An app that runs already on the usual port has some way to get there, which this search does not see.
    let deployed = source.settings.deployed.as_ref();
    let has_usual_port = deployed.is_some_and(|image| !image.labels.contains_key(PORT_LABEL));
    let has_one_port = addresses.iter().all(|address| address.port == first.port);
    if !reads_port && !has_usual_port && has_one_port && first.port != PORT {
        listening.port = first.port;
        listening
            .notes
            .push(format!("the program does not read PORT; {} names port {}", first.path, first.port));
    }
    Ok(listening)
}

/// Whether the program uses `PORT` as its whole address, as a default such as `:4000` shows if it adds no colon itself.
pub(super) fn takes_address_in_port(code: &Code) -> bool {
    let adds_colon =
        code.values.iter().any(|value| COLON_FORMATS.contains(&value.text.trim_start_matches("0.0.0.0")));
    let mut defaults = code.values.iter().filter(|value| reads_port_variable(value));
    !adds_colon
        && defaults.any(|value| value.text.strip_prefix(':').is_some_and(|port| port.parse::<u16>().is_ok()))
}

fn reads_port_variable(value: &Value) -> bool {
    value.variable.as_deref() == Some("PORT")
}

fn loopback_question(address: &Address<'_>, start: &str) -> Question {
    let Address { port, path, .. } = address;
    Question {
        reason: format!(
            "{path} listens on localhost:{port}, where no request from outside arrives; change the address to \
             0.0.0.0:{port}"
        ),
        choices: vec![Choice {
            effect: "deploy the program as it is".into(),
            answer: Answer::Setting { key: SettingKey::StartCommand, value: start.to_owned() },
        }],
    }
}

/// The assignment that replaces a default of localhost, if a variable can.
fn all_addresses_variable(value: &Value) -> Option<String> {
    let variable = value.variable.as_ref()?;
    if !value.is_setting(HOST_SETTINGS) {
        return None;
    }
    if LOOPBACK_HOSTS.contains(&value.text.as_str()) {
        return Some(format!("{variable}=0.0.0.0"));
    }

    let address = parse_address(&value.text, &value.path)?;
    if address.is_loopback { Some(format!("{variable}=0.0.0.0:{}", address.port)) } else { None }
}

fn address_in_setting(value: &Value) -> Option<Address<'_>> {
    if value.is_setting("PORT") {
        let port = value.text.trim_start_matches(':');
        return parse_address(&format!(":{port}"), &value.path);
    }
    if !value.is_setting(HOST_SETTINGS) {
        return None;
    }

    let mut address = parse_address(&value.text, &value.path)?;
    address.is_loopback &= value.variable.is_none();
    Some(address)
}

fn addresses_in_calls(code: &Code) -> Vec<Address<'_>> {
    let mut addresses = Vec::new();
    for file in &code.files {
        for line in lines(&file.text) {
            if let Some((_, rest)) = line.split_once(ADDRESS_FIELD) {
                let address = parse_address(&address_in_arguments(rest), &file.path);
                addresses.extend(address.filter(|address| !address.is_loopback));
            } else if let Some((_, rest)) = LISTEN_CALLS.iter().find_map(|call| line.split_once(call)) {
                addresses.extend(parse_address(&address_in_arguments(rest), &file.path));
            }
        }
    }
    addresses
}

/// Writes the start of a call's arguments as `host:port`. They may have the form `"host:80"`, `("host", 80)` or
/// `([127, 0, 0, 1], 80)`.
fn address_in_arguments(arguments: &str) -> String {
    let text = arguments.replace(' ', "");
    let text = text.trim_start_matches(['(', '&']);

    if let Some((numbers, rest)) = text.strip_prefix('[').and_then(|rest| rest.split_once("],")) {
        return format!("{}:{}", numbers.replace(',', "."), rest.split(')').next().unwrap_or_default());
    }
    let Some((string, rest)) = text.strip_prefix('"').and_then(|rest| rest.split_once('"')) else {
        return String::new();
    };
    match rest.strip_prefix(',') {
        Some(port) if !string.contains(':') => {
            format!("{string}:{}", port.split(')').next().unwrap_or_default())
        }
        _ => string.to_owned(),
    }
}

fn parse_address<'a>(text: &str, path: &'a str) -> Option<Address<'a>> {
    let (host, port) = text.rsplit_once(':')?;
    let port = port.parse().ok()?;
    let is_loopback = LOOPBACK_HOSTS.contains(&host);
    let is_local = is_loopback || ["", "0.0.0.0", "[::]"].contains(&host);
    if !is_local || [0, 443, PROFILER_PORT].contains(&port) {
        return None;
    }
    Some(Address { is_loopback, port, path })
}
