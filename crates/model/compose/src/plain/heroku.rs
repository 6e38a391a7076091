//! Heroku's `app.json` and `heroku.yml`, with the keys that Dokku adds to `app.json`.

use super::{
    app::{
        App, Basis, Build, Command, DATABASE_URL, Engine, Image, OWN_HOST, Part, RELEASE, Recipe, Role,
        Value, Variable, Workload,
    },
    document::{self, Syntax, Unused, at_path, cron_expression, health_key, is_empty, listed, text_at},
    folder::parent,
    procfile::{self, Line},
};
use crate::{
    Translator, name_of,
    passwords::has_word,
    toml_tree::{Key, Toml},
    yaml::Node,
};
use holdfast_dockerfile::resolve;

/// The keys of an `app.json` that say how the app runs. Expo and other tools have a file of this name without them.
const APP_JSON_KEYS: &str = "env addons scripts formation cron healthchecks";
/// The characters of a variable's description that a message repeats.
const HINT_CHARS_MAX: usize = 100;
/// The words of a script that may load or replace data, and so must not run in each deploy.
const DATA_WORDS: &str = "seed load loaddata fresh refresh reset setup drop import";

/// An add-on, and what takes its place.
struct Addon {
    /// The names of its services, separated by spaces.
    services: &'static str,
    /// The variable in which the app finds it.
    variable: &'static str,
    replacement: Replacement,
}

#[derive(Clone, Copy)]
enum Replacement {
    Postgres,
    Redis,
    /// The user needs a server of this kind.
    OwnServer(&'static str),
}

const ADDONS: &[Addon] = &[
    Addon {
        services: "heroku-postgresql postgresql",
        variable: DATABASE_URL,
        replacement: Replacement::Postgres,
    },
    Addon { services: "heroku-redis redis", variable: "REDIS_URL", replacement: Replacement::Redis },
    Addon { services: "rediscloud", variable: "REDISCLOUD_URL", replacement: Replacement::Redis },
    Addon { services: "redistogo", variable: "REDISTOGO_URL", replacement: Replacement::Redis },
    Addon { services: "jawsdb", variable: "JAWSDB_URL", replacement: Replacement::OwnServer("MySQL") },
    Addon {
        services: "jawsdb-maria",
        variable: "JAWSDB_MARIA_URL",
        replacement: Replacement::OwnServer("MariaDB"),
    },
    Addon {
        services: "cleardb",
        variable: "CLEARDB_DATABASE_URL",
        replacement: Replacement::OwnServer("MySQL"),
    },
    Addon { services: "mongolab", variable: "MONGODB_URI", replacement: Replacement::OwnServer("MongoDB") },
    Addon {
        services: "cloudamqp",
        variable: "CLOUDAMQP_URL",
        replacement: Replacement::OwnServer("RabbitMQ"),
    },
];

/// The memory of the dynos that have more than the default here.
const DYNO_MEMORY: [(&str, &str); 3] =
    [("standard-2x", "1Gi"), ("performance-m", "2560Mi"), ("performance-l", "14Gi")];

/// Whether an `app.json` says anything about how the app runs.
pub(super) fn describes_app(root: &Node) -> bool {
    root.entries().iter().any(|(key, value)| has_word(APP_JSON_KEYS, key) && !is_empty(value))
}

/// Whether a `heroku.yml` builds Dockerfiles. Heroku then ignores the Procfile.
pub(super) fn builds_dockerfile(translator: &mut Translator<'_>, path: &str) -> bool {
    at_path(&document::peek(translator, path, Syntax::Yaml), "build.docker").is_some()
}

/// Adds what an `app.json` says to an app that has its processes.
pub(super) fn add_app_json(translator: &mut Translator<'_>, app: &mut App, path: &str) {
    let Some(root) = document::read(translator, path, Syntax::Json) else { return };
    let mut unused = Unused::default();
    unused.add_other_keys("", &root, APP_JSON_KEYS);

    add_variables(translator, app, &root);
    add_addons(app, root.items_of("addons"), &mut unused);
    add_scripts(translator, app, &root, &mut unused);
    add_formation(app, &root, &mut unused);
    add_cron(app, &root, &mut unused);
    add_health_checks(app, &root, &mut unused);
    unused.note(translator, path);
}

fn add_variables(translator: &mut Translator<'_>, app: &mut App, root: &Node) {
    let has_website = app.has_website();
    let mut optional = Vec::new();
    for (name, entry) in root.entries_of("env") {
        let text = entry.text().or(entry.text_of("value"));
        let value = match text {
            _ if entry.text_of("generator") == Some("secret") => Value::generated(name),
            Some(".herokuapp.com" | "*.herokuapp.com") if has_website => {
                Value::Expression(OWN_HOST.to_owned())
            }
            Some(text) if !text.is_empty() || entry.text().is_some() => Value::Literal(text.to_owned()),
            _ if entry.text_of("required") == Some("false") => {
                optional.push(name.clone());
                continue;
            }
            _ => Value::from_user(name, &hint_of(entry), Basis::Declared),
        };
        app.set_variable(&Variable::new(name, value, &entry.at));
    }

    if !optional.is_empty() {
        translator.note(&root.at, format!("optional, and without a default value: {}", listed(&optional)));
    }
}

/// The first sentence of a variable's description, if that is short.
fn hint_of(entry: &Node) -> String {
    let description = entry.text_of("description").unwrap_or_default();
    let sentence = description.split(". ").next().unwrap_or_default().trim().trim_end_matches('.');
    let fits = sentence.chars().count() <= HINT_CHARS_MAX && !sentence.contains(char::is_control);
    if fits { sentence.to_owned() } else { String::new() }
}

fn add_addons(app: &mut App, addons: &[Node], unused: &mut Unused) {
    for entry in addons {
        let plan = entry.text().or(entry.text_of("plan")).unwrap_or_default();
        let service = plan.split(':').next().unwrap_or_default();
        let Some(addon) = ADDONS.iter().find(|addon| has_word(addon.services, service)) else {
            unused.add(format!("the add-on {service}"));
            continue;
        };

        let variable = match entry.text_of("as") {
            Some(attachment) => format!("{}_URL", attachment.to_uppercase()),
            None => addon.variable.to_owned(),
        };
        // A second server of a kind is named after its attachment, so that their order does not matter.
        let own_name = variable.strip_suffix("_URL").filter(|name| !has_word("DATABASE REDIS", name));

        let value = match addon.replacement {
            Replacement::Postgres => {
                let name =
                    app.add_server(own_name.unwrap_or("db"), Engine::postgres(), Basis::Declared, &entry.at);
                Value::Server { name, part: Part::Url }
            }
            Replacement::Redis => {
                let engine = Engine::Redis { eviction_policy: None };
                let name = app.add_server(own_name.unwrap_or("redis"), engine, Basis::Declared, &entry.at);
                Value::Server { name, part: Part::Url }
            }
            Replacement::OwnServer(kind) => {
                let hint = format!("the URL of a {kind} server, which you rent or run as another app");
                Value::from_user(&variable, &hint, Basis::Declared)
            }
        };
        app.set_variable(&Variable::new(&variable, value, &entry.at));
    }
}

/// Heroku runs `postdeploy` once, after it has created the app. Only migrations are safe to run in each deploy.
fn add_scripts(translator: &mut Translator<'_>, app: &mut App, root: &Node, unused: &mut Unused) {
    let script = text_at(root, "scripts.postdeploy").or(text_at(root, "scripts.postdeploy.command"));
    unused.add_other_keys_at(root, "scripts", "postdeploy");
    let Some(script) = script else { return };

    let main = app.workloads[0].name.clone();
    let command = Command::new(script, &root.at);
    if only_migrates(script) && app.workload(RELEASE).is_none() {
        app.add_like(&main, name_of(RELEASE), Role::Release, command);
        return;
    }

    app.add_like(&main, name_of("postdeploy"), Role::Manual, command);
    let text = "Heroku runs scripts.postdeploy once for a new app; after the first deploy, run it with: \
                holdfast tasks start postdeploy";
    translator.note(&root.at, text);
}

fn only_migrates(script: &str) -> bool {
    let loads_data =
        script.split(|char: char| !char.is_ascii_alphabetic()).any(|word| has_word(DATA_WORDS, word));
    !loads_data
        && script.split(['&', ';', '\n']).all(|step| step.trim().is_empty() || step.contains("migrate"))
}

fn add_formation(app: &mut App, root: &Node, unused: &mut Unused) {
    // Early versions of the format have a list, whose items name their process.
    let mut entries: Vec<(&str, &Node)> = Vec::new();
    entries.extend(root.entries_of("formation").iter().map(|(name, entry)| (name.as_str(), entry)));
    entries
        .extend(root.items_of("formation").iter().filter_map(|item| Some((item.text_of("process")?, item))));

    for (name, entry) in entries {
        // A manifest has no process without instances. Others may be like the main process, so that one stays.
        let mut others = app.workloads.iter().skip(1);
        if entry.text_of("quantity") == Some("0")
            && let Some(index) = others.position(|workload| workload.name == name_of(name))
        {
            app.workloads.remove(index + 1);
            unused.add(format!("the process {name}, whose quantity is 0"));
            continue;
        }

        let Some(process) = app.workload_mut(name_of(name).as_str()).filter(|workload| !workload.is_task())
        else {
            unused.add(format!("formation.{name}"));
            continue;
        };

        let mut used = "process".to_owned();
        if let Some(Ok(quantity @ 1..)) = entry.text_of("quantity").map(str::parse::<u32>) {
            used += " quantity";
            if quantity != 1 {
                process.set_key(Key::new("replicas", Toml::raw(quantity), &entry.at));
            }
        }

        let size = entry.text_of("size").unwrap_or_default().to_lowercase();
        if let Some((_, memory)) = DYNO_MEMORY.iter().find(|(name, _)| *name == size) {
            used += " size";
            process.set_key(Key::new("default_memory", Toml::text(memory), &entry.at));
        }
        unused.add_other_keys(&format!("formation.{name}."), entry, &used);
    }
}

fn add_cron(app: &mut App, root: &Node, unused: &mut Unused) {
    let main = app.workloads[0].name.clone();
    for (job, number) in root.items_of("cron").iter().zip(1..) {
        let schedule = job.text_of("schedule").and_then(cron_expression);
        let (Some(script), Some(schedule)) = (job.text_of("command"), schedule) else {
            unused.add(format!("job {number} of cron"));
            continue;
        };
        let name = name_of(&format!("cron-{number}"));
        app.add_like(&main, name, Role::Scheduled(schedule), Command::new(script, &job.at));
        unused.add_other_keys("cron.", job, "command schedule");
    }
}

fn add_health_checks(app: &mut App, root: &Node, unused: &mut Unused) {
    for (name, checks) in root.entries_of("healthchecks") {
        let path = checks.items().iter().find_map(|check| check.text_of("path"));
        match (app.workload_mut(name_of(name).as_str()), path) {
            (Some(process), Some(path)) if process.role == Role::Website => {
                process.set_key(health_key(path, &checks.at));
                for check in checks.items() {
                    unused.add_other_keys(&format!("healthchecks.{name}."), check, "path");
                }
            }
            _ => unused.add(format!("healthchecks.{name}")),
        }
    }
}

/// The app of a `heroku.yml`.
pub(super) fn read_heroku_yml(translator: &mut Translator<'_>, path: &str) -> Option<App> {
    let root = document::read(translator, path, Syntax::Yaml)?;
    let mut unused = Unused::default();
    unused.add_other_keys("", &root, "setup build release run");
    unused.add_other_keys_at(&root, "setup", "addons config");
    unused.add_other_keys_at(&root, "build", "docker config");

    let dockerfiles = at_path(&root, "build.docker").map_or(&[][..], Node::entries);
    let main_entry = dockerfiles.iter().find(|(name, _)| name == "web").or(dockerfiles.first());
    let main_build = match main_entry {
        Some((_, entry)) => docker_build(&root, entry),
        None => Build::new(".", Recipe::generated(), &root.at),
    };
    let mut app = App::with_web(main_build);
    if let Some((name, _)) = main_entry
        && name != "web"
        && at_path(&root, "run.web").is_none()
    {
        app.workloads[0].name = name_of(name);
        app.workloads[0].role = Role::Worker;
    }

    for (name, value) in at_path(&root, "setup.config").map_or(&[][..], Node::entries) {
        let text = Value::Literal(value.text().unwrap_or_default().to_owned());
        app.set_variable(&Variable::new(name, text, &value.at));
    }
    add_addons(&mut app, at_path(&root, "setup.addons").map_or(&[], Node::items), &mut unused);

    let mut processes = root.entries_of("run").to_vec();
    processes.extend(root.get(RELEASE).map(|release| (RELEASE.to_owned(), release.clone())));
    let lines: Vec<Line> = processes.iter().filter_map(|(name, entry)| line_of(name, entry)).collect();
    procfile::add(translator, &mut app, &lines);

    // A process runs the image that it names, or else the one of its own name.
    for (name, entry) in dockerfiles {
        let mut users = Vec::new();
        for (process, node) in &processes {
            if node.text_of("image").unwrap_or(process) == name {
                users.push(process.as_str());
            }
        }
        if processes.iter().all(|(process, _)| process != name) {
            users.push(name);
        }
        use_build(&mut app, &users, docker_build(&root, entry));
    }

    unused.note(translator, path);
    Some(app)
}

/// Makes these processes run the image of a build, unless that is the main one. A missing process is added.
fn use_build(app: &mut App, names: &[&str], build: Build) {
    if build.recipe == app.builds[0].recipe {
        return;
    }

    let image = Image::Built(app.builds.len());
    for name in names {
        let name = name_of(name);
        if app.workload(name.as_str()).is_none() {
            let role = if name.as_str() == RELEASE { Role::Release } else { Role::Worker };
            app.workloads.push(Workload::new(name.clone(), role, image.clone(), &build.at));
        }

        let env = app.workloads[0].env.clone();
        let workload = app.workload_mut(name.as_str()).expect("the process exists");
        workload.image = image.clone();
        workload.env = env;
    }
    app.builds.push(build);
}

/// The build of an entry of `build.docker`. Heroku's context is always the directory of the Dockerfile.
fn docker_build(root: &Node, entry: &Node) -> Build {
    let path = resolve("", entry.text().or(entry.text_of("dockerfile")).unwrap_or("Dockerfile"));
    let target = entry.text_of("target").map(str::to_owned);
    let mut build = Build::new(parent(&path), Recipe::Dockerfile { path: path.clone(), target }, &entry.at);
    for (name, value) in at_path(root, "build.config").map_or(&[][..], Node::entries) {
        build.args.insert(name.clone(), value.text().unwrap_or_default().to_owned());
    }
    build
}

/// The command of an entry of `run`, or of `release`.
fn line_of(name: &str, entry: &Node) -> Option<Line> {
    let words: Vec<&str> =
        entry.get("command").unwrap_or(entry).items().iter().filter_map(Node::text).collect();
    if words.is_empty() {
        return None;
    }
    Some(Line { name: name_of(name), command: Command::after_entrypoint(&words.join(" "), &entry.at) })
}
