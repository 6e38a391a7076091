//! Fly's `fly.toml`. Its secrets and its database are not in that file, so `frameworks` supplies the usual ones.

use super::{
    app::{
        App, Basis, Build, Command, Image, OWN_HOST, RELEASE, Recipe, Role, Value, Variable, Volume,
        VolumeSize, WEB, Workload,
    },
    document::{self, Syntax, Unused, at_path, health_key, size_text, text_at, with_host_replaced},
    folder::parent,
};
use crate::{
    Translator, name_of,
    toml_tree::{Key, Toml},
    yaml::Node,
};
use holdfast_dockerfile::resolve;
use holdfast_types::Name;

/// The process group of a file that names none.
const DEFAULT_GROUP: &str = "app";
/// The port of a service that names none.
const DEFAULT_PORT: u16 = 8080;
/// The keys at the top that are read.
const USED_KEYS: &str = "app build deploy env experimental processes http_service services mounts checks vm kill_signal kill_timeout";

/// A `fly.toml` while it is read.
struct Reader<'a> {
    root: &'a Node,
    /// The service that answers HTTP requests, if there is one.
    website: Option<&'a Node>,
    /// The process group that becomes the main process.
    main_group: &'a str,
    app: App,
    unused: Unused,
}

/// The app of a `fly.toml`.
pub(super) fn read(translator: &mut Translator<'_>, path: &str) -> Option<App> {
    let root = document::read(translator, path, Syntax::Toml)?;
    let website = root.get("http_service").or(root.items_of("services").iter().find(|it| speaks_http(it)));
    let website_group = website.and_then(|service| service.items_of("processes").first()?.text());
    let groups: Vec<&str> = root.entries_of("processes").iter().map(|(name, _)| name.as_str()).collect();
    let usual_group = [DEFAULT_GROUP, WEB].into_iter().find(|name| groups.contains(name));
    let main_group = website_group.or(usual_group).or(groups.first().copied()).unwrap_or(DEFAULT_GROUP);

    let mut reader =
        Reader { root: &root, website, main_group, app: App::default(), unused: Unused::default() };
    reader.unused.add_other_keys("", &root, USED_KEYS);
    reader.add_main_process(translator, parent(path));
    reader.add_variables();
    reader.add_overrides();
    reader.add_commands();
    reader.add_service();
    reader.add_mounts();
    reader.add_limits();

    reader.unused.note(translator, path);
    let text = "the secrets that you have set at Fly are not in this file; `fly secrets list` shows their names, and \
                `holdfast secrets set` takes them";
    translator.note(&root.at, text);
    Some(reader.app)
}

fn speaks_http(service: &Node) -> bool {
    let mut handlers = service.items_of("ports").iter().flat_map(|port| port.items_of("handlers"));
    handlers.any(|handler| handler.text() == Some("http"))
}

/// The command of a key, which is a text or a list of words.
fn command_line(section: &Node, key: &str) -> String {
    if let Some(text) = section.text_of(key) {
        return text.to_owned();
    }

    let mut words = Vec::new();
    for word in section.items_of(key).iter().filter_map(Node::text) {
        let is_plain = word.chars().all(|char| char.is_ascii_alphanumeric() || "._-/:=".contains(char));
        words.push(if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) });
    }
    words.join(" ")
}

impl Reader<'_> {
    /// The name of the process that a group becomes.
    fn process_of(&self, group: &str) -> Name {
        if group == self.main_group && self.website.is_some() { name_of(WEB) } else { name_of(group) }
    }

    /// The processes that a section such as `[[vm]]` applies to. Without a list it applies to all.
    fn processes_of(&self, section: &Node) -> Vec<Name> {
        let groups = section.items_of("processes").iter().filter_map(Node::text);
        let named: Vec<Name> = groups.map(|group| self.process_of(group)).collect();

        let mut processes = Vec::new();
        for workload in &self.app.workloads {
            if !workload.is_task() && (named.is_empty() || named.contains(&workload.name)) {
                processes.push(workload.name.clone());
            }
        }
        processes
    }

    /// Adds the main process with its image. `directory` is that of the file.
    fn add_main_process(&mut self, translator: &mut Translator<'_>, directory: &str) {
        let root = self.root;
        self.unused.add_other_keys_at(root, "build", "image dockerfile build-target args");

        let image = if let Some(reference) = text_at(root, "build.image") {
            Image::Reference(reference.to_owned())
        } else {
            // Fly joins the path to the file's directory, even if it begins with a slash.
            let named = text_at(root, "build.dockerfile")
                .map(|path| resolve(directory, path.trim_start_matches('/')));
            let target = text_at(root, "build.build-target").map(str::to_owned);
            let recipe = match named.or_else(|| translator.default_dockerfile(directory)) {
                Some(path) if text_at(root, "build.builder").is_none() => Recipe::Dockerfile { path, target },
                _ => Recipe::generated(),
            };

            let mut build = Build::new(directory, recipe, &root.at);
            for (name, value) in at_path(root, "build.args").map_or(&[][..], Node::entries) {
                build.args.insert(name.clone(), value.text().unwrap_or_default().to_owned());
            }
            self.app.builds.push(build);
            Image::Built(0)
        };

        let role = if self.website.is_some() { Role::Website } else { Role::Worker };
        self.app.workloads.push(Workload::new(self.process_of(self.main_group), role, image, &root.at));
    }

    fn add_variables(&mut self) {
        let old_host = format!("{}.fly.dev", self.root.text_of("app").unwrap_or_default());
        let has_own_host = self.website.is_some() && self.root.get("app").is_some();

        for (name, value) in self.root.entries_of("env") {
            let mut text = value.text().unwrap_or_default().to_owned();
            if has_own_host {
                text = with_host_replaced(&text, &old_host, OWN_HOST);
            }
            self.app.set_variable(&Variable::new(name, Value::Literal(text), &value.at));
        }
    }

    /// Older files replace the `ENTRYPOINT` and the `CMD` of the image in the section `experimental`.
    fn add_overrides(&mut self) {
        let Some(section) = self.root.get("experimental") else { return };
        let entrypoint = command_line(section, "entrypoint");
        let cmd = command_line(section, "cmd");

        // Holdfast cannot replace the entry point alone, or for the commands of other processes.
        if cmd.is_empty() || !self.root.entries_of("processes").is_empty() {
            return self.unused.add_other_keys("experimental.", section, "");
        }

        self.unused.add_other_keys("experimental.", section, "entrypoint cmd");
        self.app.workloads[0].command = Some(if entrypoint.is_empty() {
            Command::after_entrypoint(&cmd, &section.at)
        } else {
            Command::new(&format!("{entrypoint} {cmd}"), &section.at)
        });
    }

    /// Fly gives each command to the entry point of the image.
    fn add_commands(&mut self) {
        let main = self.app.workloads[0].name.clone();
        for (group, value) in self.root.entries_of("processes") {
            let script = value.text().unwrap_or_default();
            let command = Command::after_entrypoint(script, &value.at);
            if group != self.main_group {
                self.app.add_like(&main, name_of(group), Role::Worker, command);
            } else if !script.trim().is_empty() {
                self.app.workloads[0].command = Some(command);
            }
        }

        self.unused.add_other_keys_at(self.root, "deploy", "release_command");
        if let Some(script) = text_at(self.root, "deploy.release_command") {
            let command = Command::after_entrypoint(script, &self.root.at);
            self.app.add_like(&main, name_of(RELEASE), Role::Release, command);
        }
    }

    /// Gives `web` its port and its check. No other service becomes public.
    fn add_service(&mut self) {
        for service in self.root.items_of("services") {
            if self.website.is_some_and(|website| std::ptr::eq(website, service)) {
                self.unused.add_other_keys(
                    "services.",
                    service,
                    "internal_port processes protocol ports http_checks",
                );
            } else {
                let port = service.text_of("internal_port").unwrap_or_default();
                self.unused.add(format!("the service on port {port}, which gets no route"));
            }
        }
        self.unused.add_other_keys_at(
            self.root,
            "http_service",
            "internal_port processes force_https checks",
        );

        let mut path = None;
        if let Some(website) = self.website {
            let port = website.text_of("internal_port").and_then(|port| port.parse().ok());
            self.app.workloads[0].port = Some(port.unwrap_or(DEFAULT_PORT));

            let mut checks = website.items_of("checks").iter().chain(website.items_of("http_checks"));
            path = checks.find_map(|check| check.text_of("path"));
        }

        for (name, check) in self.root.entries_of("checks") {
            let port = check.text_of("port").and_then(|port| port.parse().ok());
            let is_of_website = port.is_some() && port == self.app.workloads[0].port;
            if path.is_none() && is_of_website && check.get("path").is_some() {
                path = check.text_of("path");
            } else {
                self.unused.add(format!("checks.{name}"));
            }
        }
        if let Some(path) = path {
            self.app.workloads[0].set_key(health_key(path, &self.root.at));
        }
    }

    /// At Fly no two machines share a volume, so each process gets its own.
    fn add_mounts(&mut self) {
        self.unused.add_other_keys_at(self.root, "mounts", "source destination initial_size processes");
        for mount in self.root.items_of("mounts") {
            let (Some(source), Some(path)) = (mount.text_of("source"), mount.text_of("destination")) else {
                self.unused.add("a mount without source or destination".to_owned());
                continue;
            };
            let size = mount.text_of("initial_size").and_then(|size| size_text(size, "Gi"));

            for (index, process) in self.processes_of(mount).into_iter().enumerate() {
                let name = if index == 0 { name_of(source) } else { name_of(&format!("{process}-{source}")) };
                self.app.volumes.push(Volume {
                    name,
                    at: mount.at.clone(),
                    path: resolve("/", path),
                    size: size.clone().map_or(VolumeSize::Default, VolumeSize::Stated),
                    processes: vec![process],
                    basis: Basis::Declared,
                });
            }
        }
    }

    /// Adds the memory of each process, and the way in which it is stopped.
    fn add_limits(&mut self) {
        let root = self.root;
        self.unused.add_other_keys_at(root, "vm", "memory memory_mb processes");
        for vm in root.items_of("vm") {
            let Some(text) = vm.text_of("memory").or(vm.text_of("memory_mb")) else { continue };
            let Some(memory) = size_text(text, "Mi") else {
                self.unused.add("vm.memory".to_owned());
                continue;
            };
            for process in self.processes_of(vm) {
                let workload = self.app.workload_mut(process.as_str()).expect("the process exists");
                workload.set_key(Key::new("default_memory", Toml::text(&memory), &vm.at));
            }
        }

        let main = &mut self.app.workloads[0];
        if let Some(signal) = root.text_of("kill_signal") {
            main.set_key(Key::new("stop_signal", Toml::text(signal), &root.at));
        }
        if let Some(timeout) = root.text_of("kill_timeout") {
            let unit = if timeout.ends_with(|char: char| char.is_ascii_digit()) { "s" } else { "" };
            main.set_key(Key::new("stop_grace", Toml::Text(format!("{timeout}{unit}")), &root.at));
        }
    }
}
