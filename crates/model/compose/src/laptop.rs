//! Finds the signs that a Compose file serves a developer's laptop, and does not describe the app for a server.
//!
//! The file is read without the variables of the shell, so that one which is left aside needs no consent for them.

use crate::{
    Entry, Folder, Input, ReadError, Translator, name_of,
    own_dockerfile::{Stage, is_development_command},
    passwords::has_word,
    project::inside,
    yaml::{At, Node},
};
use holdfast_dockerfile::resolve;
use holdfast_types::Name;
use std::collections::{BTreeMap, BTreeSet};

/// The images of databases, queues and developers' tools, by the last part of their names.
const SUPPORT_IMAGES: &str = "adminer azurite cassandra clickhouse-server cockroach couchdb cp-kafka cp-zookeeper \
    dragonfly dynamodb-local elasticmq elasticsearch etcd firebase-tools influxdb jaeger kafka kafka-ui keydb kibana \
    localstack mailcatcher maildev mailhog mailpit mariadb mc meilisearch memcached minio mongo mongo-express mongodb \
    mongodb-community-server mysql mysql-server nats neo4j opensearch pgadmin4 pgbouncer pgvector pgweb phpmyadmin \
    postgis postgres postgresql qdrant rabbitmq redis redis-commander redis-stack redis-stack-server redisinsight \
    redpanda smtp4dev solr stripe-cli timescaledb timescaledb-ha typesense valkey zipkin zookeeper";
/// The publishers of which every image is such a one.
const SUPPORT_PUBLISHERS: &str = "jaegertracing mssql selenium seleniarm";
/// The names of a service that builds a database with its own extensions.
const DATABASE_SERVICES: &str = "db database";
/// The tags, and the words in a name, of an image that exists only where it was built.
const LOCAL_WORDS: &str = "app dev local my";
/// The words for development in the name of a stage or a Dockerfile.
const DEVELOPMENT_WORDS: &str = "dev develop development local";
/// The variables that choose the mode of a framework.
const MODE_VARIABLES: &str =
    "APP_ENV ASPNETCORE_ENVIRONMENT DJANGO_SETTINGS_MODULE FLASK_ENV MIX_ENV NODE_ENV RACK_ENV RAILS_ENV";
/// The variables that make a framework show debug pages.
const DEBUG_VARIABLES: &str = "APP_DEBUG DJANGO_DEBUG FLASK_DEBUG";
/// The images of languages, which run whatever source is mounted into them.
const LANGUAGE_IMAGES: &str = "node python php ruby golang rust composer bun";
/// The words with which the comment at the top of a file says whom it is for.
const DEVELOPMENT_PHRASES: [&str; 5] =
    ["for development", "for local development", "development only", "not for production", "for testing"];
/// The commands that start all that a developer needs, or keep a container alive for an editor.
const LAPTOP_COMMANDS: [&str; 3] = ["bin/dev", "sleep infinity", "tail -f /dev/null"];

/// What the active services of Compose files do with the project.
pub(crate) struct Stack {
    /// The start of the first file.
    pub at: At,
    pub services: Vec<ServiceUse>,
    /// Whether the comment at the top of the first file says that it is for development.
    pub says_development: bool,
}

/// What one service does with the project.
pub(crate) struct ServiceUse {
    pub name: String,
    pub image: ImageUse,
    /// Whether it mounts the project's folder, or the source that its image is built from.
    pub mounts_source: bool,
    /// Whether the whole project is mounted into its own image or that of a language, so that an edit counts at once.
    pub runs_from_mount: bool,
    /// The mounts in which it may keep data.
    pub data_mounts: Vec<DataMount>,
    /// Whether it has variables that may choose Django's settings.
    pub chooses_settings: bool,
    /// What shows that it runs for development, as in `runs a development server`.
    pub development_sign: Option<String>,
}

/// A mount of a named volume or of a folder, which the service may write to.
#[derive(Clone)]
pub(crate) struct DataMount {
    /// The folder of the project. A named volume has none.
    pub folder: Option<String>,
    /// The path in the container.
    pub target: String,
    /// The variables of the service that name a path in there, with their values.
    pub variables: BTreeMap<String, String>,
}

/// Where the image of a service comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ImageUse {
    /// It is a database or a tool.
    Support,
    /// It is built in this context, relative to the folder.
    Built(String),
    /// No registry is likely to have an image of this name.
    Local(String),
    /// Any other image.
    Ready,
    /// The service has neither `image` nor `build`, so its file only adds to another one.
    Missing,
}

/// A folder whose shell has only the settings of Compose itself.
struct WithoutVariables<'a>(&'a dyn Folder);

impl Folder for WithoutVariables<'_> {
    fn read(&self, path: &str) -> Result<Entry, ReadError> {
        self.0.read(path)
    }

    fn is_allowed(&self, path: &str) -> bool {
        self.0.is_allowed(path)
    }

    fn variable(&self, name: &str) -> Option<String> {
        if name == "COMPOSE_PROFILES" { self.0.variable(name) } else { None }
    }
}

impl Stack {
    /// Reads the Compose files of an input. There is no stack if they cannot be parsed, or have no active service.
    pub fn of(input: &Input<'_>) -> Option<Self> {
        let input = Input { folder: &WithoutVariables(input.folder), ..input.clone() };
        let mut translator = Translator::new(&input);
        let root = translator.load_compose_files()?;
        let project = translator.select(root);

        let mut services = Vec::new();
        for (name, node) in &project.services {
            let image = image_use(name, node);
            let mounted_paths = mounted_paths(node);
            let development_sign =
                development_sign(node).or_else(|| image_sign(&mut translator, node, &image));
            services.push(ServiceUse {
                name: name.clone(),
                mounts_source: mounts_source(&mounted_paths, &image),
                runs_from_mount: runs_from_mount(node, &mounted_paths, &image),
                data_mounts: data_mounts(node),
                chooses_settings: may_set(node, "DJANGO_SETTINGS_MODULE"),
                image,
                development_sign,
            });
        }
        if services.is_empty() {
            return None;
        }

        let says_development = input.files.first().is_some_and(|file| says_development(&file.text));
        Some(Self { at: project.at, services, says_development })
    }

    /// The services that are neither databases nor tools.
    pub fn apps(&self) -> Vec<&ServiceUse> {
        self.services.iter().filter(|service| service.image != ImageUse::Support).collect()
    }

    /// The names of the databases and tools.
    pub fn support_names(&self) -> Vec<&str> {
        let support = self.services.iter().filter(|service| service.image == ImageUse::Support);
        support.map(|service| service.name.as_str()).collect()
    }

    /// The names that its services have as processes and tasks.
    pub fn workload_names(&self) -> BTreeSet<Name> {
        self.services.iter().map(|service| name_of(&service.name)).collect()
    }

    /// Whether a service builds an image of the project.
    pub fn builds(&self) -> bool {
        self.services.iter().any(ServiceUse::is_built)
    }

    /// The first service that runs the project's source for development.
    pub fn development_service(&self) -> Option<&ServiceUse> {
        let mut apps = self.apps().into_iter();
        apps.find(|app| app.development_sign.is_some() && (app.mounts_source || app.is_built()))
    }
}

impl ServiceUse {
    pub const fn is_built(&self) -> bool {
        matches!(self.image, ImageUse::Built(_))
    }
}

fn image_use(service_name: &str, node: &Node) -> ImageUse {
    if let Some(build) = node.get("build") {
        let declared = build.text_of("context").unwrap_or(".");
        let context = inside(&build.at.directory, declared).unwrap_or_else(|| declared.to_owned());
        let is_named_as_support =
            has_word(SUPPORT_IMAGES, service_name) || has_word(DATABASE_SERVICES, service_name);
        let has_own_files =
            context != "." || build.text_of("dockerfile").is_some_and(|it| it.contains(service_name));
        return if is_named_as_support && has_own_files {
            ImageUse::Support
        } else {
            ImageUse::Built(context)
        };
    }

    let Some(image) = node.get("image") else { return ImageUse::Missing };
    // A name with an unset variable has no text.
    let Some(reference) = image.text() else { return ImageUse::Ready };
    let without_digest = reference.split('@').next().unwrap_or(reference);
    let (publisher, name_and_tag) = without_digest.rsplit_once('/').unwrap_or(("", without_digest));
    let (name, tag) = name_and_tag.split_once(':').unwrap_or((name_and_tag, ""));

    if has_word(SUPPORT_IMAGES, name) || publisher.split('/').any(|part| has_word(SUPPORT_PUBLISHERS, part)) {
        return ImageUse::Support;
    }

    let has_local_word = name.split(['-', '_']).chain([tag]).any(|word| has_word(LOCAL_WORDS, word));
    if (publisher.is_empty() && has_local_word) || node.text_of("pull_policy") == Some("never") {
        return ImageUse::Local(reference.to_owned());
    }
    ImageUse::Ready
}

/// The paths of the project that a service mounts, relative to the folder.
fn mounted_paths(node: &Node) -> Vec<String> {
    let mut paths = Vec::new();
    for item in node.items_of("volumes") {
        let written = item.text().or_else(|| item.text_of("source")).unwrap_or_default();
        let source = written.split(':').next().unwrap_or_default();
        if source.starts_with('.') {
            paths.extend(inside(&item.at.directory, source));
        }
    }
    paths
}

fn data_mounts(node: &Node) -> Vec<DataMount> {
    let mut mounts = Vec::new();
    for item in node.items_of("volumes") {
        let parts: Vec<&str> = item.text().unwrap_or_default().split(':').collect();
        let ([source, target] | [source, target, "rw"]) = parts[..] else { continue };

        // A name with a dot is that of a file.
        let is_file =
            target.rsplit('/').next().is_some_and(|name| name.trim_start_matches('.').contains('.'));
        let folder = if source.starts_with('.') { inside(&item.at.directory, source) } else { None };
        if !is_file && target.starts_with('/') && (folder.is_some() || !source.contains('/')) {
            mounts.push(DataMount {
                folder,
                target: target.to_owned(),
                variables: variables_below(node, target),
            });
        }
    }
    mounts
}

/// Whether a service may have a variable with this part in its name.
fn may_set(node: &Node, part: &str) -> bool {
    node.get("env_file").is_some()
        || node.entries_of("environment").iter().any(|(name, _)| name.contains(part))
}

fn variables_below(node: &Node, directory: &str) -> BTreeMap<String, String> {
    let mut variables = BTreeMap::new();
    for (name, value) in node.entries_of("environment") {
        let text = value.text().unwrap_or_default();
        let is_plain = text.chars().all(|char| char.is_ascii_alphanumeric() || "._-/:".contains(char));
        if is_plain && format!("{text}/").contains(&format!("{directory}/")) {
            variables.insert(name.clone(), text.to_owned());
        }
    }
    variables
}

fn mounts_source(paths: &[String], image: &ImageUse) -> bool {
    let context = if let ImageUse::Built(context) = image { context.as_str() } else { "." };
    paths.iter().any(|path| {
        let last_part = path.rsplit('/').next().unwrap_or_default();
        path == "." || path == context || has_word("src app index.html", last_part)
    })
}

fn runs_from_mount(node: &Node, paths: &[String], image: &ImageUse) -> bool {
    if let ImageUse::Built(context) = image {
        return paths.contains(context);
    }
    let name = node.text_of("image").and_then(|image| image.split(':').next()?.rsplit('/').next());
    paths.iter().any(|path| path == ".") && name.is_some_and(|name| has_word(LANGUAGE_IMAGES, name))
}

fn says_development(text: &str) -> bool {
    let comment: String = text.lines().take_while(|line| line.starts_with('#')).collect();
    let comment = comment.to_lowercase();
    DEVELOPMENT_PHRASES.iter().any(|phrase| comment.contains(phrase))
}

/// The sign of development in the Dockerfile of a service that runs the command of its image.
fn image_sign(translator: &mut Translator<'_>, node: &Node, image: &ImageUse) -> Option<String> {
    let ImageUse::Built(context) = image else { return None };
    if node.get("command").is_some() || node.get("entrypoint").is_some() {
        return None;
    }

    let build = node.get("build")?;
    let path = inside("", &resolve(context, build.text_of("dockerfile").unwrap_or("Dockerfile")))?;
    let Ok(Entry::File { bytes, .. }) = translator.read(&path) else { return None };
    let script = Stage::read(&String::from_utf8_lossy(&bytes), build.text_of("target")).command()?;
    if is_development_command(&script, &BTreeMap::new()) {
        Some("runs a development server".to_owned())
    } else {
        None
    }
}

fn development_sign(node: &Node) -> Option<String> {
    let items = node.items_of("entrypoint").iter().chain(node.items_of("command"));
    let words: Vec<&str> = items.filter_map(Node::text).collect();
    let script = words.join(" ");
    // The command is not quoted, because it may hold a password.
    let package_scripts = BTreeMap::new();
    if is_development_command(&script, &package_scripts) {
        return Some("runs a development server".to_owned());
    }
    if let Some(command) = LAPTOP_COMMANDS.into_iter().find(|command| script.ends_with(command)) {
        return Some(format!("runs `{command}`"));
    }

    for key in ["target", "dockerfile"] {
        if let Some(name) = node.get("build").and_then(|build| build.text_of(key))
            && name.split(['.', '-', '_', '/']).any(|word| has_word(DEVELOPMENT_WORDS, word))
        {
            return Some(format!("builds `{name}`"));
        }
    }

    for (name, value) in node.entries_of("environment") {
        // Django's mode is the last part of a module's name, as in `shop.settings.dev`.
        let mode = value.text().unwrap_or_default().rsplit('.').next().unwrap_or_default().to_lowercase();
        let is_development = has_word(MODE_VARIABLES, name) && has_word(DEVELOPMENT_WORDS, &mode);
        let is_debugging = has_word(DEBUG_VARIABLES, name) && has_word("1 true", &mode);
        if is_development || is_debugging {
            return Some(format!("sets {name} for development"));
        }
    }
    None
}
