//! The text of the manifest, and where each of its lines comes from.

use crate::{
    Message, Translation, Translator,
    passwords::{MARK, Usage, has_literal, has_word},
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
    let Some(declared) = declared else { return table };

    for key in &declared.keys {
        let mut joined = key.clone();
        let index = table.keys.iter().position(|earlier| earlier.name == key.name);
        let earlier_value = index.map(|index| table.keys.remove(index).value);
        match (&mut joined.value, earlier_value) {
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
        // A task would get the volumes of the process that it is like, and in Compose it has only its own.
        let takes_volumes = self.service.is_task && !other.service.mounts.is_empty();
        let shared_variables = other.env.iter().filter(|key| self.env.contains(key));

        !takes_volumes
            && other.keys.iter().all(|key| self.can_inherit(key))
            && other.env.iter().all(|key| has_key(&self.env, &key.name))
            && shared_variables.count() >= SHARED_VARIABLES_MIN
    }

    /// Whether this workload stays the same if it is `like` one that has this key.
    fn can_inherit(&self, key: &KeyText) -> bool {
        match key.name.as_str() {
            "image" | "image.build" | "tmpfs" | "extra_hosts" | "placement" | "sandbox" => {
                self.keys.contains(key)
            }
            name => has_word(NOT_INHERITED, name) || has_key(&self.keys, name),
        }
    }

    /// Appends the TOML lines of this process or task to `out`, each with its position in the Compose file.
    ///
    /// If `base` is given, the workload is written with `like = "base"`, and omits everything that it inherits.
    fn write(&self, base: Option<&Self>, out: &mut Vec<(String, At)>) {
        let Service { name, at, is_task, .. } = self.service;
        let heading = format!("{}.{name}", if *is_task { "tasks" } else { "processes" });
        out.push((format!("\n[{heading}]"), at.clone()));
        if let Some(base) = base {
            out.push((format!("like = \"{}\"", base.service.name), at.clone()));
        }

        for key in &self.keys {
            let is_inheritable = !has_word(NOT_INHERITED, &key.name);
            let is_inherited = is_inheritable && base.is_some_and(|base| base.keys.contains(key));
            if !is_inherited {
                out.extend(key.pieces.iter().cloned());
            }
        }

        let inherited_env = base.map(|base| base.env.as_slice()).unwrap_or_default();
        let own_env: Vec<_> = self.env.iter().filter(|key| !inherited_env.contains(key)).collect();

        // Many variables get an `env` table of their own. A few are written as dotted keys, as in `env.NAME`.
        let has_env_table = own_env.len() > SHARED_VARIABLES_MIN;
        if has_env_table {
            out.push((format!("\n[{heading}.env]"), at.clone()));
        }
        let prefix = if has_env_table { "" } else { "env." };
        for (text, at) in own_env.iter().flat_map(|key| &key.pieces) {
            out.push((format!("{prefix}{text}"), at.clone()));
        }
    }
}

/// The key `hidden`, which lists where a service has text from a file of variables; none if it has none.
fn hidden_key(service: &Service) -> Option<Key> {
    let is_private =
        |key: &&Key| key.at.has_private_text && key.value.templates().into_iter().any(has_literal);

    let mut paths = Vec::new();
    for key in service.keys.iter().filter(is_private) {
        match key.name.as_str() {
            "command" | "args" => paths.push(key.name.clone()),
            "health" => paths.push("health.command".to_owned()),
            _ => {}
        }
    }
    paths.extend(service.env.iter().filter(is_private).map(|key| format!("env.{}", key.name)));

    let is_wanted = !paths.is_empty() && !service.has("hidden");
    is_wanted
        .then(|| Key::new("hidden", Toml::List(paths.into_iter().map(Toml::Text).collect()), &service.at))
}

fn has_key(keys: &[KeyText], name: &str) -> bool {
    keys.iter().any(|key| key.name == name)
}

impl Translator<'_> {
    /// Renders the manifest as TOML. If the translation has recorded errors, returns those instead.
    ///
    /// `services` become the processes and tasks, and `tables` are the remaining tables of the manifest. `at` is the
    /// position for messages about the whole project.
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

        // Each piece of the text is kept with the position in the Compose file that it comes from.
        let mut out = vec![(format!("app = \"{app}\""), at.clone())];
        let top_level_tables = tables.iter().filter(|table| table.heading == TOP);
        for key in top_level_tables.flat_map(|table| &table.keys) {
            out.extend(self.render_key("", &key.name, key).pieces);
        }
        self.write_workloads(services, &mut out);

        // `[secrets]` comes next in the text, but it lists only the secrets that are used. The tables after it may use
        // secrets too, so render those tables first and hold them back.
        let mut later_tables = Vec::new();
        for table in tables {
            if table.heading != SECRETS && table.heading != TOP {
                self.render_table(table, &mut later_tables);
            }
        }
        let referenced: BTreeSet<SecretKey> =
            out.iter().chain(&later_tables).flat_map(|(text, _)| secret_reference::names(text)).collect();
        self.secrets.keep_only(&referenced);
        self.note_preview_values(at);

        // `[secrets]` combines the generated secrets with the keys that the user has declared in `x-holdfast`.
        let declared = tables.iter().find(|table| table.heading == SECRETS);
        if let Some(generated) = self.secrets_table(at) {
            self.render_table(&with_declared_keys(generated, declared), &mut out);
        } else if let Some(declared) = declared {
            self.render_table(declared, &mut out);
        }
        out.extend(later_tables);

        let is_local_folder = !self.input.folder.is_commit();
        if is_local_folder && !self.variables.names_from_shell.is_empty() {
            let names = Vec::from_iter(self.variables.names_from_shell.iter().map(String::as_str)).join(", ");
            self.note(at, format!("taken from the variables of your shell: {names}"));
        }

        let text: String = out.iter().flat_map(|(piece, _)| [piece, "\n"]).collect();
        if text.len() > limits::MANIFEST_BYTES {
            let problem =
                format!("too large as a manifest: {} bytes (maximum {})", text.len(), limits::MANIFEST_BYTES);
            return Err(vec![at.message(&format!("{problem}; put large files into the image"))]);
        }

        // Record the origin of each line, so that an error in the manifest can point to the Compose file.
        let mut origins = Vec::new();
        for (piece, origin) in &out {
            let line_count = piece.split('\n').count();
            origins.extend(std::iter::repeat_n(origin.clone(), line_count));
        }

        self.notes.sort_by(|left, right| (&left.file, &left.lines).cmp(&(&right.file, &right.lines)));
        Ok(Translation {
            text,
            secrets: self.secrets.settled_values(),
            notes: self.notes,
            ports: self.ports,
            files: Vec::new(),
            missing_env_files: self.missing_env_files,
            origins,
        })
    }

    /// Writes the processes and tasks. One that resembles an earlier one is written with `like`.
    fn write_workloads(&mut self, services: &[Service], out: &mut Vec<(String, At)>) {
        let mut workloads: Vec<Workload<'_>> = Vec::new();
        for service in services {
            let hidden = hidden_key(service);
            let mut ordered_keys: Vec<&Key> = service.keys.iter().chain(&hidden).collect();
            ordered_keys
                .sort_by_key(|key| ORDER.split(' ').position(|name| name == key.name).unwrap_or(usize::MAX));

            let owner = service.name.as_str();
            let keys = ordered_keys.into_iter().map(|key| self.render_key(owner, &key.name, key)).collect();
            let env = service.env.iter().map(|key| self.render_key(owner, &bare(&key.name), key)).collect();
            let workload = Workload { service, keys, env };

            let like = workloads.iter().find(|other| workload.resembles(other));
            workload.write(like, out);
            workloads.push(workload);
        }
    }

    /// Gives the secrets of variables and files the names that they have in the manifest.
    fn name_secrets(&mut self, services: &[Service]) {
        let mut usages = Vec::new();
        for service in services {
            for key in &service.env {
                for text in key.value.templates() {
                    usages.push(Usage { service: &service.name, variable: Some(&key.name), text });
                }
            }
            for text in service.keys.iter().flat_map(|key| key.value.templates()) {
                usages.push(Usage { service: &service.name, variable: None, text });
            }
        }
        self.secrets.settle_names(&usages, &self.input.deployed.secrets);
    }

    fn render_table(&mut self, table: &Table, out: &mut Vec<(String, At)>) {
        let mark = if table.is_comment { "# " } else { "" };
        out.push((format!("\n{mark}{}", table.heading), table.at.clone()));

        for key in &table.keys {
            for (text, at) in self.render_key("", &key.name, key).pieces {
                let marked = text.replace('\n', &format!("\n{mark}"));
                out.push((format!("{mark}{marked}"), at));
            }
        }
    }

    fn secrets_table(&self, at: &At) -> Option<Table> {
        let generated = &self.secrets.generated;
        if generated.is_empty() {
            return None;
        }

        let mut formats = Vec::new();
        for (name, format) in generated {
            if let Some(format) = format {
                formats.push((name.as_str(), Toml::text(format)));
            }
        }

        let mut keys = vec![("generate", Toml::List(generated.keys().map(Toml::text).collect()))];
        if !formats.is_empty() {
            keys.push(("formats", Toml::table(formats)));
        }
        Some(Table::new(SECRETS, keys, at))
    }

    /// `owner` names the passwords that are found in it.
    fn render_key(&mut self, owner: &str, name: &str, key: &Key) -> KeyText {
        let mut pieces = Vec::new();
        if let Toml::Comment(_) = key.value {
            pieces.push((self.render_value(owner, &key.value), key.at.clone()));
            return KeyText { name: key.name.clone(), pieces };
        }
        if let Toml::Lines(lines) = &key.value {
            pieces.push((format!("{name} = ["), key.at.clone()));
            for line in lines {
                let value = self.render_value(owner, &line.value);
                pieces.push((format!("    {value},"), line.at.clone()));
            }
            pieces.push(("]".to_owned(), key.at.clone()));
            return KeyText { name: key.name.clone(), pieces };
        }

        let line = format!("{name} = {}", self.render_value(owner, &key.value));
        if let Toml::Table(entries) = &key.value
            && line.len() > LINE_CHARS
        {
            for (entry_name, value) in entries {
                let entry = self.render_entry(owner, entry_name, value);
                pieces.push((format!("{name}.{entry}"), key.at.clone()));
            }
        } else if key.comment.is_empty() {
            pieces.push((line, key.at.clone()));
        } else {
            pieces.push((format!("{line:<24} # {}", key.comment), key.at.clone()));
        }
        KeyText { name: key.name.clone(), pieces }
    }

    fn render_entry(&mut self, owner: &str, name: &str, value: &Toml) -> String {
        format!("{} = {}", bare(name), self.render_value(owner, value))
    }

    fn render_value(&mut self, owner: &str, value: &Toml) -> String {
        match value {
            Toml::Raw(text) => text.clone(),
            Toml::Text(text) => quoted(text),
            Toml::Comment(text) => format!("# {}", text.replace(char::is_control, " ")),
            Toml::SecretName(reference) => quoted(&self.secrets.route_password(reference)),
            Toml::Template(text) => {
                let hidden = self.secrets.hide_within(owner, text);
                self.with_references(&hidden)
            }
            Toml::Content(text) => self.with_references(&self.secrets.hide_known(text)),
            Toml::Words(words) => {
                let hidden = self.secrets.hide_in_words(owner, words);
                inline_list(hidden.iter().map(|word| self.with_references(word)))
            }
            Toml::List(items) => inline_list(items.iter().map(|item| self.render_value(owner, item))),
            Toml::Lines(lines) => inline_list(lines.iter().map(|line| self.render_value(owner, &line.value))),
            Toml::Table(entries) => {
                let texts: Vec<String> =
                    entries.iter().map(|(name, value)| self.render_entry(owner, name, value)).collect();
                format!("{{ {} }}", texts.join(", "))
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
                Some(address) => done.push_str(&self.address_text(address)),
                None => {}
            }
        }
        quoted(&done)
    }
}

fn inline_list(items: impl Iterator<Item = String>) -> String {
    let items: Vec<String> = items.collect();
    format!("[{}]", items.join(", "))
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
    format!("\"{}\"", text.chars().map(escape).collect::<String>())
}

fn escape(char: char) -> String {
    match char {
        '"' | '\\' => format!("\\{char}"),
        '\n' => "\\n".to_owned(),
        _ if char.is_control() => format!("\\u{:04x}", u32::from(char)),
        _ => char.to_string(),
    }
}
