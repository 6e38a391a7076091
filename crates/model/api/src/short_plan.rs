//! A plan as people read it, on the command line and in the console: what has changed, grouped by process, route and volume.
//!
//! Defaults are left out, except memory and the size of a volume. Each process, route and volume that changes is named.

use crate::Difference;
use holdfast_types::{
    ByteSize,
    manifest::{DeployPolicy, Health, HealthKind, HttpOptions, Process},
    registry::CLUSTER_REGISTRY,
    short_id,
};
use serde_json::{Value, json};

/// The digits that are shown of the hash of a file.
const HASH_DIGITS: usize = 12;
/// The keys of a route that are in none of its tables. Before one of these, `.http` is the end of the route's path.
const ROUTE_KEYS: [&str; 9] = [
    "process",
    "redirect_to",
    "allow_from",
    "login",
    "public_paths",
    "port",
    "mode",
    "listen",
    "proxy_protocol",
];

/// The changes to one process, task, route or volume, or to one other table of the manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlanGroup {
    /// `+` if the subject is new, `-` if it is removed, and otherwise `~`.
    pub mark: char,
    /// What changes, as in `web` or `volume data`.
    pub subject: String,
    /// How it changes, one line each. A removed process has none.
    pub details: Vec<String>,
}

/// Groups the differences of a plan, in the order in which their subjects first appear.
pub fn short_plan(changes: &[Difference]) -> Vec<PlanGroup> {
    let mut subjects: Vec<Subject<'_>> = Vec::new();
    for change in changes {
        let (kind, name, key) = locate(&change.path);
        let field = Field { key, before: change.before.as_deref(), after: change.after.as_deref() };
        match subjects.iter_mut().find(|subject| subject.kind == kind && subject.name == name) {
            Some(subject) => subject.fields.push(field),
            None => subjects.push(Subject { kind, name, fields: vec![field] }),
        }
    }
    subjects.into_iter().filter_map(Subject::into_group).collect()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Process,
    Task,
    Route,
    Volume,
    /// Any other table or key at the top of the manifest.
    Table,
}

/// Splits a path into the kind of its subject, the subject's name, and the key within the subject.
fn locate(path: &str) -> (Kind, &str, &str) {
    let (table, rest) = path.split_once('.').unwrap_or((path, ""));
    let (name, key) = rest.split_once('.').unwrap_or((rest, ""));
    match table {
        "processes" => (Kind::Process, name, key),
        "tasks" => (Kind::Task, name, key),
        "volumes" => (Kind::Volume, name, key),
        "routes" if let Some(end) = rest.rfind(".while_asleep./") => {
            (Kind::Route, &rest[..end], &rest[end + 1..])
        }
        "routes" => {
            // A route is named by its host, which has dots, so the key is found from the end.
            let (mut name, key) = rest.rsplit_once('.').unwrap_or((rest, ""));
            if !ROUTE_KEYS.contains(&key) {
                name = name.strip_suffix(".http").or(name.strip_suffix(".basic_auth")).unwrap_or(name);
            }
            (Kind::Route, name, rest[name.len()..].trim_start_matches('.'))
        }
        _ => (Kind::Table, table, rest),
    }
}

struct Subject<'a> {
    kind: Kind,
    name: &'a str,
    fields: Vec<Field<'a>>,
}

impl Subject<'_> {
    /// Returns `None` for a table that only gets its defaults.
    fn into_group(mut self) -> Option<PlanGroup> {
        let mark = self.mark();
        let defaults = self.defaults();

        // A changed digest is shown only if the reference is unchanged, which means that a tag has moved.
        let has_reference =
            self.fields.iter().any(|field| self.image_role(field) == Some(ImageRole::Reference));
        let mut fields = std::mem::take(&mut self.fields);
        fields.retain(|field| !field.is_default(&defaults));
        if has_reference {
            fields.retain(|field| self.image_role(field) != Some(ImageRole::Digest));
        }

        let details: Vec<String> = match (mark, self.kind) {
            (_, Kind::Table) if fields.is_empty() => return None,
            ('~', _) | (_, Kind::Table) => fields.iter().map(|field| self.detail(field)).collect(),
            // Only the servers know whether a removed volume is renamed or detached. Their warning says which.
            ('-', Kind::Volume) => vec!["its files are kept".to_owned()],
            ('-', Kind::Route) => fields.iter().filter_map(Field::lost_protection).collect(),
            ('-', _) => Vec::new(),
            _ => self.describe_new(fields),
        };
        Some(PlanGroup { mark, subject: self.label(), details })
    }

    fn label(&self) -> String {
        let name = self.name;
        match self.kind {
            Kind::Process | Kind::Table => name.to_owned(),
            Kind::Task => format!("task {name}"),
            Kind::Route if name.parse::<u16>().is_ok() => format!("route on port {name}"),
            Kind::Route => format!("route {name}"),
            Kind::Volume => format!("volume {name}"),
        }
    }

    /// A subject comes and goes with a key that all subjects of its kind have.
    fn mark(&self) -> char {
        let key = match self.kind {
            Kind::Process | Kind::Task => Some("memory"),
            Kind::Route => Some("proxy_protocol"),
            Kind::Volume => Some("size"),
            Kind::Table => None,
        };
        let is_whole = key.is_none_or(|key| self.fields.iter().any(|field| field.key == key));
        if is_whole && self.fields.iter().all(|field| field.before.is_none()) {
            '+'
        } else if is_whole && self.fields.iter().all(|field| field.after.is_none()) {
            '-'
        } else {
            '~'
        }
    }

    /// The values that are not worth a line when they come or go.
    fn defaults(&self) -> Value {
        match self.kind {
            Kind::Process | Kind::Task => {
                // No process has this memory, and a check of this type is known by its command.
                let mut process = Process::new(ByteSize::from_mib(0));
                process.health = Some(Health::new(HealthKind::Exec, None));
                json!(process)
            }
            Kind::Route => json!({ "mode": "http", "proxy_protocol": "off", "http": HttpOptions::default() }),
            Kind::Table if self.name == "deploy" => json!(DeployPolicy::default()),
            Kind::Volume | Kind::Table => Value::Null,
        }
    }

    fn image_role(&self, field: &Field<'_>) -> Option<ImageRole> {
        match (self.kind, self.name, field.key) {
            (Kind::Process | Kind::Task, _, "image") | (Kind::Table, "image", "ref") => {
                Some(ImageRole::Reference)
            }
            (Kind::Process | Kind::Task, _, "image.digest") | (Kind::Table, "image", "digest") => {
                Some(ImageRole::Digest)
            }
            _ => None,
        }
    }

    /// Describes something that the plan creates, such as a process or a volume.
    ///
    /// The first line summarizes the essential fields. Every other field gets a line of its own.
    fn describe_new(&self, mut fields: Vec<Field<'_>>) -> Vec<String> {
        // The image or the size comes first.
        fields.sort_by_key(|field| match field.key {
            "image" | "size" => 0,
            "grows" => 1,
            _ => 2,
        });
        let is_database = fields.iter().any(|field| field.key == "database.version");

        let mut essentials = Vec::new();
        let mut details = Vec::new();
        for field in &fields {
            let value = field.after.unwrap_or_default();
            match (self.kind, field.key) {
                (_, "image") => essentials.push(format!("image {}", short_image(value))),
                (_, "database.version") => essentials.insert(0, format!("PostgreSQL {value}")),
                // These fields of a database are left out of the short plan.
                (_, "database.engine" | "stop_grace" | "env.APP_USER" | "env.APP_PASSWORD")
                    if is_database => {}
                (_, "memory") => essentials.push(format!("{value} of memory")),
                (_, "replicas") => essentials.push(format!("{value} instances")),
                (Kind::Route, "process") => essentials.push(format!("to {value}")),
                (Kind::Volume, "size") => essentials.push(value.to_owned()),
                (Kind::Volume, "grows") => essentials.push("grows as needed".to_owned()),
                (Kind::Volume, "process") => essentials.push(format!("for {value}")),
                (Kind::Volume, "path") => essentials.push(format!("at {value}")),
                (_, key) if key == "port" || (key.starts_with("ports.") && key.ends_with(".port")) => {
                    essentials.push(format!("port {value}"));
                }
                _ => details.push(self.detail(field)),
            }
        }

        if !essentials.is_empty() {
            details.insert(0, essentials.join(", "));
        }
        details
    }

    /// Describes the change of one field in one line. Image digests and hashes are shortened.
    fn detail(&self, field: &Field<'_>) -> String {
        let is_image = self.image_role(field).is_some();
        // An image field is labelled "image", except in a table, where it gets no label.
        let key = match field.key {
            _ if is_image && self.kind == Kind::Table => "",
            _ if is_image => "image",
            key => key,
        };
        let may_name_image = is_image || key.starts_with("folders.");
        let shorten = if may_name_image { short_image } else { short_hash };

        // A plan that repeats a release after a failed deploy marks that with a field without a key in `deploy`.
        let is_repeated_deploy = self.kind == Kind::Table && self.name == "deploy" && key.is_empty();

        let text = match (field.before, field.after) {
            (Some(_), Some(_)) if is_repeated_deploy => {
                "the last one failed, so this release is deployed again".to_owned()
            }
            // The short forms are equal, so show the values in full.
            (Some(before), Some(after)) if shorten(before) == shorten(after) => {
                format!("{key} {before} → {after}")
            }
            (Some(before), Some(after)) => format!("{key} {} → {}", shorten(before), shorten(after)),
            // "declared" is the placeholder value of a list element that has no settings of its own.
            (None, Some("declared")) if !key.starts_with("env.") => format!("{key} is added"),
            (None, Some(after)) if key.is_empty() => shorten(after),
            (None, Some(after)) => format!("{key} = {}", shorten(after)),
            (Some(before), None) if key.is_empty() => shorten(before),
            (_, None) => format!("{key} is removed"),
        };
        text.trim_start().to_owned()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ImageRole {
    Reference,
    Digest,
}

/// A difference within its subject.
struct Field<'a> {
    key: &'a str,
    before: Option<&'a str>,
    after: Option<&'a str>,
}

impl Field<'_> {
    /// What protected a removed route. A new route that takes its place may lack that.
    fn lost_protection(&self) -> Option<String> {
        match self.key {
            "basic_auth.user" => Some("it had a password".to_owned()),
            "login" => Some("it had a login".to_owned()),
            "allow_from" => Some(format!("it was open only to {}", self.before?)),
            _ => None,
        }
    }

    /// Whether the field comes or goes with its default value.
    fn is_default(&self, defaults: &Value) -> bool {
        let Some(value) = self.before.xor(self.after) else { return false };
        match defaults.pointer(&format!("/{}", self.key.replace('.', "/"))) {
            Some(Value::String(default)) => default == value,
            Some(Value::Number(default)) => default.as_f64() == value.parse::<f64>().ok(),
            Some(Value::Bool(default)) => value.parse::<bool>() == Ok(*default),
            _ => false,
        }
    }
}

/// An image reference with a short digest. An image that was sent to the cluster has no other name than that digest.
fn short_image(reference: &str) -> String {
    match reference.split_once('@') {
        Some((name, digest)) if name.split('/').next() == Some(CLUSTER_REGISTRY) => short_id(digest),
        _ => short_id(reference),
    }
}

/// Shortens the hash by which a plan shows a file or a long text.
fn short_hash(value: &str) -> String {
    match value.split_once(" bytes, sha256:") {
        Some((size, hash)) if hash.bytes().all(|digit| digit.is_ascii_hexdigit()) => {
            format!("{size} bytes ({})", &hash[..hash.len().min(HASH_DIGITS)])
        }
        _ => value.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The short plan of `[path, before, after]` rows, in which an empty text is no value.
    fn lines(rows: &[[&str; 3]]) -> Vec<String> {
        let value = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        let changes: Vec<Difference> = rows
            .iter()
            .map(|&[path, before, after]| Difference {
                path: path.to_owned(),
                before: value(before),
                after: value(after),
            })
            .collect();
        let line =
            |group: &PlanGroup| format!("{} {}: {}", group.mark, group.subject, group.details.join("; "));
        short_plan(&changes).iter().map(line).collect()
    }

    fn digest(digit: &str) -> String {
        format!("sha256:{}", digit.repeat(64))
    }

    #[test]
    fn new_app_has_no_defaults_but_memory_and_size() {
        let digest = digest("a");
        let image = format!("{CLUSTER_REGISTRY}/main/shop@{digest}");
        let plan = lines(&[
            ["processes.web.memory", "", "512Mi"],
            ["processes.web.cpu", "", "0.1"],
            ["processes.web.replicas", "", "1"],
            ["processes.web.ports.8080.port", "", "8080"],
            ["processes.web.env.MODE", "", "1"],
            ["processes.web.stop_grace", "", "10s"],
            ["processes.web.image", "", image.as_str()],
            ["processes.web.image.digest", "", digest.as_str()],
            ["routes.shop.example.com.process", "", "web"],
            ["routes.shop.example.com.basic_auth.user", "", "ann"],
            ["routes.shop.example.com.mode", "", "http"],
            ["routes.shop.example.com.proxy_protocol", "", "off"],
            ["volumes.data.process", "", "web"],
            ["volumes.data.path", "", "/data"],
            ["volumes.data.size", "", "1Gi"],
            ["deploy.deadline", "", "5m"],
            ["deploy.attempts", "", "3"],
        ]);
        let expected = [
            "+ web: image aaaaaaaaaaaa, 512Mi of memory, port 8080; env.MODE = 1",
            "+ route shop.example.com: to web; basic_auth.user = ann",
            "+ volume data: 1Gi, for web, at /data",
        ];
        assert_eq!(plan, expected);
    }

    #[test]
    fn routes_show_lost_protection_and_keep_their_whole_path() {
        let plan = lines(&[
            ["routes.a.example.process", "web", ""],
            ["routes.a.example.proxy_protocol", "off", ""],
            ["routes.a.example.basic_auth.user", "ann", ""],
            ["routes.a.example.allow_from", "10.0.0.0/8", ""],
            ["routes.b.example/api.http.process", "", "web"],
            ["routes.b.example/api.http.proxy_protocol", "", "off"],
            ["routes.b.example/api.http.http.sticky", "", "true"],
        ]);
        let expected = [
            "- route a.example: it had a password; it was open only to 10.0.0.0/8",
            "+ route b.example/api.http: to web; http.sticky = true",
        ];
        assert_eq!(plan, expected);
    }

    #[test]
    fn changes_to_a_default_and_moved_tags_are_shown() {
        let [old, new] = ["a", "b"].map(digest);
        let plan = lines(&[
            ["image.digest", old.as_str(), new.as_str()],
            ["processes.web.replicas", "3", "1"],
            ["processes.web.env.MODE", "1", ""],
            ["processes.db.image", "postgres:16", "postgres:17"],
            ["processes.db.image.digest", old.as_str(), new.as_str()],
            ["tasks.seed.memory", "64Mi", ""],
            ["tasks.seed.cpu", "0.1", ""],
            ["secrets.SALT", "", "(generated)"],
        ]);
        let expected = [
            "~ image: aaaaaaaaaaaa → bbbbbbbbbbbb",
            "~ web: replicas 3 → 1; env.MODE is removed",
            "~ db: image postgres:16 → postgres:17",
            "- task seed: ",
            "+ secrets: SALT = (generated)",
        ];
        assert_eq!(plan, expected);
    }
}
