//! What a preview gets of the values in a project's files of variables, which are usually production's.
//!
//! | value | the preview gets |
//! |---|---|
//! | one that the user has named | that value |
//! | a password | a random one; equal passwords stay equal, so that its services still let each other in |
//! | the address of one of its own services | that address, with random values for its passwords and keys |
//! | a switch, a path, a very short value, or one whose variable is named like a setting | that value |
//! | any other | nothing, unless the file is in the commit and the value has no password |
//!
//! Images, ports and the like reach no program, and are taken as they are.

use crate::{
    Purpose, Translator,
    addresses::{self, Credential, Kind},
    passwords::{can_be_password, has_word, is_password_name, map_literals, reference, secret_name},
    yaml::{At, Node},
};
use holdfast_types::{
    env_file::{self, Quoting},
    passwords::{is_distinct, is_public_name, is_random},
};
use percent_encoding::percent_decode_str;
use std::collections::{BTreeMap, BTreeSet};

/// A variable whose name ends in one of these holds a name or a setting, unless its value looks like an address or a key.
const SETTING_ENDINGS: &str = "USER USERNAME DB DATABASE SCHEMA NAME TZ TIMEZONE LANG LANGUAGE LOCALE ENV ENVIRONMENT MODE \
    LEVEL PORT DRIVER CONNECTION ENGINE BACKEND ADAPTER DIALECT TYPE FORMAT ENCODING CHARSET SIZE TIMEOUT TTL LIFETIME MAX MIN \
    LIMIT COUNT WORKERS THREADS VERSION TAG REGION UID GID PUID PGID CHANNEL STORE PROFILE PROFILES ACTIVE MODULE OPTS";
/// A shorter value is no credential, whatever its variable is called. A PIN has four digits.
const CREDENTIAL_BYTES_MIN: usize = 4;

/// The state of those decisions.
#[derive(Default)]
pub(crate) struct PreviewValues {
    /// The values in the files that the user has named.
    given: BTreeMap<String, String>,
    /// The host names of the project's services.
    own_hosts: BTreeSet<String>,
    /// The reference that stands for each password of the project.
    replaced: BTreeMap<String, String>,
    /// The variables that the preview does not get.
    lacking: BTreeSet<String>,
}

impl PreviewValues {
    pub fn lacks(&self, name: &str) -> bool {
        self.lacking.contains(name)
    }
}

impl Translator<'_> {
    pub(crate) const fn is_preview(&self) -> bool {
        matches!(self.input.purpose, Purpose::Preview { .. })
    }

    /// Whether the user has named this variable for a preview.
    pub(crate) fn is_named(&self, name: &str) -> bool {
        matches!(&self.input.purpose, Purpose::Preview { secrets, .. } if secrets.contains(name))
    }

    /// Learns the names of the services and the values that the user has given, before anything is interpolated.
    pub(crate) fn prepare_preview(&mut self) {
        let Purpose::Preview { has_named_env_files, .. } = self.input.purpose else { return };
        let mut scout = Translator::new(self.input);
        let root = scout.load_compose_files().unwrap_or_default();

        let hosts = &mut self.preview.own_hosts;
        hosts.extend(["localhost", "127.0.0.1", "0.0.0.0"].map(str::to_owned));
        for (name, service) in root.entries_of("services") {
            let networks = service.entries_of("networks").iter();
            let aliases =
                networks.flat_map(|(_, network)| network.items_of("aliases")).filter_map(Node::text);
            let names = ["container_name", "hostname"].into_iter().filter_map(|key| service.text_of(key));
            hosts.extend(names.chain(aliases).chain([name.as_str()]).map(str::to_lowercase));
        }

        if has_named_env_files {
            let is_named = |node: &Node| self.input.env_files.iter().any(|file| *file.name == *node.at.file);
            let files = scout.variables.from_files.iter().filter(|(_, node)| is_named(node));
            self.preview.given =
                files.filter_map(|(name, node)| Some((name.clone(), node.text()?.to_owned()))).collect();
        }
    }

    /// What a program gets for a value in a file of variables; none if it gets nothing. Only a preview gets another value.
    pub(crate) fn value_for_preview(&mut self, name: &str, value: String) -> Option<String> {
        if !self.is_preview() {
            return Some(value);
        }
        if self.is_named(name) {
            let value = self.input.folder.variable(name).unwrap_or(value);
            return Some(self.secrets.hide(name, value));
        }
        if let Some(given) = self.preview.given.get(name) {
            return Some(given.clone());
        }
        if is_password_name(name) && can_be_password(&value) {
            return Some(self.password_for_preview(name, value));
        }

        if addresses::host_of(&value).is_some_and(|host| self.preview.own_hosts.contains(&host)) {
            return Some(self.address_for_preview(name, &value));
        }
        let is_known = self.input.folder.is_commit() || is_setting(name, &value);
        if is_known && addresses::credentials(&value).iter().all(|found| found.kind == Kind::Random) {
            return Some(self.with_preview_passwords(&value));
        }

        // An earlier apply, or `holdfast secrets set`, may have given the preview a value.
        let key = secret_name(name);
        if self.input.deployed.variables.as_ref().is_some_and(|names| names.contains(&key)) {
            return Some(reference(&format!("secrets.{key}")));
        }
        self.preview.lacking.insert(name.to_owned());
        None
    }

    /// The address of one of the project's services, with the preview's own credentials.
    fn address_for_preview(&mut self, name: &str, address: &str) -> String {
        let mut own_address = String::new();
        let mut end = 0;
        for Credential { range, kind } in addresses::credentials(address) {
            let written = &address[range.clone()];
            let decoded = percent_decode_str(written).decode_utf8_lossy();
            let is_encoded = kind == Kind::Password && self.variables.has_value(&decoded);
            let password = if is_encoded { &decoded } else { written };

            let own = self.password_for_preview(&format!("{name}_PASSWORD"), password.to_owned());
            own_address += &address[end..range.start];
            own_address += if own == password { written } else { &own };
            end = range.end;
        }
        self.with_preview_passwords(&(own_address + &address[end..]))
    }

    /// The reference to the secret with this content, which comes from a file of the project. A preview gets a random one.
    pub(crate) fn secret_of_file(&mut self, name: &str, content: String) -> String {
        if !self.is_preview() || self.input.folder.is_commit() || self.is_named(secret_name(name).as_str()) {
            return self.secrets.hide(name, content);
        }
        let text = self.password_for_preview(name, content.trim().to_owned());
        self.secrets.hide_unless_reference(name, text)
    }

    /// The content of a mounted file of variables as a preview gets it.
    pub(crate) fn env_file_for_preview(&mut self, text: &str, path: &str) -> String {
        let project_variables = self.variables.from_files.clone();

        let mut content = String::new();
        for (name, node) in self.read_variables(text, &At::new(path, ""), Quoting::Compose) {
            if let Some(value) = node.text().and_then(|value| self.value_for_preview(&name, value.to_owned()))
            {
                content += &env_file::assignment(&name, &self.secrets.hide_variable(&name, value));
            }
        }

        self.variables.from_files = project_variables;
        content
    }

    /// A text in which the passwords of the project are replaced by those of the preview.
    pub(crate) fn with_preview_passwords(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for (password, own) in self.preview.replaced.iter().filter(|(password, _)| is_distinct(password)) {
            text = map_literals(&text, |part| part.replace(password, own));
        }
        text
    }

    /// What a preview gets for a password of the project, which was found under this name.
    fn password_for_preview(&mut self, name: &str, password: String) -> String {
        if let Some(own) = self.preview.replaced.get(&password) {
            return own.clone();
        }
        if self.is_shared_with_preview(&password) {
            return password;
        }

        // The name must not depend on the order of the services, because a database keeps its first password.
        let files = &self.variables.from_files;
        let holders =
            files.iter().filter(|(_, node)| node.text() == Some(&password)).map(|(name, _)| name.as_str());
        let name = holders.filter(|name| is_password_name(name)).min().unwrap_or(name).to_owned();

        // The preview's key has the form of the original, as far as programs are known to insist on one.
        let prefix = if password.starts_with("base64:") { "base64:" } else { "" };
        let format = match password.len() - prefix.len() {
            // A password may be in a URL, where the signs of Base64 have a meaning.
            44 if password.ends_with('=') && !name.contains("PASS") => Some("base64_32"),
            32 => Some("hex32"),
            128 => Some("hex128"),
            _ => None,
        };
        let own = prefix.to_owned() + &self.secrets.generate(&name, format);
        self.preview.replaced.insert(password, own.clone());
        own
    }

    /// Whether a preview has this password anyway: the user has named it, or it is written in a Compose file.
    fn is_shared_with_preview(&self, password: &str) -> bool {
        let has_value = |name: &String, node: &Node| match self.input.folder.variable(name) {
            Some(from_shell) => from_shell == password,
            None => node.text() == Some(password),
        };
        let mut named = self.variables.from_files.iter().filter(|(name, _)| self.is_named(name));
        let is_written = |text: &str| {
            text.split(|char: char| char.is_whitespace() || "=:@\"'".contains(char))
                .any(|word| word == password)
        };

        named.any(|(name, node)| has_value(name, node))
            || self.preview.given.values().any(|given| given == password)
            || self.input.files.iter().any(|file| is_written(&file.text))
    }

    /// Lists what the preview does not get. The secrets that the manifest has no use for must be forgotten by now.
    pub(crate) fn note_preview_values(&mut self, at: &At) {
        let is_replaced = |name: &&str| {
            let own = reference(&format!("secrets.{name}"));
            self.preview.replaced.values().any(|text| text.ends_with(&own))
        };
        let random: Vec<&str> =
            self.secrets.generated.keys().map(|name| name.as_str()).filter(is_replaced).collect();
        let lacking: Vec<&str> = self.preview.lacking.iter().map(String::as_str).collect();
        if random.is_empty() && lacking.is_empty() && self.preview.given.is_empty() {
            return;
        }

        let mut text = "a preview takes no secrets from the project's files of variables".to_owned();
        if !self.preview.given.is_empty() {
            let files: Vec<&str> = self.input.env_files.iter().map(|file| file.name.as_str()).collect();
            text += &format!(", except all of {}, which you have named", files.join(" and "));
        }
        if !random.is_empty() {
            text += &format!(". It has random values for {}", random.join(", "));
        }
        if !lacking.is_empty() {
            text += &format!(". It lacks {}", lacking.join(", "));
        }
        text += if self.input.folder.is_commit() {
            ". To give all previews a value: holdfast secrets set NAME --env preview"
        } else {
            ". To give it a value, pass --secret NAME, or name a file of values with --env-file"
        };
        crate::add_message(
            &mut self.notes,
            crate::Message { topic: crate::Topic::PreviewValues, ..at.message(&text) },
        );
    }
}

/// Whether a value is too plain to be a credential or an address.
fn is_setting(name: &str, value: &str) -> bool {
    if value.len() < CREDENTIAL_BYTES_MIN || !can_be_password(value) {
        return true;
    }

    let is_address = name.contains("HOST") || value.contains([':', '@']);
    let is_named_so = name.rsplit('_').next().is_some_and(|last| has_word(SETTING_ENDINGS, last));
    !is_address && (is_public_name(name) || (is_named_so && !is_random(value)))
}
