//! The text of the manifest, and where each of its lines comes from.

use crate::{
    Message, Translation, Translator,
    passwords::{MARK, has_word},
    toml_tree::{Key, TOP, Table, Toml},
    translated_service::Service,
    yaml::At,
};
use holdfast_types::{Name, SecretKey, limits, secret_reference};
use std::collections::BTreeSet;

/// The keys of a process in the order in which they are written; others follow.
const ORDER: &str = "like image image.build command args when replicas ports aliases depends_on needs_only_started memory \
    default_memory";
/// The keys that `like` does not take.
const NOT_INHERITED: &str = "command args ports replicas health unique hostname aliases when retries blocks \
    schedule timezone timeout overlap start_within";
/// The variables that a process must share with another one to be written with `like`.
const SHARED_VARIABLES_MIN: usize = 3;
/// A table that is longer than this gets a line for each key.
const LINE_CHARS: usize = 100;
/// The heading of the table that both a template's generated secrets and `x-holdfast` add to.
const SECRETS: &str = "[secrets]";

/// Adds the keys of `x-holdfast` to a table. Lists and tables of the same name are joined, and the declared entries win.
fn with_declared_keys(mut table: Table, declared: Option<&Table>) -> Table {
    for key in declared.into_iter().flat_map(|declared| &declared.keys) {
        let mut joined = key.clone();
        let index = table.keys.iter().position(|known| known.name == key.name);
        let known = index.map(|index| table.keys.remove(index).value);
        match (&mut joined.value, known) {
            (Toml::List(items), Some(Toml::List(others))) => items.extend(others),
            (Toml::Table(entries), Some(Toml::Table(mut others))) => {
                others.retain(|(name, _)| entries.iter().all(|(own, _)| own != name));
                entries.extend(others);
            }
            _ => {}
        }
        table.keys.push(joined);
    }
    table
}

/// The text of one key, in pieces that each end a line.
#[derive(Clone)]
struct KeyText {
    name: String,
    pieces: Vec<(String, At)>,
}

impl PartialEq for KeyText {
    fn eq(&self, other: &Self) -> bool {
        self.pieces.iter().map(|(text, _)| text).eq(other.pieces.iter().map(|(text, _)| text))
    }
}

/// The keys and the variables of a process or a task.
struct Workload<'a> {
    service: &'a Service,
    keys: Vec<KeyText>,
    env: Vec<KeyText>,
}

impl Workload<'_> {
    /// Whether `like` can name the other one: this one has all that it would take, and they share enough.
    fn resembles(&self, other: &Self) -> bool {
        let has = |all: &[KeyText], key: &KeyText| all.iter().any(|own| own.name == key.name);
        let is_kept = |key: &KeyText| match key.name.as_str() {
            "image" | "image.build" | "tmpfs" | "extra_hosts" | "placement" => self.keys.contains(key),
            name => has_word(NOT_INHERITED, name) || has(&self.keys, key),
        };
        // A task would get the volumes of the process that it is like, and in Compose it has only its own.
        let takes_volumes = self.service.is_task && !other.service.mounts.is_empty();
        !takes_volumes
            && other.keys.iter().all(is_kept)
            && other.env.iter().all(|key| has(&self.env, key))
            && other.env.iter().filter(|key| self.env.contains(key)).count() >= SHARED_VARIABLES_MIN
    }

    fn write(&self, like: Option<&Self>, out: &mut Vec<(String, At)>) {
        let Service { name, at, is_task, .. } = self.service;
        let heading = format!("{}.{name}", if *is_task { "tasks" } else { "processes" });
        out.push((format!("\n[{heading}]"), at.clone()));
        out.extend(like.map(|other| (format!("like = \"{}\"", other.service.name), at.clone())));
        let is_own = |key: &&KeyText| {
            has_word(NOT_INHERITED, &key.name) || like.is_none_or(|it| !it.keys.contains(key))
        };
        out.extend(self.keys.iter().filter(is_own).flat_map(|key| key.pieces.clone()));
        let env: Vec<_> = self.env.iter().filter(|key| like.is_none_or(|it| !it.env.contains(key))).collect();
        let prefix = if env.len() > SHARED_VARIABLES_MIN { "" } else { "env." };
        out.extend(prefix.is_empty().then(|| (format!("\n[{heading}.env]"), at.clone())));
        out.extend(
            env.iter().flat_map(|key| &key.pieces).map(|(text, at)| (format!("{prefix}{text}"), at.clone())),
        );
    }
}

impl Translator<'_> {
    /// Ends a translation. `tables` follow the processes and tasks.
    pub(crate) fn write(
        mut self,
        app: &Name,
        at: &At,
        services: &[Service],
        tables: &[Table],
    ) -> Result<Translation, Vec<Message>> {
        if !self.errors.is_empty() {
            return Err(self.errors);
        }
        self.name_secrets(services);
        let mut out = vec![(format!("app = \"{app}\""), at.clone())];
        for key in tables.iter().filter(|table| table.heading == TOP).flat_map(|table| &table.keys) {
            out.extend(self.key("", &key.name, key).pieces);
        }
        let mut workloads: Vec<Workload<'_>> = Vec::new();
        for service in services {
            let mut keys: Vec<&Key> = service.keys.iter().collect();
            keys.sort_by_key(|key| ORDER.split(' ').position(|name| name == key.name).unwrap_or(usize::MAX));
            let owner = service.name.as_str();
            let keys = keys.into_iter().map(|key| self.key(owner, &key.name, key)).collect();
            let env = service.env.iter().map(|key| self.key(owner, &bare(&key.name), key)).collect();
            let workload = Workload { service, keys, env };
            workload.write(workloads.iter().find(|other| workload.resembles(other)), &mut out);
            workloads.push(workload);
        }
        // A table may name a secret too, as the password of a route.
        let mut rest = Vec::new();
        tables
            .iter()
            .filter(|table| ![SECRETS, TOP].contains(&table.heading))
            .for_each(|table| self.table(table, &mut rest));
        let named: BTreeSet<SecretKey> =
            out.iter().chain(&rest).flat_map(|(text, _)| secret_reference::names(text)).collect();
        self.secrets.keep_only(&named);
        let declared = tables.iter().find(|table| table.heading == SECRETS);
        let generated = self.secrets_table(at).map(|table| with_declared_keys(table, declared));
        if let Some(table) = generated.or_else(|| declared.cloned()) {
            self.table(&table, &mut out);
        }
        out.extend(rest);
        if !self.variables.of_shell.is_empty() && !self.input.folder.is_commit() {
            let names = Vec::from_iter(self.variables.of_shell.iter().map(String::as_str)).join(", ");
            self.note(at, format!("taken from the variables of your shell: {names}"));
        }
        let text: String = out.iter().flat_map(|(text, _)| [text, "\n"]).collect();
        if text.len() > limits::MANIFEST_BYTES {
            let problem =
                format!("too large as a manifest: {} bytes (maximum {})", text.len(), limits::MANIFEST_BYTES);
            return Err(vec![at.message(&format!("{problem}; put large files into the image"))]);
        }
        let origins = out.iter().flat_map(|(text, at)| text.split('\n').map(|_| at.clone())).collect();
        self.notes.sort_by(|one, other| (&one.file, &one.lines).cmp(&(&other.file, &other.lines)));
        Ok(Translation {
            text,
            secrets: self.secrets.settled_values(),
            notes: self.notes,
            ports: self.ports,
            origins,
        })
    }

    /// Gives the secrets of variables and files the names that they have in the manifest.
    fn name_secrets(&mut self, services: &[Service]) {
        let mut usages = Vec::new();
        for service in services {
            let variables = service.env.iter().map(|key| (Some(key.name.as_str()), key));
            for (variable, key) in variables.chain(service.keys.iter().map(|key| (None, key))) {
                let texts = key.value.templates().into_iter();
                usages.extend(texts.map(|text| crate::passwords::Usage {
                    service: &service.name,
                    variable,
                    text,
                }));
            }
        }
        self.secrets.settle_names(&usages, &self.input.deployed.secrets);
    }

    fn table(&mut self, table: &Table, out: &mut Vec<(String, At)>) {
        let mark = if table.is_comment { "# " } else { "" };
        out.push((format!("\n{mark}{}", table.heading), table.at.clone()));
        let pieces = table.keys.iter().flat_map(|key| self.key("", &key.name, key).pieces);
        out.extend(
            pieces.map(|(text, at)| (format!("{mark}{}", text.replace('\n', &format!("\n{mark}"))), at)),
        );
    }

    fn secrets_table(&self, at: &At) -> Option<Table> {
        let generated = Some(&self.secrets.generated).filter(|all| !all.is_empty())?;
        let mut keys = vec![("generate", Toml::List(generated.keys().map(Toml::text).collect()))];
        let formats: Vec<_> = generated
            .iter()
            .filter_map(|(name, format)| Some((name.as_str(), Toml::text((*format)?))))
            .collect();
        keys.extend((!formats.is_empty()).then(|| ("formats", Toml::table(formats))));
        Some(Table::new(SECRETS, keys, at))
    }

    /// `owner` names the passwords that are found in it.
    fn key(&mut self, owner: &str, name: &str, key: &Key) -> KeyText {
        let here = |text: String| (text, key.at.clone());
        let pieces = match &key.value {
            Toml::Lines(lines) => {
                let items = lines
                    .iter()
                    .map(|line| (format!("    {},", self.value(owner, &line.value)), line.at.clone()));
                [here(format!("{name} = ["))].into_iter().chain(items).chain([here("]".to_owned())]).collect()
            }
            value => match (format!("{name} = {}", self.value(owner, value)), value) {
                (line, Toml::Table(entries)) if line.len() > LINE_CHARS => {
                    let line = |(key, value): &(String, Toml)| {
                        format!("{name}.{} = {}", bare(key), self.value(owner, value))
                    };
                    entries.iter().map(line).map(here).collect()
                }
                (line, _) if key.comment.is_empty() => vec![here(line)],
                (line, _) => vec![here(format!("{line:<24} # {}", key.comment))],
            },
        };
        KeyText { name: key.name.clone(), pieces }
    }

    fn value(&mut self, owner: &str, value: &Toml) -> String {
        let list = |items: Vec<String>| format!("[{}]", items.join(", "));
        match value {
            Toml::Raw(text) => text.clone(),
            Toml::Text(text) => quoted(text),
            Toml::SecretName(reference) => quoted(&self.secrets.route_password(reference)),
            Toml::Template(text) => {
                let hidden = self.secrets.hide_within(owner, text);
                self.with_references(&hidden)
            }
            Toml::Content(text) => self.with_references(&self.secrets.hide_known(text)),
            Toml::Words(words) => list(
                self.secrets
                    .hide_in_words(owner, words)
                    .iter()
                    .map(|word| self.with_references(word))
                    .collect(),
            ),
            Toml::List(items) => list(items.iter().map(|item| self.value(owner, item)).collect()),
            Toml::Lines(lines) => list(lines.iter().map(|line| self.value(owner, &line.value)).collect()),
            Toml::Table(entries) => {
                let entry =
                    |(key, value): &(String, Toml)| format!("{} = {}", bare(key), self.value(owner, value));
                format!("{{ {} }}", entries.iter().map(entry).collect::<Vec<_>>().join(", "))
            }
        }
    }

    /// A quoted text with the references of a manifest.
    fn with_references(&self, text: &str) -> String {
        let mut done = String::new();
        let mut parts = text.split(MARK);
        while let Some(literal) = parts.next() {
            done.push_str(&secret_reference::escape(literal));
            match parts.next() {
                Some(secret) if secret.starts_with("secrets.") => {
                    // Before a reference, two dollar signs stand for one.
                    done.push_str(&literal[literal.trim_end_matches('$').len()..]);
                    done.push_str(&format!("${{{}}}", self.secrets.settled_reference(secret)));
                }
                address => done.extend(address.map(|address| self.address_text(address))),
            }
        }
        quoted(&done)
    }
}

fn bare(key: &str) -> String {
    let is_bare =
        !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
    if is_bare { key.to_owned() } else { one_line(key) }
}

/// A string of TOML, without escapes if that is possible.
fn quoted(text: &str) -> String {
    let is_printable = !text.contains(|char: char| char.is_control() && char != '\n' && char != '\t');
    if is_printable && text.trim_end().contains('\n') && !text.contains("'''") {
        format!("'''\n{text}'''")
    } else if is_printable && text.contains(['"', '\\']) && !text.contains(['\'', '\n']) {
        format!("'{text}'")
    } else {
        one_line(text)
    }
}

fn one_line(text: &str) -> String {
    let escape = |char: char| match char {
        '"' | '\\' => format!("\\{char}"),
        '\n' => "\\n".to_owned(),
        _ if char.is_control() => format!("\\u{:04x}", u32::from(char)),
        _ => char.to_string(),
    };
    format!("\"{}\"", text.chars().map(escape).collect::<String>())
}
