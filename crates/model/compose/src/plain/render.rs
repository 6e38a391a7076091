//! Render's `render.yaml`: its services become processes and tasks, and its databases become servers.
//!
//! The first web service becomes `web`. Another one may be a tool without a login, so it stays private until the user
//! publishes it. A static site has nothing to protect, and is always public.

mod variables;

use super::{
    app::{
        App, Basis, Build, Command, Engine, Image, POSTGRES_VERSION, RELEASE, Recipe, Role, Volume,
        VolumeSize, WEB, Workload,
    },
    document::{self, Syntax, Unused, cron_expression, health_key, size_text, text_at},
    folder::parent,
};
use crate::{
    Message, Port, Topic, Translator, add_message, name_of,
    passwords::has_word,
    toml_tree::{Key, Toml},
    yaml::Node,
};
use holdfast_dockerfile::{PORT, Settings, resolve};
use holdfast_types::Name;
use std::collections::BTreeMap;
use variables::{Blueprint, VALUE_BYTES_MAX, VARIABLES_MAX};

/// The services of one file.
const SERVICES_MAX: usize = 64;
/// The oldest version of PostgreSQL that Holdfast runs.
const POSTGRES_VERSION_MIN: u32 = 17;
/// The size of a disk that names none, as at Render.
const DISK_SIZE: &str = "10Gi";
/// Where Render puts the repository of a service without a Dockerfile.
const RENDER_DIRECTORY: &str = "/opt/render/project/src";
/// Where a generated Dockerfile puts the project.
const APP_DIRECTORY: &str = "/app";
/// The numbers by which the user publishes a further web service.
const PUBLISH_NUMBERS: std::ops::Range<u32> = 10_000..60_000;
/// The tools that are deployed beside an app, with the ports on which they listen whatever `PORT` says.
const TOOL_PORTS: [(&str, u16); 2] = [("flower", 5555), ("rq-dashboard", 9181)];
/// The variable that names the version of each runtime.
const VERSION_VARIABLES: [(&str, &str); 4] = [
    ("node", "NODE_VERSION"),
    ("python", "PYTHON_VERSION"),
    ("go", "GO_VERSION"),
    ("rust", "RUSTUP_TOOLCHAIN"),
];
/// The memory of the plans that have more than the default here.
const PLAN_MEMORY: [(&str, &str); 3] = [("standard", "2Gi"), ("pro", "4Gi"), ("pro plus", "8Gi")];
/// The keys that are read for every service.
const SERVICE_KEYS: &str = "type name runtime env rootDir envVars preDeployCommand disk";

/// What a service of Render is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Web,
    StaticSite,
    Private,
    Worker,
    Cron,
    KeyValue,
}

/// A service of the file.
struct Service<'a> {
    node: &'a Node,
    kind: Kind,
    /// Its name in the file.
    title: &'a str,
    /// Its name in the manifest.
    name: Name,
}

/// A `render.yaml` while it is read.
struct Reader<'t, 'a> {
    translator: &'t mut Translator<'a>,
    /// The directory of the file, relative to the project.
    directory: &'t str,
    app: App,
    unused: Unused,
}

/// The app of a `render.yaml`.
pub(super) fn read(translator: &mut Translator<'_>, path: &str) -> Option<App> {
    let root = document::read(translator, path, Syntax::Yaml)?;
    let mut reader =
        Reader { translator, directory: parent(path), app: App::default(), unused: Unused::default() };
    reader.unused.add_other_keys("", &root, "services databases envVarGroups projects ungrouped");

    let sections = sections(&root, &mut reader.unused);
    let services = reader.services(&sections);
    if services.first().is_none_or(|main| main.kind == Kind::KeyValue) || services.len() > SERVICES_MAX {
        let text =
            format!("expected 1 to {SERVICES_MAX} services that run the app; or name other files with -f");
        reader.translator.refuse(&root.at, text);
        return None;
    }

    let mut blueprint = Blueprint::new(&sections);
    for service in services.iter().filter(|service| service.kind != Kind::KeyValue) {
        if blueprint.has_too_much(service.node) {
            let text = format!(
                "too many variables (maximum {VARIABLES_MAX}, with {VALUE_BYTES_MAX} bytes); set some with `holdfast vars set NAME=VALUE`"
            );
            reader.translator.refuse(&service.node.at, text);
            return None;
        }
        reader.add_workload(service, &blueprint);
        blueprint.add_process(service.title, service.name.clone(), service.node);
    }
    for service in services.iter().filter(|service| service.kind == Kind::KeyValue) {
        blueprint.add_key_value(service.title, reader.add_key_value(service));
    }
    for database in sections.iter().flat_map(|section| section.items_of("databases")) {
        let title = database.text_of("name").unwrap_or("db");
        blueprint.add_database(title, reader.add_database(title, database));
    }

    let Reader { mut app, mut unused, .. } = reader;
    blueprint.add_variables(&mut app, &mut unused);
    unused.note(translator, path);
    Some(app)
}

/// Whether all services of the file run ready-made images, so that no image records the files of the app.
pub(super) fn builds_nothing(translator: &mut Translator<'_>, path: &str) -> bool {
    let root = document::peek(translator, path, Syntax::Yaml);
    let runtimes: Vec<&str> = root.items_of("services").iter().filter_map(runtime_of).collect();
    !runtimes.is_empty() && runtimes.iter().all(|runtime| *runtime == "image")
}

/// The commands that the services of the file run.
pub(super) fn scripts(translator: &mut Translator<'_>, path: &str) -> Vec<String> {
    let root = document::peek(translator, path, Syntax::Yaml);
    let mut scripts = Vec::new();
    for service in root.items_of("services") {
        let nodes = script_of(service).into_iter().chain(service.get("preDeployCommand"));
        scripts.extend(nodes.filter_map(text_of_command).map(str::to_owned));
    }
    scripts
}

/// The mappings that can have `services`, `databases` and `envVarGroups`. Of a project's environments, only that for
/// production is read.
fn sections<'a>(root: &'a Node, unused: &mut Unused) -> Vec<&'a Node> {
    let mut sections = vec![root];
    sections.extend(root.get("ungrouped"));
    for project in root.items_of("projects") {
        let environments = project.items_of("environments");
        let production = environments.iter().position(|it| title_of(it).to_lowercase().starts_with("prod"));
        for (index, environment) in environments.iter().enumerate() {
            if index == production.unwrap_or(0) {
                sections.push(environment);
            } else {
                unused.add(format!("the environment {}", title_of(environment)));
            }
        }
    }
    sections
}

fn title_of(node: &Node) -> &str {
    node.text_of("name").unwrap_or_default()
}

/// `env` is the earlier name of `runtime`.
fn runtime_of(service: &Node) -> Option<&str> {
    service.text_of("runtime").or(service.text_of("env"))
}

fn kind_of(service: &Node) -> Option<Kind> {
    match service.text_of("type")? {
        "web" if runtime_of(service) == Some("static") => Some(Kind::StaticSite),
        "static" => Some(Kind::StaticSite),
        "web" => Some(Kind::Web),
        "pserv" => Some(Kind::Private),
        "worker" => Some(Kind::Worker),
        "cron" => Some(Kind::Cron),
        "redis" | "keyvalue" => Some(Kind::KeyValue),
        _ => None,
    }
}

fn script_of(service: &Node) -> Option<&Node> {
    let key = if has_word("docker image", runtime_of(service)?) { "dockerCommand" } else { "startCommand" };
    service.get(key).or(service.get("startCommand")).filter(|node| text_of_command(node).is_some())
}

fn text_of_command(node: &Node) -> Option<&str> {
    node.text().map(str::trim).filter(|text| !text.is_empty())
}

/// The port of the tool that a service runs, if it runs one of [`TOOL_PORTS`].
fn tool_port(service: &Node) -> Option<u16> {
    let script = script_of(service)?.text()?;
    TOOL_PORTS.iter().find(|(tool, _)| has_word(script, tool)).map(|(_, port)| *port)
}

/// The port that a command line has as a number, as in `--port 10000` or `0.0.0.0:8000`.
fn port_in(script: &str) -> Option<u16> {
    let words: Vec<&str> = script.split([' ', '=', '"', '\'', '\n']).collect();
    for pair in words.windows(2) {
        let [flag, value] = pair else { continue };
        if has_word("--port -p --bind -b --listen --server.port", flag)
            && let Some(Ok(port)) = value.rsplit(':').next().map(str::parse)
        {
            return Some(port);
        }
    }
    None
}

impl Service<'_> {
    /// The service with the lowest rank is the main one.
    fn rank(&self) -> u8 {
        match self.kind {
            Kind::Web if self.title == WEB => 0,
            Kind::Web if tool_port(self.node).is_none() => 1,
            Kind::StaticSite => 2,
            Kind::Web | Kind::Private | Kind::Worker => 3,
            Kind::Cron => 4,
            Kind::KeyValue => 5,
        }
    }

    /// Whether it may become `web`, which is public without a question.
    fn can_be_website(&self) -> bool {
        self.rank() < 3
    }

    /// A number that stands for the service in `--publish`. It depends only on the name, so that an agreement never
    /// passes to another service when the file changes.
    fn publish_number(&self) -> u16 {
        let count = PUBLISH_NUMBERS.end - PUBLISH_NUMBERS.start;
        let hash = self.name.as_str().bytes().fold(0, |hash, byte| (hash * 31 + u32::from(byte)) % count);
        u16::try_from(PUBLISH_NUMBERS.start + hash).expect("the numbers are those of ports")
    }
}

impl Reader<'_, '_> {
    /// The services, with the main one first.
    fn services<'n>(&mut self, sections: &[&'n Node]) -> Vec<Service<'n>> {
        let mut services = Vec::new();
        for node in sections.iter().flat_map(|section| section.items_of("services")) {
            match (kind_of(node), node.text_of("name")) {
                (Some(kind), Some(title)) => {
                    services.push(Service { node, kind, title, name: name_of(title) })
                }
                _ => {
                    let text = "expected a name, and one of the types web, pserv, worker, cron and keyvalue";
                    self.translator.refuse(&node.at, text);
                }
            }
        }

        services.sort_by_key(Service::rank);
        let is_web_taken = services.iter().any(|service| service.name.as_str() == WEB);
        if let Some(main) = services.first_mut()
            && main.can_be_website()
            && !is_web_taken
        {
            main.name = name_of(WEB);
        }
        services
    }

    fn add_workload(&mut self, service: &Service<'_>, blueprint: &Blueprint<'_>) {
        let Service { node, name, title, .. } = service;
        let mut used = SERVICE_KEYS.to_owned();
        let literals = blueprint.literals(node);
        let image = self.image(service, &literals, &mut used);
        let role = self.role(service, &mut used);
        let mut workload = Workload::new(name.clone(), role, image, &node.at);

        if service.kind != Kind::StaticSite
            && let Some(script) = script_of(node)
        {
            used += " startCommand dockerCommand";
            workload.command = text_of_command(script).map(|text| Command::new(text, &script.at));
        }
        if matches!(service.kind, Kind::Web | Kind::Private) {
            let script = workload.command.as_ref().map_or("", |command| command.script.as_str());
            let variable = literals.get("PORT").and_then(|port| port.parse().ok());
            let told_port = if script.contains("PORT") { variable.or(Some(PORT)) } else { None };
            workload.port = port_in(script).or(told_port).or(tool_port(node)).or(variable);
        }
        add_limits(&mut workload, node, &mut used);
        self.add_disk(service, &workload);
        self.app.workloads.push(workload);

        if let Some(script) = node.get("preDeployCommand")
            && let Some(text) = text_of_command(script)
        {
            let task = if name.as_str() == WEB { RELEASE.to_owned() } else { format!("{name}-{RELEASE}") };
            self.app.add_like(name, name_of(&task), Role::Release, Command::new(text, &script.at));
        }
        self.unused.add_other_keys(&format!("{title}."), node, &used);
    }

    fn role(&mut self, service: &Service<'_>, used: &mut String) -> Role {
        match service.kind {
            Kind::Web if self.app.workloads.is_empty() && service.can_be_website() => Role::Website,
            Kind::Web => self.role_of_further_website(service),
            Kind::StaticSite => Role::Website,
            Kind::Private | Kind::KeyValue => Role::Private,
            Kind::Worker => Role::Worker,
            Kind::Cron => {
                *used += " schedule";
                let schedule = service.node.text_of("schedule").and_then(cron_expression);
                if schedule.is_none() {
                    self.translator
                        .refuse(&service.node.at, "expected a `schedule` of five fields, as in 0 3 * * *");
                }
                Role::Scheduled(schedule.unwrap_or_default())
            }
        }
    }

    fn role_of_further_website(&mut self, service: &Service<'_>) -> Role {
        let input = self.translator.input;
        let number = service.publish_number();
        let has_route = input.deployed.routes.iter().any(|(process, ..)| *process == service.name);
        let is_public = has_route || input.publish.contains(&number);

        let description = format!("the website of {}", service.name);
        if !is_public {
            let text = format!(
                "{description} stays private, because it may have no login; to make it public: --publish {number}"
            );
            let message = Message { topic: Topic::PrivatePort, ..service.node.at.message(&text) };
            add_message(&mut self.translator.notes, message);
        }
        self.translator.ports.push(Port { number, description, is_public });
        if is_public { Role::Website } else { Role::Private }
    }

    /// The image of a service. Services that are built in the same way share one.
    fn image(&mut self, service: &Service<'_>, literals: &BTreeMap<&str, &str>, used: &mut String) -> Image {
        let node = service.node;
        let runtime = runtime_of(node).unwrap_or_default();
        if runtime == "image" {
            *used += " image";
            self.unused.add_other_keys_at(node, "image", "url");
            let reference = text_at(node, "image.url");
            if reference.is_none() {
                self.translator.refuse(&node.at, "`runtime: image` needs `image.url`; add it");
            }
            return Image::Reference(reference.unwrap_or_default().to_owned());
        }

        // Holdfast has no template for Ruby and Elixir, but their projects often have a Dockerfile too.
        let root = resolve(self.directory, node.text_of("rootDir").unwrap_or(".").trim_start_matches('/'));
        let own_dockerfile = self.translator.default_dockerfile(&root);
        let build = match own_dockerfile {
            _ if runtime == "docker" => {
                *used += " dockerfilePath dockerContext";
                self.docker_build(node, &root)
            }
            Some(path) if has_word("ruby elixir", runtime) => {
                Build::new(&root, Recipe::dockerfile(&path), &node.at)
            }
            _ => {
                *used += " buildCommand staticPublishPath";
                Build::new(&root, Recipe::Generated(Box::new(settings_of(service, literals))), &node.at)
            }
        };

        let builds = &mut self.app.builds;
        let same =
            builds.iter().position(|other| other.context == build.context && other.recipe == build.recipe);
        match same {
            // The variables of a static site are part of its image.
            Some(index) if service.kind != Kind::StaticSite => Image::Built(index),
            _ => {
                builds.push(build);
                Image::Built(builds.len() - 1)
            }
        }
    }

    /// The paths of a service are relative to its `rootDir`, but many files have them relative to the repository.
    fn docker_build(&mut self, node: &Node, root: &str) -> Build {
        let dockerfile = node.text_of("dockerfilePath").unwrap_or("Dockerfile").trim_start_matches('/');
        let context = node.text_of("dockerContext").unwrap_or(".").trim_start_matches('/');

        let is_below_root = self.translator.exists(&resolve(root, dockerfile));
        let base = if is_below_root || node.get("dockerfilePath").is_none() { root } else { self.directory };
        let context =
            if node.get("dockerContext").is_some() { resolve(base, context) } else { root.to_owned() };
        Build::new(&context, Recipe::dockerfile(&resolve(base, dockerfile)), &node.at)
    }

    fn add_disk(&mut self, service: &Service<'_>, workload: &Workload) {
        let Some(disk) = service.node.get("disk") else { return };
        let Some(mount_path) = disk.text_of("mountPath") else {
            self.translator.refuse(&disk.at, "a disk needs a `mountPath`; add it");
            return;
        };

        let mut path = resolve("/", mount_path);
        if let Some(build) = self.app.build_of(workload).filter(|build| build.is_generated())
            && let Some(below) = path.strip_prefix(&format!("{}/", resolve(RENDER_DIRECTORY, &build.context)))
        {
            path = format!("{APP_DIRECTORY}/{below}");
        }

        // Render allows two services to give their disks the same name.
        let mut name = name_of(disk.text_of("name").unwrap_or("data"));
        if self.app.volumes.iter().any(|volume| volume.name == name) {
            name = name_of(&format!("{}-{name}", service.name));
        }
        let size = disk.text_of("sizeGB").and_then(|size| size_text(size, "Gi"));
        self.app.volumes.push(Volume {
            name,
            at: disk.at.clone(),
            path,
            size: size.map_or(VolumeSize::StartsAt(DISK_SIZE), VolumeSize::Stated),
            processes: vec![service.name.clone()],
            basis: Basis::Declared,
        });
    }

    fn add_key_value(&mut self, service: &Service<'_>) -> Name {
        self.unused.add_other_keys(&format!("{}.", service.title), service.node, "type name maxmemoryPolicy");
        let eviction_policy = service.node.text_of("maxmemoryPolicy").unwrap_or("allkeys-lru");
        let engine = Engine::Redis { eviction_policy: Some(eviction_policy.to_owned()) };
        self.app.add_server(service.title, engine, Basis::Declared, &service.node.at)
    }

    fn add_database(&mut self, title: &str, node: &Node) -> Name {
        let mut used = "name diskSizeGB".to_owned();
        let mut version = POSTGRES_VERSION;
        if let Some(Ok(named)) = node.text_of("postgresMajorVersion").map(str::parse::<u32>)
            && named >= POSTGRES_VERSION_MIN
        {
            used += " postgresMajorVersion";
            version = named;
        }
        self.unused.add_other_keys(&format!("{title}."), node, &used);

        // Holdfast's default is larger than the smallest disks at Render, because it includes the write-ahead log.
        let gigabytes = node.text_of("diskSizeGB").and_then(|size| size.parse::<u32>().ok());
        let size = gigabytes.filter(|size| *size > 5).map(|size| format!("{size}Gi"));
        self.app.add_server(title, Engine::Postgres { version, size }, Basis::Declared, &node.at)
    }
}

/// What a service without a Dockerfile chooses for the generated one.
fn settings_of(service: &Service<'_>, literals: &BTreeMap<&str, &str>) -> Settings {
    let node = service.node;
    let build_command = node.text_of("buildCommand").map(|script| script.trim().to_owned());
    let mut settings = Settings { build_command, ..Settings::default() };

    if service.kind == Kind::StaticSite {
        let folder = node.text_of("staticPublishPath").map(|folder| folder.trim_start_matches('/'));
        settings.output_dir = folder.map(|folder| resolve("", folder));
        settings.version =
            literals.get("HUGO_VERSION").or(literals.get("NODE_VERSION")).map(|it| (*it).to_owned());
        return settings;
    }

    settings.language = runtime_of(node).map(str::to_owned);
    let variable = VERSION_VARIABLES.iter().find(|(runtime, _)| Some(*runtime) == runtime_of(node));
    settings.version = variable.and_then(|(_, name)| literals.get(name)).map(|it| (*it).to_owned());
    settings
}

/// Adds the number of instances, their memory, their check and their time to stop.
fn add_limits(workload: &mut Workload, node: &Node, used: &mut String) {
    if let Some((_, memory)) = PLAN_MEMORY.iter().find(|(plan, _)| Some(*plan) == node.text_of("plan")) {
        *used += " plan";
        workload.set_key(Key::new("default_memory", Toml::text(memory), &node.at));
    }
    if workload.is_task() {
        return;
    }

    let count = node.text_of("numInstances").or(text_at(node, "scaling.minInstances"));
    if let Some(Ok(count @ 1..)) = count.map(str::parse::<u32>) {
        *used += " numInstances";
        if count != 1 {
            workload.set_key(Key::new("replicas", Toml::raw(count), &node.at));
        }
    }
    if let Some(Ok(seconds)) = node.text_of("maxShutdownDelaySeconds").map(str::parse::<u32>) {
        *used += " maxShutdownDelaySeconds";
        workload.set_key(Key::new("stop_grace", Toml::Text(format!("{seconds}s")), &node.at));
    }
    if workload.role == Role::Website
        && let Some(path) = text_at(node, "healthCheckPath")
    {
        *used += " healthCheckPath";
        workload.set_key(health_key(path, &node.at));
    }
}
