//! `x-holdfast`: keys of the manifest that a Compose file passes through, at its top, in a service and in a volume.
//!
//! Nothing here knows what the keys mean. The parser of manifests checks them, and its errors come back to their lines.

use crate::{
    Translator, name_of,
    passwords::{MARK, has_word},
    project::Project,
    toml_tree::{Key, TOP, Table, Toml},
    translated_service::{DeclaredRoute, Service},
    yaml::{Node, Value},
};
use holdfast_types::{Name, manifest::schema};
use std::sync::LazyLock;

const EXTENSION: &str = "x-holdfast";
const RENAMED_FROM: &str = "renamed_from";
/// The tables of a manifest that `x-holdfast` at the top may have, besides `routes` and `volumes`.
const HEADINGS: [&str; 6] = ["[deploy]", "[network]", "[config]", "[secrets]", "[tasks]", "[environments]"];

/// The keys of a manifest that take only text, as in `processes.*.args.*`. YAML does not tell `8080` from `"8080"` here.
static TEXT_KEYS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let whole_schema = schema::json_schema();
    let mut paths = Vec::new();
    for (path, key_schema) in schema::keys(&whole_schema) {
        let types: String = schema::forms(key_schema).iter().map(|form| form["type"].to_string()).collect();
        let takes_literal = ["integer", "number", "boolean"].iter().any(|name| types.contains(name));
        if types.contains("string") && !takes_literal {
            paths.push(path);
        }
    }
    paths
});

/// Whether `x-holdfast` makes a service a task.
pub(crate) fn declares_task(service: &Node) -> bool {
    service.get(EXTENSION).is_some_and(|own| own.get("schedule").or(own.get("when")).is_some())
}

/// Whether the key at this path of a manifest takes only text.
fn takes_text(path: &[&str]) -> bool {
    let path = if path.first() == Some(&"environments") { path.get(2..).unwrap_or_default() } else { path };
    TEXT_KEYS.iter().any(|pattern| {
        pattern.split('.').count() == path.len()
            && pattern.split('.').zip(path).all(|(expected, part)| expected == "*" || expected == *part)
    })
}

/// Whether TOML reads this text as the same number or boolean.
fn is_literal(text: &str) -> bool {
    let is_decimal = text.contains('.') && text.parse::<f64>().is_ok_and(|number| number.to_string() == text);
    let is_integer = text.parse::<i64>().is_ok_and(|number| number.to_string() == text);
    is_decimal || is_integer || text == "true" || text == "false"
}

/// The reference to a secret, if that is all of a text.
fn sole_secret(text: &str) -> Option<&str> {
    let reference = text.strip_prefix(MARK)?.strip_suffix(MARK)?;
    (reference.starts_with("secrets.") && !reference.contains(MARK)).then_some(reference)
}

/// Whether `x-holdfast` at the top says that the volume `name` was called `old` before.
pub(crate) fn is_renamed(project: &Project, name: &Name, old: &Name) -> bool {
    let Some(volume) = top_volume(project, name) else { return false };
    volume.text_of(RENAMED_FROM).is_some_and(|text| name_of(text) == *old)
}

/// The keys that `x-holdfast` at the top has for a volume.
fn top_volume<'p>(project: &'p Project, name: &Name) -> Option<&'p Node> {
    project.root.get(EXTENSION)?.get("volumes")?.get(name.as_str())
}

/// The routes that `x-holdfast` at the top has.
fn top_routes(project: &Project) -> &[Node] {
    project.root.get(EXTENSION).map(|own| own.items_of("routes")).unwrap_or_default()
}

fn leads_to(route: &Node, process: &Name) -> bool {
    route.text_of("process").is_some_and(|name| name_of(name) == *process)
}

/// Adds keys, which replace those of the same names.
fn replace(keys: &mut Vec<Key>, new: Vec<Key>) {
    keys.retain(|key| new.iter().all(|other| other.name != key.name));
    keys.extend(new);
}

fn has_volume(tables: &[Table], name: &str) -> bool {
    let mut keys = tables.iter().filter(|table| table.heading == "[[volumes]]").flat_map(|table| &table.keys);
    keys.any(|key| key.name == "name" && matches!(&key.value, Toml::Text(text) if text == name))
}

impl Translator<'_> {
    /// Passes on the keys of a service's `x-holdfast`. They replace what its other keys have become.
    pub(crate) fn extend_service(&mut self, node: &Node, service: &mut Service) {
        let mut own = self.mapping(node, EXTENSION);
        own.take("routes");
        let table = if service.is_task { "tasks" } else { "processes" };
        let keys = self.manifest_keys(&own, &[table, "*"], "env like image");
        replace(&mut service.keys, keys);
    }

    /// Reads the routes to a service: its own, and those at the top that name it. Its ports must be known.
    pub(crate) fn add_declared_routes(&mut self, project: &Project, node: &Node, service: &mut Service) {
        let own_routes =
            node.get(EXTENSION).map(|extension| extension.items_of("routes")).unwrap_or_default();
        let name = service.name.clone();
        let routes_at_top = top_routes(project).iter().filter(|route| leads_to(route, &name));

        for route in own_routes.iter().chain(routes_at_top) {
            let mut table = self.manifest_route(route);
            let mut port = self.route_port(route, service);
            if route.get("redirect_to").is_some() {
                port = None;
            } else {
                let mut keys = vec![Key::new("process", Toml::text(&name), &route.at)];
                if let Some(port) = port {
                    keys.push(Key::new("port", Toml::raw(port), &route.at));
                }
                replace(&mut table.keys, keys);
            }

            let is_udp = route.text_of("mode") == Some("udp");
            service.routes.push(DeclaredRoute { port, is_udp, table });
        }
    }

    /// The port that a route names, else the service's first HTTP port, else its first one.
    fn route_port(&mut self, route: &Node, service: &Service) -> Option<u16> {
        if let Some(port) = route.get("port") {
            return self.plain_text(port)?.parse().ok();
        }
        let ports = if route.text_of("mode") == Some("udp") { &service.udp_ports } else { &service.ports };
        ports.iter().find(|port| port.is_http).or(ports.first())?.target
    }

    fn manifest_route(&mut self, route: &Node) -> Table {
        let keys = self.manifest_keys(route, &["routes", "*"], "");
        Table { keys, ..Table::new("[[routes]]", Vec::new(), &route.at) }
    }

    /// Passes on the keys of a volume: those of its declaration, and those under its name in `volumes` of `x-holdfast`.
    pub(crate) fn extend_volume(
        &mut self,
        project: &Project,
        declared: Option<&Node>,
        name: &Name,
    ) -> Vec<Key> {
        let in_declaration = declared.and_then(|declared| declared.get(EXTENSION));
        let mut keys = Vec::new();
        for extension in [in_declaration, top_volume(project, name)] {
            let Some(extension) = extension else { continue };
            let new_keys = self.manifest_keys(extension, &["volumes", "*"], "name process path mounts");
            replace(&mut keys, new_keys);
        }

        // The old name may be spelt as the Compose file had it.
        for key in keys.iter_mut().filter(|key| key.name == RENAMED_FROM) {
            if let Toml::Text(old) = &key.value {
                key.value = Toml::text(name_of(old));
            }
        }
        keys
    }

    /// Merges the top-level `x-holdfast` section of a Compose project into the `tables` of the manifest.
    pub(crate) fn extend_project(
        &mut self,
        project: &Project,
        services: &[Service],
        tables: &mut Vec<Table>,
    ) {
        // A route that leads to a service was added when that service was translated. Add the remaining routes.
        for route in top_routes(project) {
            let leads_to_service = services.iter().any(|service| leads_to(route, &service.name));
            if !leads_to_service {
                tables.push(self.manifest_route(route));
            }
        }

        let extension = self.mapping(&project.root, EXTENSION);
        for (name, volume) in extension.entries_of("volumes") {
            if !has_volume(tables, name) {
                self.refuse(
                    &volume.at,
                    format!("there is no volume {name}; use the name that the plan shows"),
                );
            }
        }

        for (name, node) in extension.entries() {
            match name.as_str() {
                // These keys were merged when the routes and the volumes were translated.
                "routes" | "volumes" => {}
                // These keys are plain values, so they go at the top of the manifest and not into tables of their own.
                "sleep_after" | "login" => {
                    let mut table = Table::new(TOP, Vec::new(), &node.at);
                    let top_level_path = [];
                    if let Some(value) = self.manifest_value(node, &top_level_path) {
                        table.keys.push(Key::new(name, value, &node.at));
                    }
                    tables.push(table);
                }
                _ => self.extend_table(name, node, tables),
            }
        }
    }

    /// Passes on the keys of one table of the manifest, such as `deploy`.
    fn extend_table(&mut self, name: &str, node: &Node, tables: &mut Vec<Table>) {
        let Some(heading) = HEADINGS.into_iter().find(|heading| heading.trim_matches(['[', ']']) == name)
        else {
            let expected = "routes, volumes, tasks, network, deploy, config, secrets, environments, login or sleep_after";
            self.refuse(
                &node.at,
                format!("`{name}` is unknown in x-holdfast at the top; expected {expected}"),
            );
            return;
        };

        let keys = self.manifest_keys(node, &[name], "");
        match tables.iter().position(|table| table.heading == heading) {
            Some(index) => replace(&mut tables[index].keys, keys),
            None => tables.push(Table { keys, ..Table::new(heading, Vec::new(), &node.at) }),
        }
    }

    /// The keys of a mapping at `path` of the manifest. Those in the list `taken` come from Compose's own keys.
    fn manifest_keys(&mut self, node: &Node, path: &[&str], taken: &str) -> Vec<Key> {
        if !matches!(node.value, Value::Map(_) | Value::Null) {
            self.refuse(&node.at, "expected a mapping with keys of the manifest");
        }

        let mut keys = Vec::new();
        for (name, value) in node.entries() {
            let is_word = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
            if name.is_empty() || !is_word {
                self.refuse(
                    &value.at,
                    format!("`{name}` is no key of a manifest; nest keys instead of joining them"),
                );
            } else if has_word(taken, name) {
                self.refuse(
                    &value.at,
                    format!("x-holdfast cannot set `{name}`; use the keys of Compose for it"),
                );
            } else if let Some(passed) = self.manifest_value(value, &[path, &[name.as_str()]].concat()) {
                keys.push(Key::new(name, passed, &value.at));
            }
        }
        keys
    }

    /// Converts a YAML `node` into the TOML value for the manifest key at `path`. In `path`, a `*` stands for any
    /// element of a list. Returns `None` if the node is null, or if it is invalid and an error has been recorded.
    fn manifest_value(&mut self, node: &Node, path: &[&str]) -> Option<Toml> {
        match &node.value {
            Value::Null => None,
            Value::Invalid(problems) => {
                for problem in problems {
                    self.refuse_value(&node.at, problem);
                }
                None
            }
            // `MARK` shows that the text contains a reference, such as one to a secret.
            Value::Text(text) if text.contains(MARK) => {
                // The password of a route is written as the name of a secret, and not as a reference.
                if path.ends_with(&["basic_auth", "secret"])
                    && let Some(secret) = sole_secret(text)
                {
                    return Some(Toml::SecretName(secret.to_owned()));
                }
                Some(Toml::Template(text.clone()))
            }
            // Numbers and booleans are written without quotes, unless this key expects a string.
            Value::Text(text) if is_literal(text) && !takes_text(path) => Some(Toml::raw(text)),
            Value::Text(text) => Some(Toml::text(text)),
            Value::List(items) => {
                let item_path = [path, &["*"]].concat();
                let values = items.iter().filter_map(|item| self.manifest_value(item, &item_path));
                Some(Toml::List(values.collect()))
            }
            Value::Map(entries) => {
                let mut table = Vec::new();
                for (name, value) in entries {
                    let inner_path = [path, &[name.as_str()]].concat();
                    if let Some(converted) = self.manifest_value(value, &inner_path) {
                        table.push((name.clone(), converted));
                    }
                }
                Some(Toml::Table(table))
            }
        }
    }
}
