//! Turns an [`App`] into the processes, tasks and tables of a manifest, and says what will be built and started.

use super::{
    app::{
        App, Build, Command, DATABASE_URL, Engine, Entrypoint, Image, Part, Recipe, Role, Server, Value,
        Variable, Volume, VolumeSize, WEB, Workload,
    },
    folder::relative_to,
    generation::language_of,
    kept_data::DATABASES_LABEL,
    port::{PortEvidence, add_port},
    selection::{UNUSED_LABEL, unused_procfile},
};
use crate::{
    FILES_LABEL, Message, SettingKey, Translation, Translator,
    own_dockerfile::Stage,
    toml_tree::{Key, Table, Toml},
    translated_service::Service,
    value_syntax,
    web_port::NAMED_PORT_LABEL,
    yaml::At,
};
use holdfast_dockerfile::{Generated, PORT, Start, with_exec};
use holdfast_types::{Name, database};
use std::collections::{BTreeMap, BTreeSet};

const REDIS_IMAGE: &str = "redis:7";
const REDIS_PORT: u16 = 6379;
/// Redis needs memory beyond its data, most of all while it rewrites its log.
const REDIS_DATA_MAX: &str = "128mb";
const REDIS_MEMORY: &str = "256Mi";

/// Writes the manifest of an app that was made from `files`.
pub(super) fn write(
    mut translator: Translator<'_>,
    name: &Name,
    app: &App,
    files: Vec<String>,
) -> Result<Translation, Vec<Message>> {
    let at = app.workloads[0].at.clone();
    let database_variables = database_variables(app);
    let labels = labels(app, &files, unused_procfile(&mut translator, &files), &database_variables);
    let mut writer = Writer { translator: &mut translator, app, database_variables, labels };

    let mut services = Vec::new();
    let mut names = BTreeSet::new();
    for workload in &app.workloads {
        if !names.insert(&workload.name) {
            let text = format!("a second process or task would be named {}; rename one", workload.name);
            writer.translator.refuse(&workload.at, text);
        }
        services.push(writer.service(workload));
    }

    let mut tables = Vec::from_iter(writer.main_build_table());
    for server in &app.servers {
        tables.push(writer.server(server, &mut services));
    }
    tables.extend(app.volumes.iter().map(|volume| writer.volume_table(volume)));
    for website in app.workloads.iter().filter(|workload| workload.role == Role::Website) {
        tables.push(Table::new("[[routes]]", vec![("process", Toml::text(&website.name))], &website.at));
    }
    tables.extend(secrets_table(app, &at));
    if !app.servers.is_empty() || app.workloads.iter().any(|workload| workload.role == Role::Release) {
        let mut deploy = Table::new("[deploy]", Vec::new(), &at);
        deploy.keys.push(
            Key::new("deadline", Toml::text("20m"), &at).with_comment("for pulls, tasks and first starts"),
        );
        tables.push(deploy);
    }

    let mut translation = translator.write(name, &at, &services, &tables)?;
    translation.files = files;
    translation.notes.sort_by_key(|note| note.file != *at.file);
    Ok(translation)
}

/// The key for the memory of a process for which no file names any.
pub(super) fn default_memory(at: &At) -> Key {
    Key::new("default_memory", Toml::text("512Mi"), at).with_comment("`memory` sets a fixed cap")
}

/// The command that runs a script in a shell.
pub(super) fn in_shell(script: String) -> Toml {
    Toml::Words(vec!["sh".into(), "-c".into(), script])
}

/// The variable of each database. Every process of the app's own code gets it, so no other value may have its name.
fn database_variables(app: &App) -> BTreeMap<Name, String> {
    let variables: Vec<&Variable> = app.workloads.iter().flat_map(|workload| &workload.env).collect();
    let mut chosen = BTreeMap::new();
    for server in app.servers.iter().filter(|server| server.is_postgres()) {
        let url = Value::Server { name: server.name.clone(), part: Part::Url };
        let mut candidates: Vec<String> =
            variables.iter().filter(|it| it.value == url).map(|it| it.name.clone()).collect();
        candidates.push(DATABASE_URL.to_owned());
        candidates.retain(|name| variables.iter().all(|it| it.name != *name || it.value == url));

        let free = candidates.into_iter().find(|name| chosen.values().all(|taken| taken != name));
        let own_name = format!("POSTGRES_{}_URL", server.name.as_str().to_uppercase().replace('-', "_"));
        chosen.insert(server.name.clone(), free.unwrap_or(own_name));
    }
    chosen
}

/// The labels from which a later translation learns what this one has chosen.
fn labels(
    app: &App,
    files: &[String],
    unused: Option<&str>,
    database_variables: &BTreeMap<Name, String>,
) -> Toml {
    let mut labels = vec![(FILES_LABEL, Toml::Text(files.join(",")))];
    labels.extend(unused.map(|path| (UNUSED_LABEL, Toml::text(path))));
    if let Some(web) = app.workloads.iter().find(|workload| workload.name.as_str() == WEB)
        && let Some(port) = named_port(web, app.build_of(web))
    {
        labels.push((NAMED_PORT_LABEL, Toml::text(port)));
    }
    if !database_variables.is_empty() {
        let entries: Vec<String> =
            database_variables.iter().map(|(name, variable)| format!("{name}={variable}")).collect();
        labels.push((DATABASES_LABEL, Toml::Text(entries.join(","))));
    }
    Toml::table(labels)
}

fn secrets_table(app: &App, at: &At) -> Option<Table> {
    let mut generated = BTreeMap::new();
    let mut required = BTreeSet::new();
    for variable in app.workloads.iter().flat_map(|workload| &workload.env) {
        if let Value::Generated { secret, format, .. } = &variable.value {
            generated.insert(secret.as_str(), *format);
        } else if let Value::FromUser { secret, .. } = &variable.value {
            required.insert(secret.as_str());
        }
    }
    required.retain(|name| !generated.contains_key(name));

    let mut keys = Vec::new();
    if !generated.is_empty() {
        keys.push(("generate", Toml::List(generated.keys().map(Toml::text).collect())));
    }
    let formats: Vec<_> =
        generated.iter().filter_map(|(name, format)| Some((*name, Toml::text((*format)?)))).collect();
    if !formats.is_empty() {
        keys.push(("formats", Toml::table(formats)));
    }
    if !required.is_empty() {
        keys.push(("required", Toml::List(required.iter().map(Toml::text).collect())));
    }
    if keys.is_empty() { None } else { Some(Table::new("[secrets]", keys, at)) }
}

struct Writer<'w, 'a> {
    translator: &'w mut Translator<'a>,
    app: &'w App,
    database_variables: BTreeMap<Name, String>,
    labels: Toml,
}

impl Writer<'_, '_> {
    fn service(&mut self, workload: &Workload) -> Service {
        let at = &workload.at;
        let mut service = Service::new(workload.name.clone(), at);
        service.is_task = workload.is_task();
        service.keys.clone_from(&workload.keys);

        match &workload.image {
            Image::Like(other) => service.set("like", Toml::text(other), at),
            Image::Reference(reference) => service.set("image", Toml::text(reference), at),
            Image::Built(_) if workload.image == self.app.workloads[0].image => {}
            Image::Built(index) => {
                let keys = self.build_keys(&self.app.builds[*index]);
                service.set(
                    "image.build",
                    Toml::Table(keys.into_iter().map(|key| (key.name, key.value)).collect()),
                    at,
                );
            }
        }
        if !matches!(workload.image, Image::Like(_)) && !service.has("default_memory") {
            service.keys.push(default_memory(at));
        }

        let build = self.app.build_of(workload);
        let stage = build.map(stage_of).unwrap_or_default();
        // The image's own command keeps its entry point and needs no shell.
        let command = workload.command.as_ref().filter(|command| !stage.runs(&command.script));
        if let Some(command) = command {
            service.keys.push(command_key(command, build));
        }

        self.add_variables(workload, &mut service);
        self.note_command(workload, &stage);
        match &workload.role {
            Role::Website => {
                let evidence = PortEvidence {
                    named: named_port(workload, build),
                    dockerfile: build.map_or("", |build| &build.dockerfile),
                    runs_own_command: command.is_none()
                        && build.is_none_or(|build| build.generated.is_none()),
                };
                add_port(self.translator, &mut service, &evidence);
            }
            Role::Private => add_private_port(workload, build, &mut service),
            Role::Release => service.set("when", Toml::text("deploy"), at),
            Role::Scheduled(schedule) => {
                service.set("schedule", Toml::text(schedule), at);
                // A volume that a process has to itself would stop that process during each run.
                if self.app.volumes.iter().any(|volume| volume.processes.len() == 1) {
                    service.set("volumes_from", Toml::raw(false), at);
                }
            }
            Role::Worker | Role::Manual => {}
        }
        service
    }

    fn add_variables(&mut self, workload: &Workload, service: &mut Service) {
        let is_site = self.app.build_of(workload).is_some_and(Build::is_site);
        let mut dependencies = BTreeSet::new();
        for Variable { name, value, at } in &workload.env {
            let value = match value {
                // The variables of a static site have gone into its build.
                Value::Literal(_) | Value::Expression(_) if is_site => continue,
                Value::Literal(text) => {
                    Toml::Template(self.translator.secrets.hide_variable(name, text.clone()))
                }
                Value::Expression(text) => Toml::text(text),
                Value::Generated { secret, .. }
                | Value::FromUser { secret, .. }
                | Value::Optional(secret) => Toml::Text(format!("${{secrets.{secret}}}")),
                Value::Server { name: server, part } => {
                    // `[databases]` gives its variable and its dependency to all that run the app's own code.
                    let database_variable = self.database_variables.get(server);
                    if database_variable.is_none() || matches!(workload.image, Image::Reference(_)) {
                        dependencies.insert(server);
                    }
                    match database_variable {
                        Some(variable) if variable == name => continue,
                        Some(_) => Toml::Text(postgres_address(server, *part)),
                        None => Toml::Text(redis_address(server, *part)),
                    }
                }
            };
            service.env.push(Key::new(name, value, at));
        }

        if !dependencies.is_empty() {
            service.set(
                "depends_on",
                Toml::List(dependencies.into_iter().map(Toml::text).collect()),
                &workload.at,
            );
        }
    }

    /// Says what a workload runs, unless the summary of a generated Dockerfile has said it.
    fn note_command(&mut self, workload: &Workload, stage: &Stage) {
        let name = &workload.name;
        let script = workload.command.as_ref().map(|command| command.script.clone()).or(stage.command());
        let what = match script {
            Some(script) => format!("`{}`", self.translator.secrets.hide_within(name.as_str(), &script)),
            None => "the command of its base image".to_owned(),
        };
        let action = match &workload.role {
            Role::Website | Role::Private | Role::Worker => format!("{name} starts with {what}"),
            Role::Release => format!("{name} runs {what} in each deploy"),
            Role::Scheduled(schedule) => format!("{name} runs {what} at `{schedule}`, in UTC"),
            Role::Manual => format!("{name} runs {what} on request"),
        };

        let at = workload.command.as_ref().map_or(&workload.at, |command| &command.at);
        let text = match &workload.image {
            Image::Like(_) => action,
            Image::Reference(reference) => format!("{action}, in the image {reference}"),
            Image::Built(index) => match &self.app.builds[*index] {
                Build { recipe: Recipe::Dockerfile { path, .. }, context, .. } => {
                    let folder = if context == "." { "the project's folder" } else { context };
                    format!("the image is built with {path} from {folder}; {action}")
                }
                _ if workload.command.is_none() => return,
                _ => action,
            },
        };
        self.translator.note(at, text);
    }

    /// `[image.build]`, if the main process has a build.
    fn main_build_table(&self) -> Option<Table> {
        let build = self.app.build_of(&self.app.workloads[0])?;
        let mut table = Table::new("[image.build]", Vec::new(), &build.at);
        table.keys = self.build_keys(build);
        if let (Recipe::Generated(settings), Some(generated)) = (&build.recipe, &build.generated) {
            let mut comments =
                vec![format!("This is {}. These keys change what Holdfast does:", generated.description)];
            for key in SettingKey::ALL.into_iter().filter(|key| settings.get(*key).is_none()) {
                let line = recognised_value(generated, key).map(|value| key.line(&value));
                comments.extend(line.map(|line| line.trim_start_matches("image.build.").to_owned()));
            }
            if comments.len() > 1 {
                table
                    .keys
                    .extend(comments.into_iter().map(|text| Key::new("", Toml::Comment(text), &build.at)));
            }
        }
        Some(table)
    }

    fn build_keys(&self, build: &Build) -> Vec<Key> {
        let mut keys = vec![("context", Toml::Text(self.translator.in_folder(&build.context)))];
        match &build.recipe {
            Recipe::Dockerfile { path, target } => {
                let path = relative_to(&build.context, path);
                if path != "Dockerfile" {
                    keys.push(("dockerfile", Toml::Text(path)));
                }
                keys.extend(target.iter().map(|target| ("target", Toml::text(target))));
            }
            Recipe::Generated(settings) => {
                for key in SettingKey::ALL {
                    keys.extend(settings.get(key).map(|value| (key.name(), Toml::text(value))));
                }
            }
        }

        if !build.args.is_empty() {
            keys.push((
                "args",
                Toml::table(build.args.iter().map(|(name, value)| (name.as_str(), Toml::text(value)))),
            ));
        }
        if !build.secrets.is_empty() {
            let sources =
                build.secrets.iter().map(|name| (name.as_str(), Toml::table([("env", Toml::text(name))])));
            keys.push(("secrets", Toml::table(sources)));
        }
        keys.push(("labels", self.labels.clone()));
        keys.into_iter().map(|(name, value)| Key::new(name, value, &build.at)).collect()
    }

    /// The table of a database, or that of the volume of a Redis server, which is added to the `services`.
    /// Names the variables of a database, and the one that leads the app to another.
    fn note_database(&mut self, server: &Server) {
        let Server { name, at, .. } = server;
        let mut url_variable = &self.database_variables[name];
        let mut host_variable = None;
        for variable in self.app.workloads.iter().flat_map(|workload| &workload.env) {
            match &variable.value {
                Value::Server { name: own, part: Part::UrlAs(_) } if own == name => {
                    url_variable = &variable.name
                }
                Value::Server { name: own, part: Part::Host } if own == name => {
                    host_variable = Some(&variable.name)
                }
                _ => {}
            }
        }

        let text = match host_variable {
            Some(host) => format!(
                "the app gets the PostgreSQL database {name} in {url_variable}, and in {host} and the variables beside it, \
                 without TLS; to use another database, set those that the app reads before the first deploy"
            ),
            None => format!(
                "the app gets the PostgreSQL database {name} in {url_variable}, without TLS; to use another database, set \
                 {url_variable} before the first deploy"
            ),
        };
        self.translator.note(at, text);
    }

    fn server(&mut self, server: &Server, services: &mut Vec<Service>) -> Table {
        let Server { name, at, engine, .. } = server;
        match engine {
            Engine::Postgres { version, size } => {
                let variable = &self.database_variables[name];
                let mut keys = vec![("engine", Toml::text("postgres")), ("version", Toml::raw(version))];
                keys.extend(size.iter().map(|size| ("size", Toml::text(size))));
                if variable != DATABASE_URL {
                    keys.push(("variable", Toml::text(variable)));
                }

                self.note_database(server);
                Table::new(&format!("[databases.{name}]"), keys, at)
            }
            Engine::Redis { eviction_policy } => {
                services.push(redis_service(server, eviction_policy.as_deref().unwrap_or("noeviction")));
                self.translator
                    .note(at, format!("the app gets the Redis server {name}, for {REDIS_DATA_MAX} of data"));

                let keys = vec![
                    ("name", Toml::text(name)),
                    ("process", Toml::text(name)),
                    ("path", Toml::text("/data")),
                ];
                Table::new("[[volumes]]", keys, at)
            }
        }
    }

    fn volume_table(&mut self, volume: &Volume) -> Table {
        let Volume { name, at, path, size, processes, .. } = volume;
        let mut keys = vec![("name", Toml::text(name))];
        if let [process] = processes.as_slice() {
            keys.extend([("process", Toml::text(process)), ("path", Toml::text(path))]);
        } else {
            let mut mounts = Vec::new();
            for process in processes {
                let mount = Toml::table([("process", Toml::text(process)), ("path", Toml::text(path))]);
                mounts.push(Key::new("", mount, at));
            }
            keys.push(("mounts", Toml::Lines(mounts)));
        }
        match size {
            VolumeSize::Default => {}
            VolumeSize::StartsAt(size) => {
                keys.extend([("size", Toml::text(size)), ("grows", Toml::raw(true))])
            }
            VolumeSize::Stated(size) => keys.push(("size", Toml::text(size))),
        }

        self.translator.note(at, format!("the volume {name} keeps {path} across deploys"));
        Table::new("[[volumes]]", keys, at)
    }
}

/// What the user's own Dockerfile declares. A generated one counts as declaring nothing.
fn stage_of(build: &Build) -> Stage {
    match &build.recipe {
        Recipe::Dockerfile { target, .. } => Stage::read(&build.dockerfile, target.as_deref()),
        Recipe::Generated(_) => Stage::default(),
    }
}

/// The value that a key would need in order to change nothing.
fn recognised_value(generated: &Generated, key: SettingKey) -> Option<String> {
    match (key, &generated.start) {
        (SettingKey::Language, _) => language_of(&generated.dockerfile),
        (SettingKey::Version, _) => {
            Stage::read(&generated.dockerfile, None).labels.remove("holdfast.version")
        }
        (SettingKey::BuildCommand, _) => Some(generated.build_command.clone().unwrap_or_default()),
        (SettingKey::StartCommand, Start::Command(script)) => Some(script.clone()),
        (SettingKey::OutputDir, Start::Site(folder)) => {
            Some(folder.clone().unwrap_or_else(|| "dist".to_owned()))
        }
        (SettingKey::StartCommand | SettingKey::OutputDir, _) => None,
    }
}

/// `command` or `args`. An image that is not generated may have no shell, so it gets one only if the script needs it.
fn command_key(command: &Command, build: Option<&Build>) -> Key {
    let script = &command.script;
    if build.is_some_and(|build| build.generated.is_some()) {
        return Key::new("command", in_shell(with_exec(script)), &command.at);
    }

    let name = if command.entrypoint == Entrypoint::Kept { "args" } else { "command" };
    let has_expansion = script.contains(['$', '`', '*', '~', '#', '(', '\n']);
    let value = match value_syntax::split(script) {
        Ok((words, None)) if !has_expansion && words.first().is_some_and(|first| !first.contains('=')) => {
            Toml::Words(words)
        }
        _ => in_shell(with_exec(script)),
    };
    Key::new(name, value, &command.at)
}

/// The port that a file names for a website. The server of a generated image may have its own port in its command.
fn named_port(workload: &Workload, build: Option<&Build>) -> Option<u16> {
    let start = build.and_then(|build| build.generated.as_ref()).map(|generated| &generated.start);
    match start {
        Some(Start::Site(_)) => None,
        Some(Start::Command(script)) if workload.command.is_none() && script.contains(&PORT.to_string()) => {
            None
        }
        _ => workload.port.or(workload.port_variable()),
    }
}

/// Declares the port of a private process if a file names it. A wrong guess would keep the process from being ready.
fn add_private_port(workload: &Workload, build: Option<&Build>, service: &mut Service) {
    if let Some(port) = workload.port {
        service.set("ports", Toml::List(vec![Toml::raw(port)]), &workload.at);
    }
    let expects_variable = workload.port.is_some() || build.is_some_and(Build::is_generated);
    if expects_variable && workload.variable("PORT").is_none() {
        service.env.push(Key::new("PORT", Toml::text(workload.port.unwrap_or(PORT)), &workload.at));
    }
}

fn redis_service(server: &Server, eviction_policy: &str) -> Service {
    let at = &server.at;
    // Only the app's own environment can reach the server, so it accepts clients without a password.
    let line = format!(
        "redis-server --protected-mode no --appendonly yes --maxmemory {REDIS_DATA_MAX} --maxmemory-policy"
    );
    let args = line.split(' ').chain([eviction_policy]);

    let mut service = Service::new(server.name.clone(), at);
    service.set("image", Toml::text(REDIS_IMAGE), at);
    service.set("args", Toml::List(args.map(Toml::text).collect()), at);
    service.set("ports", Toml::List(vec![Toml::raw(REDIS_PORT)]), at);
    service.set("memory", Toml::text(REDIS_MEMORY), at);
    service
}

fn postgres_address(name: &Name, part: Part) -> String {
    let [user, password] = database::login_secrets(name);
    match part {
        Part::Url => database::url(
            name.as_str(),
            &format!("${{secrets.{user}|url}}"),
            &format!("${{secrets.{password}|url}}"),
        ),
        Part::UrlAs(form) => form.apply(&postgres_address(name, Part::Url)),
        Part::Host => name.to_string(),
        Part::Port => database::PORT.to_string(),
        Part::HostAndPort => format!("{name}:{}", database::PORT),
        Part::User => format!("${{secrets.{user}}}"),
        Part::Password => format!("${{secrets.{password}}}"),
        Part::Database => "app".to_owned(),
    }
}

/// The server is private to its environment, and has no login.
fn redis_address(name: &Name, part: Part) -> String {
    match part {
        Part::Url | Part::UrlAs(_) => format!("redis://{name}:{REDIS_PORT}"),
        Part::Host => name.to_string(),
        Part::Port => REDIS_PORT.to_string(),
        Part::HostAndPort => format!("{name}:{REDIS_PORT}"),
        Part::User | Part::Password => String::new(),
        Part::Database => "0".to_owned(),
    }
}
