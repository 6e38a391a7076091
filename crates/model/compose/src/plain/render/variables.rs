//! The `envVars` of Render's services, which can refer to groups, databases and other services.

use crate::{
    plain::{
        app::{App, Basis, Image, Part, Role, Value, Variable},
        document::{Unused, with_host_replaced},
    },
    yaml::Node,
};
use holdfast_dockerfile::PORT;
use holdfast_types::Name;
use std::collections::BTreeMap;

/// The variables that refer to each other in a row.
const REFERENCES_MAX: usize = 8;
/// The variables of one service, with those of its groups.
pub(super) const VARIABLES_MAX: usize = 256;
/// The bytes of their values together.
pub(super) const VALUE_BYTES_MAX: usize = 32 << 10;
/// The bytes of a value that a reference copies. Each variable of each service could copy the same large one.
const COPIED_BYTES_MAX: usize = 512;
/// The variables that name a version, which the build has taken.
const VERSION_VARIABLES: [&str; 5] =
    ["NODE_VERSION", "PYTHON_VERSION", "GO_VERSION", "RUSTUP_TOOLCHAIN", "HUGO_VERSION"];

/// A service that has become a process or a task.
struct Process<'a> {
    name: Name,
    node: &'a Node,
}

/// What a variable can refer to, each by its name in the file.
pub(super) struct Blueprint<'a> {
    groups: BTreeMap<&'a str, &'a Node>,
    processes: BTreeMap<&'a str, Process<'a>>,
    key_values: BTreeMap<&'a str, Name>,
    databases: BTreeMap<&'a str, Name>,
}

impl<'a> Blueprint<'a> {
    pub fn new(sections: &[&'a Node]) -> Self {
        let mut groups = BTreeMap::new();
        for group in sections.iter().flat_map(|section| section.items_of("envVarGroups")) {
            groups.insert(group.text_of("name").unwrap_or_default(), group);
        }
        Self { groups, processes: BTreeMap::new(), key_values: BTreeMap::new(), databases: BTreeMap::new() }
    }

    pub fn add_process(&mut self, title: &'a str, name: Name, node: &'a Node) {
        self.processes.insert(title, Process { name, node });
    }

    pub fn add_key_value(&mut self, title: &'a str, name: Name) {
        self.key_values.insert(title, name);
    }

    pub fn add_database(&mut self, title: &'a str, name: Name) {
        self.databases.insert(title, name);
    }

    /// The entries of a service's groups, and then its own, which win.
    fn entries<'n>(&self, service: &'n Node) -> Vec<&'n Node>
    where
        'a: 'n,
    {
        let own = service.items_of("envVars");
        let groups = own.iter().filter_map(|entry| self.groups.get(entry.text_of("fromGroup")?));
        let inherited = groups.flat_map(|group| group.items_of("envVars")).take(VARIABLES_MAX + 1);
        inherited.chain(own).filter(|entry| entry.get("key").is_some()).collect()
    }

    /// Whether a service has more variables than are read, or larger ones than a manifest can hold.
    pub fn has_too_much(&self, service: &Node) -> bool {
        let entries = self.entries(service);
        let value_bytes: usize =
            entries.iter().filter_map(|entry| entry.text_of("value")).map(str::len).sum();
        entries.len() > VARIABLES_MAX || value_bytes > VALUE_BYTES_MAX
    }

    /// The variables of a service that have their value in the file.
    pub fn literals<'n>(&self, service: &'n Node) -> BTreeMap<&'n str, &'n str>
    where
        'a: 'n,
    {
        let entries = self.entries(service).into_iter();
        entries.filter_map(|entry| Some((entry.text_of("key")?, entry.text_of("value")?))).collect()
    }

    /// Gives each process and task its variables.
    pub fn add_variables(&self, app: &mut App, unused: &mut Unused) {
        for process in self.processes.values() {
            for group in process.node.items_of("envVars").iter().filter_map(|it| it.text_of("fromGroup")) {
                if !self.groups.contains_key(group) {
                    unused.add(format!("the group {group}, whose variables are not in this file"));
                }
            }

            let Some(workload) = app.workload(process.name.as_str()) else { continue };
            let is_generated = app.build_of(workload).is_some_and(|build| build.is_generated());
            let mut variables = Vec::new();
            for entry in self.entries(process.node) {
                let name = entry.text_of("key").unwrap_or_default();
                if !(is_generated && VERSION_VARIABLES.contains(&name)) {
                    variables.push(Variable::new(name, self.value(app, entry, REFERENCES_MAX), &entry.at));
                }
            }

            // Apps read these to tell production from development, and to learn their address.
            let at = &process.node.at;
            let mut env = vec![Variable::new("RENDER", Value::Expression("true".to_owned()), at)];
            if workload.role == Role::Website {
                for name in ["RENDER_EXTERNAL_HOSTNAME", "RENDER_EXTERNAL_URL"] {
                    env.extend(address(app, process, name).map(|value| Variable::new(name, value, at)));
                }
            }

            let workload = app.workload_mut(process.name.as_str()).expect("the process exists");
            for variable in env.into_iter().chain(variables) {
                workload.set_variable(variable);
            }
        }
    }

    /// The value of an entry. What refers to something outside the file must come from the user.
    fn value(&self, app: &App, entry: &Node, references_left: usize) -> Value {
        let name = entry.text_of("key").unwrap_or_default();
        if let Some(value) = entry.entry("value") {
            return Value::Literal(self.with_own_hosts(app, value.text().unwrap_or_default()));
        }
        if entry.get("generateValue").is_some_and(Node::is_true) {
            return Value::Generated { secret: name.to_owned(), format: Some("base64_32") };
        }

        let Some(source) = entry.get("fromDatabase").or(entry.get("fromService")) else {
            return Value::from_user(name, "", Basis::Declared);
        };
        let title = source.text_of("name").unwrap_or_default();
        let is_key_value = matches!(source.text_of("type"), Some("redis" | "keyvalue"));
        let value = if entry.get("fromDatabase").is_some() {
            server_value(self.databases.get(title), source)
        } else if is_key_value {
            server_value(self.key_values.get(title), source)
        } else {
            self.processes
                .get(title)
                .and_then(|process| self.process_value(app, process, source, references_left))
        };
        value.unwrap_or_else(|| {
            Value::from_user(name, &format!("Render takes it from {title}"), Basis::Declared)
        })
    }

    /// A property or a variable of another service.
    fn process_value(
        &self,
        app: &App,
        process: &Process<'_>,
        source: &Node,
        references_left: usize,
    ) -> Option<Value> {
        if let Some(name) = source.text_of("envVarKey") {
            let entries = self.entries(process.node);
            return match entries.iter().rfind(|entry| entry.text_of("key") == Some(name)) {
                Some(entry) if entry.text_of("value").is_some_and(|it| it.len() > COPIED_BYTES_MAX) => None,
                Some(entry) => Some(self.value(app, entry, references_left.checked_sub(1)?)),
                None => address(app, process, name),
            };
        }

        // The port of the user's own image is not known here, unless the file names it.
        let workload = app.workload(process.name.as_str())?;
        let is_generated = matches!(workload.image, Image::Built(index) if app.builds[index].is_generated());
        let port = if is_generated { workload.port.or(Some(PORT)) } else { workload.port };
        let text = match part_of(source)? {
            Part::Host => process.name.to_string(),
            Part::Port => port?.to_string(),
            Part::HostAndPort => format!("{}:{}", process.name, port?),
            Part::Url | Part::UrlAs(_) | Part::User | Part::Password | Part::Database => return None,
        };
        Some(Value::Expression(text))
    }

    /// Replaces the host names that the public services had at Render.
    fn with_own_hosts(&self, app: &App, text: &str) -> String {
        let mut text = text.to_owned();
        for (title, process) in &self.processes {
            if !is_public(app, process) {
                continue;
            }
            let old_host = format!("{title}.onrender.com");
            let new_host = format!("${{routes.{}.host}}", process.name);
            text = with_host_replaced(&text, &old_host, &new_host);
        }
        text
    }
}

fn is_public(app: &App, process: &Process<'_>) -> bool {
    app.workload(process.name.as_str()).is_some_and(|workload| workload.role == Role::Website)
}

/// The value of a variable in which Render tells a public service its address.
fn address(app: &App, process: &Process<'_>, variable: &str) -> Option<Value> {
    let part = match variable {
        "RENDER_EXTERNAL_HOSTNAME" => "host",
        "RENDER_EXTERNAL_URL" => "url",
        _ => return None,
    };
    if !is_public(app, process) {
        return None;
    }
    Some(Value::Expression(format!("${{routes.{}.{part}}}", process.name)))
}

fn server_value(server: Option<&Name>, source: &Node) -> Option<Value> {
    Some(Value::Server { name: server?.clone(), part: part_of(source)? })
}

fn part_of(source: &Node) -> Option<Part> {
    match source.text_of("property")? {
        "connectionString" | "connectionPoolString" => Some(Part::Url),
        "host" => Some(Part::Host),
        "port" => Some(Part::Port),
        "hostport" => Some(Part::HostAndPort),
        "user" => Some(Part::User),
        "password" => Some(Part::Password),
        "database" => Some(Part::Database),
        _ => None,
    }
}
