//! From files to the services that run: `include`, `extends`, override files and profiles.

use crate::yaml::ValueProblem;
use crate::{
    Entry, LoadError, Translator, name_of,
    passwords::{MARK, references_in},
    pasted,
    yaml::{self, At, Node, Value},
};
use holdfast_dockerfile::resolve;
use holdfast_types::{Name, env_file::Quoting};

/// Files that one project may include or extend, and services that extend each other in a row.
const FILES_MAX: usize = 64;
/// Services of a project, active or not.
const SERVICES_MAX: usize = 256;
/// Files and directories that one translation reads.
const READS_MAX: usize = 4096;

/// A project after interpolation and merging.
pub(crate) struct Project {
    pub app: Name,
    pub at: At,
    /// The active services.
    pub services: Vec<(String, Node)>,
    /// The other keys at the top.
    pub root: Node,
}

/// A path without `.` and `..`; none if it leads out of the folder.
pub(crate) fn inside(directory: &str, path: &str) -> Option<String> {
    if path.starts_with(['/', '~']) {
        return None;
    }

    let mut parts = Vec::new();
    for part in directory.split('/').chain(path.split('/')) {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()?),
            _ => parts.push(part),
        }
    }
    Some(if parts.is_empty() { ".".to_owned() } else { parts.join("/") })
}

/// The key path of the top level of a Compose file.
const ROOT_PATH: &str = "";

impl Translator<'_> {
    /// The merged files, if all can be read.
    pub(crate) fn load_compose_files(&mut self) -> Option<Node> {
        let input = self.input;
        self.load_variables();
        self.name_project();
        let mut root = None::<Node>;
        let mut files_left = FILES_MAX;
        for file in &input.files {
            let next = self.load_file(&file.text, &At::new(&file.name, &input.directory), &mut files_left)?;
            merge(root.get_or_insert_default(), next, ROOT_PATH);
        }
        root
    }

    fn load_variables(&mut self) {
        let input = self.input;
        // The files that are named for a preview add to what it takes of `.env`.
        let is_added = matches!(input.purpose, crate::Purpose::Preview { has_named_env_files: true, .. });
        if input.env_files.is_empty() || is_added {
            self.read_dot_env(&input.directory);
        }
        for file in &input.env_files {
            self.read_variables(&file.text, &At::new(&file.name, ""), Quoting::Compose);
        }
        for name in ["COMPOSE_ENV_FILES", "COMPOSE_DISABLE_ENV_FILE"] {
            if let Some(at) = self.variables.from_files.get(name).map(|node| node.at.clone()) {
                self.note(&at, format!("as in Compose, {name} counts only in the shell; or use --env-file"));
            }
        }
    }

    /// Finds the value of `${COMPOSE_PROJECT_NAME}`, which Compose sets before it reads the rest of the files.
    fn name_project(&mut self) {
        let input = self.input;
        let mut roots =
            input.files.iter().rev().filter_map(|file| yaml::parse(&file.text, &At::default()).ok());
        let name = roots.find_map(|mut root| root.take("name"));
        let entries = Vec::from_iter(name.map(|name| ("name".to_owned(), name)));
        let mut root = Node::new(&At::default(), Value::Map(entries));
        self.interpolate_file(&mut root, "");
        self.variables.project_name = Some(self.app_name(Some(&root)).to_string());
    }

    /// The paths in `COMPOSE_FILE`, relative to the folder.
    pub(crate) fn listed_files(&mut self) -> Result<Vec<String>, LoadError> {
        self.load_variables();
        let separator = self.variable("COMPOSE_PATH_SEPARATOR")?.filter(|separator| !separator.is_empty());
        let listed = self.variable("COMPOSE_FILE")?.unwrap_or_default();

        let names = listed.split(separator.as_deref().unwrap_or(":")).filter(|name| !name.is_empty());
        let paths: Vec<String> = names.map(|name| resolve(&self.input.directory, name)).collect();
        if paths.len() > FILES_MAX || listed.contains(MARK) {
            return Err(LoadError::InvalidFileList { max: FILES_MAX });
        }
        Ok(paths)
    }

    fn read_dot_env(&mut self, directory: &str) {
        let path = resolve(directory, ".env");
        let at = At::new(&path, directory);
        let entry = self.read(&path);
        // A directory of that name is a virtual environment of Python.
        if let Some(Entry::File { bytes, .. }) = self.ok_or_refuse(&at, entry) {
            self.read_variables(&String::from_utf8_lossy(&bytes), &at, Quoting::Compose);
        }
    }

    pub(crate) fn read(&mut self, path: &str) -> Result<Entry, LoadError> {
        self.reads += 1;
        if self.reads > READS_MAX {
            return Err(LoadError::TooManyFiles { max: READS_MAX });
        }
        let entry = self
            .input
            .folder
            .read(path)
            .map_err(|error| LoadError::Unreadable { path: path.to_owned(), error })?;
        self.charge_bytes(if let Entry::File { bytes, .. } = &entry { bytes.len() } else { 0 })?;
        Ok(entry)
    }

    /// The path that a value names, relative to the folder.
    pub(crate) fn path(&mut self, node: &Node) -> Option<String> {
        let text = self.plain_text(node)?;
        if self.is_pasted {
            return self.ok_or_refuse(&node.at, Err(pasted::no_file(&text)));
        }
        Some(resolve(&node.at.directory, &text))
    }

    /// The text of a file that must exist.
    pub(crate) fn read_text(&mut self, at: &At, path: &str) -> Option<String> {
        let text = self.read(path).and_then(|entry| match entry {
            Entry::File { bytes, .. } => text_of(path, bytes),
            _ => Err(LoadError::MissingFile { path: path.to_owned() }),
        });
        self.ok_or_refuse(at, text)
    }

    /// A value that holds no secret.
    pub(crate) fn plain_text(&mut self, node: &Node) -> Option<String> {
        let text = match &node.value {
            Value::Text(text) => match references_in(text).next() {
                Some(name) => Err(format!(
                    "{name} can be used only in variables, commands and files; for a build use build.secrets"
                )),
                None => Ok(text.clone()),
            },
            Value::Invalid(problems) => {
                problems.iter().for_each(|problem| self.refuse_value(&node.at, problem));
                return None;
            }
            _ => Err("expected a single value".to_owned()),
        };
        self.ok_or_refuse(&node.at, text)
    }

    /// The value of a key, which must hold no secret; none if the mapping lacks the key.
    pub(crate) fn plain_text_of(&mut self, mapping: &Node, key: &str) -> Option<String> {
        self.plain_text(mapping.get(key)?)
    }

    /// One file, without what it includes or extends.
    fn parse(&mut self, text: &str, at: &At) -> Option<Node> {
        let mut root =
            yaml::parse(text, at).map_err(|(at, problem)| self.refuse(&at, problem.to_string())).ok()?;
        if root.entries_of("services").len() > SERVICES_MAX {
            self.refuse(at, format!("too many services (maximum {SERVICES_MAX})"));
            return None;
        }

        self.charge_or_refuse(at, root.weight().bytes)?;
        self.interpolate_file(&mut root, text);
        services_mut(&mut root).for_each(normalize);
        Some(root)
    }

    /// The text and the start of the file that a value names.
    fn read_named_file(&mut self, node: &Node, files_left: &mut usize) -> Option<(String, At)> {
        if *files_left == 0 {
            self.refuse(
                &node.at,
                format!("more than {FILES_MAX} files are included or extended; is there a cycle?"),
            );
            return None;
        }
        *files_left -= 1;

        let path = self.path(node)?;
        let directory = path.rsplit_once('/').map_or("", |(directory, _)| directory);
        let text = self.read_text(&node.at, &path)?;
        Some((text, At::new(&path, directory)))
    }

    /// Parses the Compose file in `text`, and resolves its `extends` and `include` keys. Returns `None` after recording
    /// an error.
    ///
    /// `files_left` is the number of further files that may be opened. It stops cycles of includes.
    fn load_file(&mut self, text: &str, at: &At, files_left: &mut usize) -> Option<Node> {
        let mut root = self.parse(text, at)?;

        // The services are changed in place, so `extends` looks up its base service in a copy of the file.
        let original_root = root.clone();
        for service in services_mut(&mut root) {
            self.apply_extends(service, &original_root, files_left)?;
        }

        let mut merged = Node::default();
        for include in root.take("include").unwrap_or_default().items() {
            self.check_keys(include, "include", "path");

            // An entry is either a path, or a mapping with one or more paths under `path`.
            let paths = include.get("path").unwrap_or(include);
            for path in paths.items() {
                let (included_text, included_at) = self.read_named_file(path, files_left)?;

                // The `.env` beside the included file supplies defaults for that file only. The outer variables
                // override those defaults, and are restored afterwards.
                let outer_variables = self.variables.from_files.clone();
                self.read_dot_env(&included_at.directory);
                self.variables.from_files.extend(outer_variables.clone());
                let mut included = self.load_file(&included_text, &included_at, files_left)?;
                self.variables.from_files = outer_variables;

                // An included file must not rename the project.
                included.take("name");
                merge(&mut merged, included, ROOT_PATH);
            }
        }

        // The file itself is merged last, so that it overrides the files that it includes.
        merge(&mut merged, root, ROOT_PATH);
        Some(Node { at: at.clone(), ..merged })
    }

    fn apply_extends(&mut self, service: &mut Node, root: &Node, files_left: &mut usize) -> Option<()> {
        let mut other_file = None;
        for _ in 0..FILES_MAX {
            let Some(extends) = service.take("extends") else { return Some(()) };
            if let Some(file) = extends.get("file") {
                let (text, at) = self.read_named_file(file, files_left)?;
                other_file = Some(self.parse(&text, &at)?);
            }

            let name = self.plain_text(extends.get("service").unwrap_or(&extends))?;
            let base_file = other_file.as_ref().unwrap_or(root);
            let Some(base) = base_file.get("services").and_then(|services| services.get(&name)) else {
                self.refuse(&extends.at, format!("there is no service {name} to extend"));
                return None;
            };
            self.charge_or_refuse(&extends.at, base.weight().bytes)?;

            let mut base = base.clone();
            base.at = service.at.clone();
            merge(&mut base, std::mem::take(service), "");
            *service = base;
        }

        self.refuse(&service.at, "`extends` leads in a cycle; remove one");
        None
    }

    pub(crate) fn app_name(&mut self, root: Option<&Node>) -> Name {
        let named = self.variable("COMPOSE_PROJECT_NAME").ok().flatten().filter(|name| !name.is_empty());
        let named = named.as_deref().or_else(|| root?.text_of("name"));
        self.input.app.clone().unwrap_or_else(|| name_of(named.unwrap_or(&self.input.directory_name)))
    }

    /// Builds the [`Project`] from `root`, which is the result of merging all Compose files.
    ///
    /// A service is left out if none of its profiles is active, or if it has no replicas. Invalid values, such as
    /// unset variables, are reported only for the remaining services.
    pub(crate) fn select(&mut self, mut root: Node) -> Project {
        let mut active_profiles = self.input.profiles.clone();
        if active_profiles.is_empty() {
            let listed = self.variable("COMPOSE_PROFILES").ok().flatten().unwrap_or_default();
            active_profiles.extend(listed.split(',').map(|name| name.trim().to_owned()));
        }

        let mut services = Vec::new();
        for (name, service) in root.take("services").unwrap_or_default().entries() {
            let own_profiles: Vec<String> =
                service.items_of("profiles").iter().filter_map(|profile| self.plain_text(profile)).collect();
            let is_active = own_profiles.is_empty()
                || active_profiles.iter().any(|profile| profile == "*" || own_profiles.contains(profile));
            let replicas = service
                .get("deploy")
                .and_then(|deploy| deploy.text_of("replicas"))
                .or(service.text_of("scale"));

            if !is_active {
                self.note(&service.at, format!("left out; to run it: --profile {}", own_profiles[0]));
            } else if replicas == Some("0") {
                self.note(&service.at, "left out: it has no replicas");
            } else {
                self.refuse_invalid(service);
                self.refuse_folder_keys(service);
                services.push((name.clone(), service.clone()));
            }
        }

        if services.is_empty() || services.len() > SERVICES_MAX {
            let problem = format!(
                "expected 1 to {SERVICES_MAX} active services under `services`; is a --profile missing?"
            );
            self.refuse(&root.at, problem);
        }

        if let Some(version) = root.get("version") {
            self.note(&version.at, "`version` is needless, also for Compose");
        }
        self.check_keys(&root, ROOT_PATH, "name version volumes networks secrets configs");
        self.refuse_invalid(&root);
        Project { app: self.app_name(Some(&root)), at: root.at.clone(), services, root }
    }

    pub(crate) fn refuse_invalid(&mut self, node: &Node) {
        match &node.value {
            Value::Invalid(problems) => {
                problems.iter().for_each(|problem| self.refuse_value(&node.at, problem))
            }
            Value::List(items) => items.iter().for_each(|item| self.refuse_invalid(item)),
            _ => {
                let used = node.entries().iter().filter(|(key, _)| !key.starts_with("x-") && key != "labels");
                used.for_each(|(_, value)| self.refuse_invalid(value));
            }
        }
    }
}

pub(crate) fn text_of(path: &str, bytes: Vec<u8>) -> Result<String, LoadError> {
    let text = String::from_utf8(bytes).ok().filter(|text| !text.contains(MARK));
    text.ok_or_else(|| LoadError::NotText { path: path.to_owned() })
}

fn services_mut(root: &mut Node) -> impl Iterator<Item = &mut Node> {
    let all = root.entries_mut().iter_mut().filter(|(key, _)| key == "services");
    all.flat_map(|(_, services)| services.entries_mut()).map(|(_, service)| service)
}

/// Gives each key of a service the one form in which it is merged and read.
fn normalize(service: &mut Node) {
    for (key, node) in service.entries_mut() {
        match (key.as_str(), &node.value) {
            ("build", Value::Text(_)) => {
                let context = Node::new(&node.at, node.value.clone());
                node.value = Value::Map(vec![("context".to_owned(), context)]);
            }
            ("build", _) => normalize(node),
            ("env_file" | "tmpfs", Value::Text(_)) => {
                let item = Node::new(&node.at, node.value.clone());
                node.value = Value::List(vec![item]);
            }
            ("environment" | "args" | "sysctls" | "depends_on" | "networks", Value::List(items)) => {
                node.value = mapping_from_list(items, &['=']);
            }
            ("extra_hosts", Value::List(items)) => node.value = mapping_from_list(items, &['=', ':']),
            _ => {}
        }
    }
}

/// Turns items such as `NAME=value` into entries. An item that is no text gets a number as its name.
fn mapping_from_list(items: &[Node], separators: &[char]) -> Value {
    let mut entries = Vec::new();
    for item in items {
        let (name, value) = match &item.value {
            Value::Text(text) => match text.split_once(separators) {
                Some((name, value)) => (name.to_owned(), Value::Text(value.to_owned())),
                None => (text.clone(), Value::Null),
            },
            Value::Invalid(_) => (entries.len().to_string(), item.value.clone()),
            _ => {
                let problems = ValueProblem::only("expected NAME or NAME=value");
                (entries.len().to_string(), Value::Invalid(problems))
            }
        };
        yaml::set(&mut entries, name, Node::new(&item.at, value));
    }
    Value::Map(entries)
}

/// Merges the value of a later file, which is at `key`, into that of an earlier one.
fn merge(base: &mut Node, over: Node, key: &str) {
    let is_replaced = over.replaces || matches!(key, "command" | "entrypoint" | "test");
    match (&mut base.value, over.value) {
        (Value::Map(entries), Value::Map(changes)) if !over.replaces => {
            for (name, value) in changes {
                match entries.iter().position(|(earlier, _)| *earlier == name) {
                    Some(index) if value.replaces && value.is_null() => drop(entries.remove(index)),
                    Some(index) if key == "environment" => entries[index].1 = value,
                    Some(index) => merge(&mut entries[index].1, value, &name),
                    None => entries.push((name, value)),
                }
            }
        }
        (Value::List(items), Value::List(more)) if !is_replaced => items.extend(more),
        (_, Value::Null) if !is_replaced => {}
        (_, value) => *base = Node { value, ..over },
    }
}

/// The last part of a path.
pub(crate) fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}
