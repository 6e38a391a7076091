//! Finds passwords, and puts references in their place.
//!
//! Until a text is written, a reference in it stands between two [`MARK`]s, which no input has. So splitting and escaping
//! never see a password, and no input can forge a reference.

use holdfast_types::{Name, SecretKey};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

/// Begins and ends a reference.
pub(crate) const MARK: char = '\0';
/// A value of this length that is not only a word is a password wherever it appears.
const DISTINCT_BYTES_MIN: usize = 8;
/// From this length on, a word is one too.
const DISTINCT_WORD_BYTES_MIN: usize = 16;
/// Secrets that are told apart; a manifest may have fewer.
const SECRETS_MAX: usize = 1024;

/// A name that ends in one of these holds a password.
const ENDINGS: &str = "PASSWORD PASSWD PASS PASSPHRASE SECRET SECRETS TOKEN KEY KEYS SALT PEPPER CREDENTIALS";
/// So does one that has `PASSWORD` or `SECRET` earlier, unless it has one of these words.
const SETTINGS: &str = "FILE PATH DIR URL URI ID NAME USER USERNAME LENGTH MIN MAX TTL TIMEOUT EXPIRY EXPIRATION TYPE \
                        MODE POLICY ENABLE ENABLED DISABLE DISABLED RESET ALGORITHM PROVIDER HOST PORT";

/// Coolify generates a key for `SERVICE_KIND_ID` of these kinds, and users bring those values with them.
const COOLIFY_KINDS: &str = "BASE64 REALBASE64 HEX PASSWORDWITHSYMBOLS";

/// The secrets of a translation.
#[derive(Default)]
pub(crate) struct Secrets {
    pub values: BTreeMap<SecretKey, String>,
    /// Those that the server generates, each with its format.
    pub generated: BTreeMap<SecretKey, Option<&'static str>>,
    /// The secrets that the manifest names without a reference: the passwords of routes.
    of_routes: BTreeSet<SecretKey>,
    /// The name that each value was found under. Its key in `values` has a number if another value had that name first.
    found_as: BTreeMap<SecretKey, SecretKey>,
    /// The name in the manifest of each key of `values`, once [`Self::settle_names`] has chosen it.
    settled: BTreeMap<SecretKey, SecretKey>,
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
    /// Those made of a service and a variable, with a rank: the lowest is preferred.
    qualified: BTreeSet<(u8, SecretKey)>,
}

pub(crate) fn reference(to: &str) -> String {
    format!("{MARK}{to}{MARK}")
}

/// Changes the parts of a text that are outside of references.
fn map_literals(text: &str, mut change: impl FnMut(&str) -> String) -> String {
    let parts = text.split(MARK).enumerate();
    parts.map(|(index, part)| if index % 2 == 0 { change(part) } else { reference(part) }).collect()
}

/// The nearest valid name of a secret.
pub(crate) fn secret_name(text: &str) -> SecretKey {
    let letter = |char: char| if char.is_ascii_alphanumeric() { char.to_ascii_uppercase() } else { '_' };
    let name: String = text.chars().map(letter).take(120).collect();
    name.parse().or_else(|_| format!("_{name}").parse()).expect("letters, digits and underscores")
}

pub(crate) fn has_word(list: &str, word: &str) -> bool {
    list.split_whitespace().any(|known| known == word)
}

/// Whether a variable, a flag or a file of this name holds a password.
pub(crate) fn is_password_name(name: &str) -> bool {
    let name = secret_name(name);
    let kind = name.as_str().strip_prefix("SERVICE_").and_then(|rest| rest.split_once('_'));
    if kind.is_some_and(|(kind, _)| has_word(COOLIFY_KINDS, kind)) {
        return true;
    }
    let is_suffix = |word: &&str| {
        word.bytes().all(|byte| byte.is_ascii_digit()) || has_word("BASE HASH HEX B64 BASE64", word)
    };
    let words: Vec<&str> = name.as_str().split('_').filter(|word| !is_suffix(word)).collect();
    let Some(last) = words.last().filter(|_| !words.contains(&"PUBLIC")) else { return false };
    let has = |list| words.iter().any(|word| has_word(list, word));
    ENDINGS.split(' ').any(|ending| last.ends_with(ending) && *last != "BYPASS")
        || (words.len() > 1 && has_word("PWD PW AUTH", last))
        || (has("PASSWORD SECRET") && !has(SETTINGS))
}

/// Whether a value can be a password: it is no switch, path or reference.
fn can_be_password(value: &str) -> bool {
    let is_path = (value.starts_with('/') || value.starts_with("./")) && !value.contains(char::is_uppercase);
    let is_switch = has_word("true false yes no on off none null 0 1", &value.to_lowercase());
    !(value.is_empty() || value.contains(MARK) || is_path || is_switch)
}

fn is_distinct(value: &str) -> bool {
    let is_word = value.bytes().all(|byte| byte.is_ascii_lowercase() || b"-_".contains(&byte));
    value.len() >= if is_word { DISTINCT_WORD_BYTES_MIN } else { DISTINCT_BYTES_MIN }
}

impl Secrets {
    /// The reference to a secret with this value. It has this name, with a number if another value has it, until
    /// [`Self::settle_names`] replaces the numbers.
    pub fn hide(&mut self, name: &str, value: String) -> String {
        let base = secret_name(name);
        let numbered =
            (2..SECRETS_MAX).map(|number| format!("{base}_{number}").parse().expect("a valid name"));
        let is_free = |name: &SecretKey| {
            let is_unused = || !self.settled.values().any(|settled| settled == name);
            !self.generated.contains_key(name)
                && self.values.get(name).map_or_else(is_unused, |known| *known == value)
        };
        let name = std::iter::once(base.clone()).chain(numbered).find(is_free);
        // Without a value, the apply is refused.
        let Some(name) =
            name.filter(|name| self.values.len() < SECRETS_MAX || self.values.contains_key(name))
        else {
            return reference("secrets.TOO_MANY_SECRETS");
        };
        let hidden = reference(&format!("secrets.{name}"));
        self.found_as.entry(name.clone()).or_insert(base);
        self.values.insert(name, value);
        hidden
    }

    /// Chooses names that do not depend on the order of the file. A variable keeps the secret that it has in `deployed`.
    /// Otherwise, different values that were found under one name are each named after their service and variable.
    pub fn settle_names(
        &mut self,
        usages: &[Usage<'_>],
        deployed: &BTreeMap<(Name, String), BTreeSet<SecretKey>>,
    ) {
        let mut all: BTreeMap<SecretKey, Candidates> = BTreeMap::new();
        for Usage { service, variable, text } in usages {
            let text = match variable {
                Some(_) => self.hide_within(service.as_str(), text),
                None => (*text).to_owned(),
            };
            let had = variable.and_then(|variable| deployed.get(&((*service).clone(), variable.to_owned())));
            let references = text.split(MARK).skip(1).step_by(2);
            for key in references.filter_map(|it| it.strip_prefix("secrets.")?.parse::<SecretKey>().ok()) {
                let Some(base) = self.found_as.get(&key) else { continue };
                let qualified = secret_name(&format!("{service}_{}", variable.unwrap_or(base.as_str())));
                let rank = variable.map_or(2, |variable| u8::from(secret_name(variable) != *base));
                let candidates = all.entry(key).or_default();
                let own = had.into_iter().flatten().filter(|name| *name == base || **name == qualified);
                candidates.deployed.extend(own.cloned());
                candidates.qualified.insert((rank, qualified));
            }
        }
        let unused = self.values.keys().filter(|key| !all.contains_key(*key));
        let mut taken: BTreeSet<SecretKey> = unused.chain(self.generated.keys()).cloned().collect();
        let mut ordered: Vec<(&SecretKey, &Candidates)> = all.iter().collect();
        ordered.sort_by(|(_, one), (_, other)| one.qualified.cmp(&other.qualified));
        for &(key, candidates) in &ordered {
            if let Some(name) = candidates.deployed.iter().find(|name| !taken.contains(*name)) {
                taken.insert(name.clone());
                self.settled.insert(key.clone(), name.clone());
            }
        }
        for &(key, candidates) in &ordered {
            if self.settled.contains_key(key) {
                continue;
            }
            let base = &self.found_as[key];
            let is_alone = all.keys().all(|other| other == key || self.found_as[other] != *base);
            let qualified = candidates.qualified.iter().map(|(_, name)| name.clone());
            let stem = candidates.qualified.first().map_or(base, |(_, name)| name);
            let numbered =
                (2..=2 * SECRETS_MAX).map(|number| format!("{stem}_{number}").parse().expect("a valid name"));
            let mut names = is_alone.then(|| base.clone()).into_iter().chain(qualified).chain(numbered);
            let name = names.find(|name| !taken.contains(name)).unwrap_or_else(|| key.clone());
            taken.insert(name.clone());
            self.settled.insert(key.clone(), name);
        }
    }

    /// What a reference of the form `secrets.KEY` is in the manifest.
    pub fn settled_reference(&self, reference: &str) -> String {
        let key = reference.strip_prefix("secrets.").and_then(|key| key.parse::<SecretKey>().ok());
        let name = key.and_then(|key| self.settled.get(&key));
        name.map_or_else(|| reference.to_owned(), |name| format!("secrets.{name}"))
    }

    /// The name in the manifest of a key of `values`.
    fn settled_name<'a>(&'a self, key: &'a SecretKey) -> &'a SecretKey {
        self.settled.get(key).unwrap_or(key)
    }

    /// The name in the manifest of the secret in a reference, which is the password of a route.
    pub fn route_password(&mut self, reference: &str) -> String {
        let name = self.settled_reference(reference).trim_start_matches("secrets.").to_owned();
        self.of_routes.extend(name.parse::<SecretKey>().ok());
        name
    }

    /// Forgets the secrets that the manifest neither refers to nor has as the password of a route.
    pub fn keep_only(&mut self, referenced: &BTreeSet<SecretKey>) {
        let named: BTreeSet<SecretKey> = referenced.union(&self.of_routes).cloned().collect();
        self.generated.retain(|name, _| named.contains(name));
        self.values.retain(|key, _| {
            let name = self.settled.get(key).unwrap_or(key);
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

    /// Whether a text has the value of a known secret.
    pub fn appear_in(&self, text: &str) -> bool {
        self.values.values().any(|value| is_distinct(value) && text.contains(value))
    }

    /// Hides the values of known secrets in a text.
    pub fn hide_known(&self, text: &str) -> String {
        let mut text = text.to_owned();
        let mut known: Vec<_> =
            self.values.iter().filter(|(_, it)| is_distinct(it) && text.contains(*it)).collect();
        // One value may contain another.
        known.sort_by_key(|(_, value)| std::cmp::Reverse(value.len()));
        for (name, value) in known {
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
                    done.extend([&word[..start], &self.hide_found(owner, &word[start..end]), &word[end..]])
                }
                None => done.push_str(word),
            }
            done.push_str(&piece[word.len()..]);
            previous = if word.is_empty() && !piece.contains('\n') { previous } else { word };
        }
        done
    }

    /// The same for the words of a command.
    pub fn hide_in_words(&mut self, owner: &str, words: &[String]) -> Vec<String> {
        let previous = std::iter::once("").chain(words.iter().map(String::as_str));
        let hide = |(previous, word): (&str, &String)| {
            if follows_flag(previous, word) {
                self.hide_found(owner, word)
            } else {
                self.hide_within(owner, word)
            }
        };
        previous.zip(words).map(hide).collect()
    }

    fn hide_found(&mut self, owner: &str, password: &str) -> String {
        let known =
            self.values.iter().find(|(_, value)| *value == password).map(|(name, _)| name.to_string());
        self.hide(&known.unwrap_or_else(|| format!("{owner}_PASSWORD")), password.to_owned())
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
        .any(|it| name.ends_with(it))
}

fn follows_flag(previous: &str, word: &str) -> bool {
    previous.starts_with("--") && !previous.contains('=') && is_password_option(previous) && is_literal(word)
}

/// The password in `scheme://user:password@host`, or in Go's `user:password@tcp(host)`.
fn password_in_url(word: &str) -> Option<Range<usize>> {
    let start = word.find("://").map(|index| index + 3).or(word.contains("@tcp(").then_some(0))?;
    let user = &word[start..start + word[start..].split('/').next()?.rfind('@')?];
    let range = start + user.find(':')? + 1..start + user.len();
    is_literal(word[range.clone()].trim_start_matches(['%', '-'])).then_some(range)
}

/// The password in a word.
fn password_in(previous: &str, word: &str) -> Option<Range<usize>> {
    let assigned = || {
        let is_option = |index: &usize| is_password_option(&word[index.saturating_sub(32)..*index]);
        let mut signs = word.match_indices('=').map(|(index, _)| index).filter(|_| word.is_ascii());
        Some(signs.find(is_option)? + 1..word.len())
    };
    let flagged = || follows_flag(previous, word).then_some(0..word.len());
    password_in_url(word)
        .or_else(|| assigned().or_else(flagged).filter(|range| is_literal(&word[range.clone()])))
}
