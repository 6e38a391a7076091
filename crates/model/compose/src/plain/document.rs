//! Reads a platform's file in YAML, JSON or TOML into one kind of tree, and lists the keys that were not used.

use crate::{
    Message, Translator,
    passwords::{MARK, has_word},
    toml_tree::{Key, Toml},
    value_syntax,
    yaml::{self, At, ENTRIES_MAX, Node, Value, YamlError},
};
use serde_json::Value as Json;

/// The names that one message lists.
const LISTED_MAX: usize = 24;

/// The syntax of a file.
#[derive(Clone, Copy)]
pub(super) enum Syntax {
    Yaml,
    Json,
    Toml,
}

/// Parses the text of the file at `path`. Only the nodes of a YAML file know their lines.
fn parse(text: &str, path: &str, syntax: Syntax) -> Result<Node, Box<Message>> {
    let start = At::new(path, "");
    let json = match syntax {
        Syntax::Yaml => {
            return yaml::parse(text, &start).map_err(|(at, error)| Box::new(at.message(&error.to_string())));
        }
        Syntax::Json => serde_json::from_str(text)
            .map_err(|error| start.on(error.line()).message(&format!("invalid JSON: {error}")))?,
        Syntax::Toml => toml::from_str(text).map_err(|error| toml_error(text, &start, &error))?,
    };
    node_of(json, &start).map_err(|error| Box::new(start.message(&error.to_string())))
}

/// Reads and parses a file. An error is recorded if that fails.
pub(super) fn read(translator: &mut Translator<'_>, path: &str, syntax: Syntax) -> Option<Node> {
    let text = translator.required_text(path)?;
    parse(&text, path, syntax).map_err(|error| translator.errors.push(*error)).ok()
}

/// Reads a file that may be missing or of another kind, to see what it has. The tree of such a file is empty.
pub(super) fn peek(translator: &mut Translator<'_>, path: &str, syntax: Syntax) -> Node {
    parse(&translator.optional_text(path), path, syntax).unwrap_or_default()
}

fn toml_error(text: &str, start: &At, error: &toml::de::Error) -> Message {
    let offset = error.span().map_or(0, |span| span.start);
    let line = text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1;
    start.on(line).message(&format!("invalid TOML: {}", error.message()))
}

/// Both parsers limit the depth of a value.
fn node_of(json: Json, at: &At) -> Result<Node, YamlError> {
    let value = match json {
        Json::Null => Value::Null,
        Json::Bool(_) | Json::Number(_) => Value::Text(json.to_string()),
        Json::String(text) if text.contains(MARK) => return Err(YamlError::Nul),
        Json::String(text) => Value::Text(text),
        Json::Array(items) if items.len() <= ENTRIES_MAX => {
            Value::List(items.into_iter().map(|item| node_of(item, at)).collect::<Result<_, _>>()?)
        }
        Json::Object(entries) if entries.len() <= ENTRIES_MAX => {
            let mut nodes = Vec::new();
            for (key, value) in entries {
                nodes.push((key, node_of(value, at)?));
            }
            Value::Map(nodes)
        }
        Json::Array(_) | Json::Object(_) => return Err(YamlError::TooManyEntries),
    };
    Ok(Node::new(at, value))
}

/// The value at a path of keys, as in `build.args`.
pub(super) fn at_path<'a>(root: &'a Node, path: &str) -> Option<&'a Node> {
    path.split('.').try_fold(root, Node::get)
}

/// The text at a path of keys, unless it is blank.
pub(super) fn text_at<'a>(root: &'a Node, path: &str) -> Option<&'a str> {
    at_path(root, path)?.text().filter(|text| !text.trim().is_empty())
}

/// Whether a value is null, or a list or a mapping without entries.
pub(super) fn is_empty(node: &Node) -> bool {
    match &node.value {
        Value::Null => true,
        Value::List(items) => items.is_empty(),
        Value::Map(entries) => entries.is_empty(),
        Value::Text(_) | Value::Invalid(_) => false,
    }
}

/// The names, separated by commas. A long list ends with the number of the remaining ones.
pub(super) fn listed(names: &[String]) -> String {
    match names.split_at_checked(LISTED_MAX) {
        Some((first, rest)) if !rest.is_empty() => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

/// The key for an HTTP check of a path. Apps on other platforms often take longer to start than the default allows.
pub(super) fn health_key(path: &str, at: &At) -> Key {
    let path = format!("/{}", path.trim_start_matches('/'));
    let check = [
        ("type", Toml::text("http")),
        ("path", Toml::Text(path)),
        ("grace", Toml::text("2m")),
        ("timeout", Toml::text("5s")),
    ];
    Key::new("health", Toml::table(check), at)
}

/// A size such as `512mb` as a manifest has it. A bare number has the unit `default_unit`.
pub(super) fn size_text(text: &str, default_unit: &str) -> Option<String> {
    let is_bare = text.bytes().all(|byte| byte.is_ascii_digit());
    let unit = if is_bare { default_unit } else { "" };
    let size = value_syntax::size(&format!("{}{unit}", text.replace(' ', ""))).ok()?;
    Some(size.to_string())
}

/// A schedule in five fields. It is `None` for a name such as `@every` that has no such form.
pub(super) fn cron_expression(schedule: &str) -> Option<String> {
    let expression = match schedule.trim() {
        "@hourly" => "0 * * * *",
        "@daily" | "@midnight" => "0 0 * * *",
        "@weekly" => "0 0 * * 0",
        "@monthly" => "0 0 1 * *",
        "@yearly" | "@annually" => "0 0 1 1 *",
        other => other,
    };
    if expression.split_whitespace().count() == 5 { Some(expression.to_owned()) } else { None }
}

/// Replaces a host name in a text, but not a longer name that ends with it.
pub(super) fn with_host_replaced(text: &str, old_host: &str, new_host: &str) -> String {
    let mut done = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once(old_host) {
        let is_longer_name =
            before.ends_with(|char: char| char.is_ascii_alphanumeric() || "-.".contains(char));
        done.extend([before, if is_longer_name { old_host } else { new_host }]);
        rest = after;
    }
    done + rest
}

/// What one file has that the manifest does not.
#[derive(Default)]
pub(super) struct Unused(Vec<String>);

impl Unused {
    pub fn add(&mut self, name: String) {
        if !self.0.contains(&name) && self.0.len() < ENTRIES_MAX {
            self.0.push(name);
        }
    }

    /// Adds the keys of a mapping that have a value and are not among `used`, which is separated by spaces.
    pub fn add_other_keys(&mut self, prefix: &str, mapping: &Node, used: &str) {
        for (key, value) in mapping.entries() {
            if !has_word(used, key) && !is_empty(value) {
                self.add(format!("{prefix}{key}"));
            }
        }
    }

    /// The same for the mapping at a path of keys.
    pub fn add_other_keys_at(&mut self, root: &Node, path: &str, used: &str) {
        for mapping in at_path(root, path).map_or(&[][..], Node::items) {
            self.add_other_keys(&format!("{path}."), mapping, used);
        }
    }

    /// Writes the one note of the file.
    pub fn note(&self, translator: &mut Translator<'_>, path: &str) {
        if !self.0.is_empty() {
            translator.note(&At::new(path, ""), format!("not used: {}", self.0.join(", ")));
        }
    }
}
