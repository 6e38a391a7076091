//! An app as the files of its project describe it, before it becomes a manifest.

use crate::{name_of, toml_tree::Key, yaml::At};
use holdfast_dockerfile::{Generated, Settings, Start, UrlForm};
use holdfast_types::Name;
use std::collections::{BTreeMap, BTreeSet};

/// The process that visitors reach.
pub(super) const WEB: &str = "web";
/// The task that runs once in each deploy of `web`.
pub(super) const RELEASE: &str = "release";
/// The variable in which most apps expect the URL of their database.
pub(super) const DATABASE_URL: &str = "DATABASE_URL";
/// The URL of `web`, as a manifest refers to it.
pub(super) const OWN_URL: &str = "${routes.web.url}";
/// The host name of `web`, as a manifest refers to it.
pub(super) const OWN_HOST: &str = "${routes.web.host}";
/// The major version of a new database. A deployed app would be upgraded if this number changed.
pub(super) const POSTGRES_VERSION: u32 = 18;

/// All that an app consists of.
#[derive(Default)]
pub(super) struct App {
    pub builds: Vec<Build>,
    /// The first one is the main process, which is `web` if the app has a website.
    pub workloads: Vec<Workload>,
    pub servers: Vec<Server>,
    pub volumes: Vec<Volume>,
}

/// An image that is built from the project.
pub(super) struct Build {
    pub at: At,
    /// The directory that the build sees, relative to the project.
    pub context: String,
    pub recipe: Recipe,
    pub args: BTreeMap<String, String>,
    /// The variables that the build gets as secrets of the same names.
    pub secrets: BTreeSet<String>,
    /// The text of the Dockerfile, once it has been read or generated.
    pub dockerfile: String,
    /// What was recognised, if the Dockerfile is a generated one. The user may have saved it.
    pub generated: Option<Generated>,
}

/// Where the Dockerfile of a build comes from.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Recipe {
    /// It is the user's own file. The path is relative to the project.
    Dockerfile { path: String, target: Option<String> },
    /// It is generated with these settings.
    Generated(Box<Settings>),
}

/// A process or a task.
pub(super) struct Workload {
    pub name: Name,
    pub at: At,
    pub role: Role,
    pub image: Image,
    /// Absent means the command of the image.
    pub command: Option<Command>,
    pub env: Vec<Variable>,
    /// The port that a file names.
    pub port: Option<u16>,
    /// Further keys of the manifest, such as `replicas`.
    pub keys: Vec<Key>,
}

/// When a workload runs, and who can reach it.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Role {
    /// A process with a public route.
    Website,
    /// A process that other processes of the app connect to.
    Private,
    /// A process that listens on no port.
    Worker,
    /// A task that runs once in each deploy.
    Release,
    /// A task with this cron expression.
    Scheduled(String),
    /// A task that runs on request.
    Manual,
}

/// What a workload runs in.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Image {
    /// The build with this index in [`App::builds`].
    Built(usize),
    /// A ready-made image.
    Reference(String),
    /// The image of this other workload, whose variables it gets too.
    Like(Name),
}

/// A command line, as a file has it.
#[derive(Clone)]
pub(super) struct Command {
    pub script: String,
    pub entrypoint: Entrypoint,
    pub at: At,
}

/// What a command does to the `ENTRYPOINT` of the user's Dockerfile.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Entrypoint {
    Replaced,
    Kept,
}

/// An environment variable of a workload.
#[derive(Clone)]
pub(super) struct Variable {
    pub name: String,
    pub value: Value,
    pub at: At,
}

/// Where the value of a [`Variable`] comes from.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Value {
    /// A text from a file. It may be a password, and cannot refer to a secret.
    Literal(String),
    /// A text that Holdfast has written, which may refer to routes and secrets.
    Expression(String),
    /// A random secret.
    Generated { secret: String, format: Option<&'static str> },
    /// Only the user has the value of this secret. `hint` says what it is, and may be empty.
    FromUser { secret: String, hint: String, basis: Basis },
    /// The user may have set this secret. Otherwise the variable is left out.
    Optional(String),
    /// A part of the address of a [`Server`].
    Server { name: Name, part: Part },
}

/// Whether a file says that the app needs something, or Holdfast has concluded it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Basis {
    Declared,
    Inferred,
}

/// A part of the address of a [`Server`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Part {
    Url,
    /// The URL of a PostgreSQL database in a form that a library needs.
    UrlAs(UrlForm),
    Host,
    Port,
    HostAndPort,
    User,
    Password,
    Database,
}

/// A data server that Holdfast runs for the app.
pub(super) struct Server {
    pub name: Name,
    pub at: At,
    pub engine: Engine,
    pub basis: Basis,
}

/// The program of a [`Server`], with its settings.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Engine {
    Postgres { version: u32, size: Option<String> },
    Redis { eviction_policy: Option<String> },
}

/// A directory that outlives deploys.
pub(super) struct Volume {
    pub name: Name,
    pub at: At,
    pub path: String,
    pub size: VolumeSize,
    /// The processes that mount it.
    pub processes: Vec<Name>,
    pub basis: Basis,
}

/// The size of a volume. One that no file states is only where it starts.
pub(super) enum VolumeSize {
    Default,
    /// The default of the platform that the file is for.
    StartsAt(&'static str),
    Stated(String),
}

impl App {
    /// An app whose only process is `web`, which runs the command of this build.
    pub fn with_web(build: Build) -> Self {
        let web = Workload::new(name_of(WEB), Role::Website, Image::Built(0), &build.at);
        Self { builds: vec![build], workloads: vec![web], ..Self::default() }
    }

    pub fn workload(&self, name: &str) -> Option<&Workload> {
        self.workloads.iter().find(|workload| workload.name.as_str() == name)
    }

    pub fn workload_mut(&mut self, name: &str) -> Option<&mut Workload> {
        self.workloads.iter_mut().find(|workload| workload.name.as_str() == name)
    }

    /// Whether a process, a task or a server has this name.
    pub fn has_name(&self, name: &Name) -> bool {
        self.workload(name.as_str()).is_some() || self.servers.iter().any(|server| server.name == *name)
    }

    /// Whether its processes and tasks run more than one image. A database does not count.
    pub fn has_several_images(&self) -> bool {
        let mut images = self.workloads.iter().map(|workload| &workload.image);
        let has_other =
            images.any(|image| !matches!(image, Image::Like(_)) && *image != self.workloads[0].image);
        has_other || self.servers.iter().any(|server| !server.is_postgres())
    }

    /// Whether `${routes.web.url}` has a value.
    pub fn has_website(&self) -> bool {
        self.workload(WEB).is_some_and(|web| web.role == Role::Website)
    }

    /// The index of the build whose image a workload runs.
    pub fn build_index_of(&self, workload: &Workload) -> Option<usize> {
        let image = match &workload.image {
            Image::Like(other) => &self.workload(other.as_str())?.image,
            own => own,
        };
        if let Image::Built(index) = image { Some(*index) } else { None }
    }

    /// The build whose image a workload runs.
    pub fn build_of(&self, workload: &Workload) -> Option<&Build> {
        self.builds.get(self.build_index_of(workload)?)
    }

    /// The workloads that have variables of their own and run the image of a build. The build is made for the first.
    pub fn users_of(&mut self, build: usize) -> impl Iterator<Item = &mut Workload> {
        self.workloads.iter_mut().filter(move |workload| workload.image == Image::Built(build))
    }

    /// Adds a workload that has the image and the variables of `base`.
    pub fn add_like(&mut self, base: &Name, name: Name, role: Role, command: Command) {
        let mut workload = Workload::new(name, role, Image::Like(base.clone()), &command.at);
        workload.command = Some(command);
        self.workloads.push(workload);
    }

    /// Sets a variable for all workloads.
    pub fn set_variable(&mut self, variable: &Variable) {
        for workload in &mut self.workloads {
            if !matches!(workload.image, Image::Like(_)) {
                workload.set_variable(variable.clone());
            }
        }
    }

    /// Gives a variable to the users of a build that do not have it yet. A value that needs the address of a website is
    /// left out of an app without one.
    pub fn add_default(&mut self, build: usize, variable: &Variable) {
        let needs_website = matches!(&variable.value, Value::Expression(text) if text.contains("${routes."));
        if needs_website && !self.has_website() {
            return;
        }
        for workload in self.users_of(build) {
            if workload.variable(&variable.name).is_none() {
                workload.env.push(variable.clone());
            }
        }
    }

    /// Gives a variable to the users of a build, in the place of the value that they have.
    pub fn replace(&mut self, build: usize, variable: &Variable) {
        for workload in self.users_of(build) {
            workload.set_variable(variable.clone());
        }
    }

    /// The value that the first user of a build has for a variable.
    pub fn value_for(&self, build: usize, name: &str) -> Option<&Value> {
        let owner = self.workloads.iter().find(|workload| workload.image == Image::Built(build))?;
        owner.variable(name)
    }

    /// The name of the app's first PostgreSQL database, if it has one.
    pub fn first_database(&self) -> Option<Name> {
        self.servers.iter().find(|server| server.is_postgres()).map(|server| server.name.clone())
    }

    /// The name of the app's first PostgreSQL database. One is added if there is none.
    pub fn database(&mut self, at: &At) -> Name {
        match self.first_database() {
            Some(name) => name,
            None => self.add_server("db", Engine::postgres(), Basis::Inferred, at),
        }
    }

    /// Adds a server, and returns its name. That is `wanted`, with a number if the name is taken.
    pub fn add_server(&mut self, wanted: &str, engine: Engine, basis: Basis, at: &At) -> Name {
        let mut name = name_of(wanted);
        let mut number = 1;
        while self.has_name(&name) {
            number += 1;
            name = name_of(&format!("{wanted:.48}-{number}"));
        }
        self.servers.push(Server { name: name.clone(), at: at.clone(), engine, basis });
        name
    }

    /// Adds a volume that a framework needs to all processes of a build, unless a declared volume covers its path.
    pub fn add_inferred_volume(&mut self, build: usize, name: &str, path: &str, at: &At) {
        let mut processes = Vec::new();
        for workload in &self.workloads {
            if !workload.is_task() && self.build_index_of(workload) == Some(build) {
                processes.push(workload.name.clone());
            }
        }
        let Some(owner) = processes.first() else { return };

        let mut own_volumes = self.volumes.iter().filter(|volume| volume.processes.contains(owner));
        if own_volumes.any(|volume| format!("{path}/").starts_with(&format!("{}/", volume.path))) {
            return;
        }

        let mut name = name_of(name);
        if build > 0 || self.volumes.iter().any(|volume| volume.name == name) {
            name = name_of(&format!("{owner}-{name}"));
        }
        let path = path.to_owned();
        self.volumes.push(Volume {
            name,
            at: at.clone(),
            path,
            size: VolumeSize::Default,
            processes,
            basis: Basis::Inferred,
        });
    }
}

impl Build {
    pub fn new(context: &str, recipe: Recipe, at: &At) -> Self {
        Self {
            at: at.clone(),
            context: context.to_owned(),
            recipe,
            args: BTreeMap::new(),
            secrets: BTreeSet::new(),
            dockerfile: String::new(),
            generated: None,
        }
    }

    /// Whether the image is a static site.
    pub fn is_site(&self) -> bool {
        self.generated.as_ref().is_some_and(|generated| matches!(generated.start, Start::Site(_)))
    }

    /// Whether the build runs the app's own code, which reads the variables of the app.
    pub fn reads_variables(&self) -> bool {
        self.generated.as_ref().is_some_and(|generated| generated.needs.build_reads_variables)
    }

    pub const fn is_generated(&self) -> bool {
        matches!(self.recipe, Recipe::Generated(_))
    }
}

impl Recipe {
    /// A generated Dockerfile for which nothing is chosen.
    pub fn generated() -> Self {
        Self::Generated(Box::default())
    }

    pub fn dockerfile(path: &str) -> Self {
        Self::Dockerfile { path: path.to_owned(), target: None }
    }
}

impl Workload {
    pub fn new(name: Name, role: Role, image: Image, at: &At) -> Self {
        Self {
            name,
            at: at.clone(),
            role,
            image,
            command: None,
            env: Vec::new(),
            port: None,
            keys: Vec::new(),
        }
    }

    pub const fn is_task(&self) -> bool {
        matches!(self.role, Role::Release | Role::Scheduled(_) | Role::Manual)
    }

    pub fn variable(&self, name: &str) -> Option<&Value> {
        self.env.iter().find(|variable| variable.name == name).map(|variable| &variable.value)
    }

    /// Sets a variable, and replaces an earlier value.
    pub fn set_variable(&mut self, variable: Variable) {
        self.env.retain(|earlier| earlier.name != variable.name);
        self.env.push(variable);
    }

    /// Sets a key of the manifest, and replaces an earlier value.
    pub fn set_key(&mut self, key: Key) {
        self.keys.retain(|earlier| earlier.name != key.name);
        self.keys.push(key);
    }

    /// The port that the variable `PORT` names.
    pub fn port_variable(&self) -> Option<u16> {
        if let Some(Value::Literal(text)) = self.variable("PORT") { text.parse().ok() } else { None }
    }
}

impl Command {
    /// A command that is the whole command line of its container.
    pub fn new(script: &str, at: &At) -> Self {
        Self { script: script.trim().to_owned(), entrypoint: Entrypoint::Replaced, at: at.clone() }
    }

    /// A command that replaces only the `CMD` of its image.
    pub fn after_entrypoint(script: &str, at: &At) -> Self {
        Self { entrypoint: Entrypoint::Kept, ..Self::new(script, at) }
    }
}

impl Variable {
    pub fn new(name: &str, value: Value, at: &At) -> Self {
        Self { name: name.to_owned(), value, at: at.clone() }
    }
}

impl Value {
    /// A secret of 64 hexadecimal digits.
    pub fn generated(secret: &str) -> Self {
        Self::Generated { secret: secret.to_owned(), format: None }
    }

    pub fn from_user(secret: &str, hint: &str, basis: Basis) -> Self {
        Self::FromUser { secret: secret.to_owned(), hint: hint.to_owned(), basis }
    }
}

impl Part {
    pub const fn is_url(self) -> bool {
        matches!(self, Self::Url | Self::UrlAs(_))
    }
}

impl Engine {
    pub const fn postgres() -> Self {
        Self::Postgres { version: POSTGRES_VERSION, size: None }
    }
}

impl Server {
    pub const fn is_postgres(&self) -> bool {
        matches!(self.engine, Engine::Postgres { .. })
    }
}
