//! Finds passwords, and puts references in their place.
//!
//! Until a text is written, a reference in it stands between two [`MARK`]s, which no input has. So splitting and escaping
//! never see a password, and no input can forge a reference.

pub(crate) use holdfast_types::passwords::{has_word, is_password_name};

use holdfast_types::{
    Name, SecretKey,
    passwords::{self, is_distinct},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

/// Begins and ends a reference.
pub(crate) const MARK: char = '\0';
/// Secrets that are told apart; a manifest may have fewer.
const SECRETS_MAX: usize = 1024;

/// The secrets of a translation.
#[derive(Default)]
pub(crate) struct Secrets {
    pub values: BTreeMap<SecretKey, String>,
    /// Those that the server generates, each with its format.
    pub generated: BTreeMap<SecretKey, Option<&'static str>>,
    /// The secrets that the manifest names without a reference: the passwords of routes.
    route_passwords: BTreeSet<SecretKey>,
    /// The name that each value was found under. Its key in `values` has a number if another value had that name first.
    plain_names: BTreeMap<SecretKey, SecretKey>,
    /// The name in the manifest of each key of `values`, once [`Self::settle_names`] has chosen it.
    final_names: BTreeMap<SecretKey, SecretKey>,
}

/// A text of a service that may refer to secrets.
pub(crate) struct Usage<'a> {
    pub service: &'a Name,
    /// The variable that has this text; none for a file or a command.
    pub variable: Option<&'a str>,
    pub text: &'a str,
}

/// The names that one secret may get, each set in alphabetical order.
#[derive(Default)]
struct Candidates {
    /// Those that its variables refer to in the deployed manifest.
    deployed: BTreeSet<SecretKey>,
    /// The names that are made of a service and a variable, with the preferred ones first.
    qualified: BTreeSet<(Preference, SecretKey)>,
}

/// How a service uses a secret. The earlier variants give the secret a better name.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Preference {
    /// The secret is in a variable with the name that the secret was found under.
    OriginalVariable,
    OtherVariable,
    FileOrCommand,
}

impl Candidates {
    /// The best qualified name that is not taken, or else the best one with a number.
    fn free_name(&self, base: &SecretKey, taken: &BTreeSet<SecretKey>) -> Option<SecretKey> {
        for (_, name) in &self.qualified {
            if !taken.contains(name) {
                return Some(name.clone());
            }
        }

        let stem = self.qualified.first().map_or(base, |(_, name)| name);
        (2..=2 * SECRETS_MAX).map(|number| numbered(stem, number)).find(|name| !taken.contains(name))
    }
}

/// The key in a reference of the form `secrets.KEY`.
fn referenced_secret(reference: &str) -> Option<SecretKey> {
    reference.strip_prefix("secrets.")?.parse().ok()
}

pub(crate) fn reference(to: &str) -> String {
    format!("{MARK}{to}{MARK}")
}

/// The references in a text, without their marks.
pub(crate) fn references_in(text: &str) -> impl Iterator<Item = &str> {
    text.split(MARK).skip(1).step_by(2)
}

/// Whether a text has anything besides references.
pub(crate) fn has_literal(text: &str) -> bool {
    text.split(MARK).step_by(2).any(|part| !part.is_empty())
}

/// Changes the parts of a text that are outside of references.
pub(crate) fn map_literals(text: &str, mut change: impl FnMut(&str) -> String) -> String {
    let parts = text.split(MARK).enumerate();
    parts.map(|(index, part)| if index % 2 == 0 { change(part) } else { reference(part) }).collect()
}

/// The nearest valid name of a secret.
pub(crate) fn secret_name(text: &str) -> SecretKey {
    let letters =
        text.chars().map(|char| if char.is_ascii_alphanumeric() { char.to_ascii_uppercase() } else { '_' });
    let name: String = letters.take(120).collect();
    name.parse().or_else(|_| format!("_{name}").parse()).expect("letters, digits and underscores")
}

fn numbered(stem: &SecretKey, number: usize) -> SecretKey {
    format!("{stem}_{number}").parse().expect("a valid name")
}

/// Whether a value can be a password: it is no switch, path or reference.
pub(crate) fn can_be_password(value: &str) -> bool {
    let is_path = (value.starts_with('/') || value.starts_with("./")) && !value.contains(char::is_uppercase);
    let is_switch = has_word("true false yes no on off none null 0 1", &value.to_lowercase());
    !(value.is_empty() || value.contains(MARK) || is_path || is_switch)
}

impl Secrets {
    /// The reference to a secret with this value. It has this name, with a number if another value has it, until
    /// [`Self::settle_names`] replaces the numbers.
    pub fn hide(&mut self, name: &str, value: String) -> String {
        let base = secret_name(name);
        // Without a value, the apply is refused.
        let Some(name) = self.name_for_value(&base, &value) else {
            return reference("secrets.TOO_MANY_SECRETS");
        };

        let hidden = reference(&format!("secrets.{name}"));
        self.plain_names.entry(name.clone()).or_insert(base);
        self.values.insert(name, value);
        hidden
    }

    /// Like [`Self::hide`], but a text that has a reference already stays as it is.
    pub fn hide_unless_reference(&mut self, name: &str, text: String) -> String {
        if text.contains(MARK) { text } else { self.hide(name, text) }
    }

    /// The first of `BASE`, `BASE_2`, … that can stand for this value; none if there are too many secrets.
    fn name_for_value(&self, base: &SecretKey, value: &str) -> Option<SecretKey> {
        let with_numbers = (2..SECRETS_MAX).map(|number| numbered(base, number));
        let mut names = std::iter::once(base.clone()).chain(with_numbers);
        let name = names.find(|name| self.can_hold(name, value))?;

        let has_room = self.values.len() < SECRETS_MAX || self.values.contains_key(&name);
        has_room.then_some(name)
    }

    /// Whether a name has this value already, or is not in use.
    fn can_hold(&self, name: &SecretKey, value: &str) -> bool {
        if self.generated.contains_key(name) {
            return false;
        }
        match self.values.get(name) {
            Some(current) => current == value,
            None => !self.final_names.values().any(|settled| settled == name),
        }
    }

    /// Chooses the name that each secret gets in the manifest. The names do not depend on the order of the Compose
    /// file.
    ///
    /// A secret keeps the name that it has in the `deployed` manifest. A new secret is named after the variable in
    /// which it was found. If different secrets were found under the same name, the name of the service is added to
    /// each.
    pub fn settle_names(
        &mut self,
        usages: &[Usage<'_>],
        deployed: &BTreeMap<(Name, String), BTreeSet<SecretKey>>,
    ) {
        let candidates_by_secret = self.candidates(usages, deployed);

        // Generated and unused secrets keep their names, so no other secret may take one of those.
        let unused = self.values.keys().filter(|key| !candidates_by_secret.contains_key(*key));
        let mut taken: BTreeSet<SecretKey> = unused.chain(self.generated.keys()).cloned().collect();

        // Each secret's `key` is provisional, and depends on its position in the Compose file. So the secrets are
        // ordered by their qualified names instead, which begin with the service's name, as in `DB_PASSWORD`.
        let mut ordered: Vec<(&SecretKey, &Candidates)> = candidates_by_secret.iter().collect();
        ordered.sort_by(|(_, left), (_, right)| left.qualified.cmp(&right.qualified));

        // Assign the deployed names first, so that no new secret takes one of them.
        for &(key, candidates) in &ordered {
            if let Some(name) = candidates.deployed.iter().find(|name| !taken.contains(*name)) {
                taken.insert(name.clone());
                self.final_names.insert(key.clone(), name.clone());
            }
        }

        // Each remaining secret gets its plain name. If that name is ambiguous or taken, it gets a qualified name.
        for &(key, candidates) in &ordered {
            if self.final_names.contains_key(key) {
                continue;
            }

            let plain_name = &self.plain_names[key];
            let mut other_keys = candidates_by_secret.keys().filter(|other| *other != key);
            let is_ambiguous = other_keys.any(|other| self.plain_names[other] == *plain_name);
            let name = if is_ambiguous || taken.contains(plain_name) {
                candidates.free_name(plain_name, &taken).unwrap_or_else(|| key.clone())
            } else {
                plain_name.clone()
            };
            taken.insert(name.clone());
            self.final_names.insert(key.clone(), name);
        }
    }

    /// Collects the possible names of each secret that `usages` refer to. `deployed` gives the secrets that each
    /// variable of each service refers to in the deployed manifest.
    fn candidates(
        &mut self,
        usages: &[Usage<'_>],
        deployed: &BTreeMap<(Name, String), BTreeSet<SecretKey>>,
    ) -> BTreeMap<SecretKey, Candidates> {
        let mut by_secret: BTreeMap<SecretKey, Candidates> = BTreeMap::new();
        for &Usage { service, variable, text } in usages {
            // The value of a variable may still contain passwords. Replace them with references, which are found below.
            let text = match variable {
                Some(_) => self.hide_within(service.as_str(), text),
                None => text.to_owned(),
            };
            let deployed_names =
                variable.and_then(|variable| deployed.get(&(service.clone(), variable.to_owned())));

            for key in references_in(&text).filter_map(referenced_secret) {
                let Some(plain_name) = self.plain_names.get(&key) else { continue };
                let suffix = variable.unwrap_or(plain_name.as_str());
                let qualified_name = secret_name(&format!("{service}_{suffix}"));
                let preference = match variable {
                    Some(variable) if secret_name(variable) == *plain_name => Preference::OriginalVariable,
                    Some(_) => Preference::OtherVariable,
                    None => Preference::FileOrCommand,
                };

                let candidates = by_secret.entry(key).or_default();
                if let Some(names) = deployed_names {
                    let matching =
                        names.iter().filter(|name| *name == plain_name || **name == qualified_name);
                    candidates.deployed.extend(matching.cloned());
                }
                candidates.qualified.insert((preference, qualified_name));
            }
        }
        by_secret
    }

    /// What a reference of the form `secrets.KEY` is in the manifest.
    pub fn settled_reference(&self, reference: &str) -> String {
        if let Some(key) = referenced_secret(reference)
            && let Some(name) = self.final_names.get(&key)
        {
            return format!("secrets.{name}");
        }
        reference.to_owned()
    }

    /// The name in the manifest of a key of `values`.
    fn settled_name<'a>(&'a self, key: &'a SecretKey) -> &'a SecretKey {
        self.final_names.get(key).unwrap_or(key)
    }

    /// The name in the manifest of the secret in a reference, which is the password of a route.
    pub fn route_password(&mut self, reference: &str) -> String {
        let name = self.settled_reference(reference).trim_start_matches("secrets.").to_owned();
        self.route_passwords.extend(name.parse::<SecretKey>().ok());
        name
    }

    /// Forgets the secrets that the manifest neither refers to nor has as the password of a route.
    pub fn keep_only(&mut self, referenced: &BTreeSet<SecretKey>) {
        let named: BTreeSet<SecretKey> = referenced.union(&self.route_passwords).cloned().collect();
        self.generated.retain(|name, _| named.contains(name));
        self.values.retain(|key, _| {
            let name = self.final_names.get(key).unwrap_or(key);
            named.contains(name) && !self.generated.contains_key(name)
        });
    }

    /// The values by their names in the manifest.
    pub fn settled_values(&self) -> BTreeMap<SecretKey, String> {
        self.values.iter().map(|(key, value)| (self.settled_name(key).clone(), value.clone())).collect()
    }

    /// The value of a variable, or a reference if it is a password.
    pub fn hide_variable(&mut self, name: &str, value: String) -> String {
        if is_password_name(name) && can_be_password(&value) { self.hide(name, value) } else { value }
    }

    pub fn generate(&mut self, name: &str, format: Option<&'static str>) -> String {
        let name = secret_name(name.trim_start_matches("SERVICE_"));
        let hidden = reference(&format!("secrets.{name}"));
        self.generated.insert(name, format);
        hidden
    }

    /// A text with the values of its secrets in place of their references, as far as they are known.
    pub fn reveal(&self, text: &str) -> String {
        let mut revealed = text.to_owned();
        for key in references_in(text).filter_map(referenced_secret) {
            if let Some(value) = self.values.get(&key) {
                revealed = revealed.replace(&reference(&format!("secrets.{key}")), value);
            }
        }
        revealed
    }

    /// Whether a text has the value of a known secret.
    pub fn appear_in(&self, text: &str) -> bool {
        self.values.values().any(|value| is_distinct(value) && text.contains(value))
    }

    /// Hides the values of known secrets in a text.
    pub fn hide_known(&self, text: &str) -> String {
        let mut text = text.to_owned();
        let mut present: Vec<_> =
            self.values.iter().filter(|(_, value)| is_distinct(value) && text.contains(*value)).collect();
        // One value may contain another.
        present.sort_by_key(|(_, value)| std::cmp::Reverse(value.len()));
        for (name, value) in present {
            text = map_literals(&text, |part| part.replace(value, &reference(&format!("secrets.{name}"))));
        }
        text
    }

    /// Also hides the passwords of URLs, and those after `password=` or `--password`.
    pub fn hide_within(&mut self, owner: &str, text: &str) -> String {
        // The password of a URL may have the signs that end others.
        let text = self.hide_each(owner, &self.hide_known(text), "\"'", |_, word| password_in_url(word));
        self.hide_each(owner, &text, "\"';&,", password_in)
    }

    /// Hides what `find` finds in each word, given the one before it. Words end at spaces and at `ends`.
    fn hide_each(
        &mut self,
        owner: &str,
        text: &str,
        ends: &str,
        find: fn(&str, &str) -> Option<Range<usize>>,
    ) -> String {
        let is_end = |char: char| char.is_whitespace() || ends.contains(char);
        let mut done = String::new();
        let mut previous = "";
        for piece in text.split_inclusive(is_end) {
            let word = piece.trim_end_matches(is_end);
            match find(previous, word) {
                Some(Range { start, end }) => {
                    let hidden = self.hide_found(owner, &word[start..end]);
                    done.extend([&word[..start], &hidden, &word[end..]]);
                }
                None => done.push_str(word),
            }
            done.push_str(&piece[word.len()..]);

            // A flag still counts after several separators, but not after an empty line.
            if !word.is_empty() || piece.contains('\n') {
                previous = word;
            }
        }
        done
    }

    /// The same for the words of a command.
    pub fn hide_in_words(&mut self, owner: &str, words: &[String]) -> Vec<String> {
        let mut hidden_words = Vec::new();
        let mut previous = "";
        for word in words {
            if follows_flag(previous, word) {
                hidden_words.push(self.hide_found(owner, word));
            } else {
                hidden_words.push(self.hide_within(owner, word));
            }
            previous = word;
        }
        hidden_words
    }

    fn hide_found(&mut self, owner: &str, password: &str) -> String {
        let name = match self.values.iter().find(|(_, value)| *value == password) {
            Some((name, _)) => name.to_string(),
            None => format!("{owner}_PASSWORD"),
        };
        self.hide(&name, password.to_owned())
    }
}

/// Whether a word of a command or a file can be a password: a shell or a template does not replace it.
fn is_literal(word: &str) -> bool {
    can_be_password(word) && !word.starts_with(['$', '-', '`', '{', '\\', '%', '<', '('])
}

fn is_password_option(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    ["password", "passwd", "pwd", "requirepass", "masterauth", "secret", "token"]
        .iter()
        .any(|ending| name.ends_with(ending))
}

fn follows_flag(previous: &str, word: &str) -> bool {
    previous.starts_with("--") && !previous.contains('=') && is_password_option(previous) && is_literal(word)
}

/// The password in a URL, unless a shell or a template replaces it.
fn password_in_url(word: &str) -> Option<Range<usize>> {
    passwords::password_in_url(word)
        .filter(|range| is_literal(word[range.clone()].trim_start_matches(['%', '-'])))
}

/// The password in a word.
fn password_in(previous: &str, word: &str) -> Option<Range<usize>> {
    if let Some(range) = password_in_url(word) {
        return Some(range);
    }

    let start = match assigned_password_start(word) {
        Some(start) => start,
        None if follows_flag(previous, word) => 0,
        None => return None,
    };
    is_literal(&word[start..]).then_some(start..word.len())
}

/// The index after the sign in a word such as `password=…`.
fn assigned_password_start(word: &str) -> Option<usize> {
    // The name is cut out by bytes.
    if !word.is_ascii() {
        return None;
    }

    for (index, _) in word.match_indices('=') {
        let name = &word[index.saturating_sub(32)..index];
        if is_password_option(name) {
            return Some(index + 1);
        }
    }
    None
}
