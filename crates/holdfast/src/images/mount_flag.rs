//! The flag `--mount` of a `RUN` instruction.

use std::fmt;

const PREFIX: &str = "--mount=";
/// The keys that name the path of a mount.
const TARGET_KEYS: [&str; 3] = ["target", "dst", "destination"];

/// What is mounted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MountType {
    Bind,
    Cache,
    Tmpfs,
    Secret,
    Ssh,
    /// A variable, or a type that the builder is left to judge.
    Other,
}

/// The options of a mount, as they are written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Mount(Vec<String>);

impl Mount {
    /// Reads a flag; none if it is another flag.
    pub(super) fn parse(flag: &str) -> Option<Self> {
        let options = flag.strip_prefix(PREFIX)?;
        let options = match options.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
            Some(inner) if !inner.contains([' ', '"']) => inner,
            _ => options,
        };
        Some(Self(options.split(',').map(str::to_owned).collect()))
    }

    pub(super) fn kind(&self) -> MountType {
        match self.get("type") {
            None | Some("bind") => MountType::Bind,
            Some("cache") => MountType::Cache,
            Some("tmpfs") => MountType::Tmpfs,
            Some("secret") => MountType::Secret,
            Some("ssh") => MountType::Ssh,
            Some(_) => MountType::Other,
        }
    }

    /// The value of an option without its quotes. An option without a value is `true`.
    pub(super) fn get(&self, key: &str) -> Option<&str> {
        let option = self.0.iter().rfind(|option| has_key(option, key))?;
        Some(option.split_once('=').map_or("true", |(_, value)| value.trim_matches(['"', '\''])))
    }

    /// The value of an option that is true or false.
    pub(super) fn switch(&self, key: &str) -> Option<bool> {
        self.get(key)?.to_ascii_lowercase().parse().ok()
    }

    pub(super) fn target(&self) -> Option<&str> {
        TARGET_KEYS.iter().find_map(|key| self.get(key))
    }

    /// The id of a secret. Docker takes the name of the target's file if the mount has none.
    pub(super) fn secret_id(&self) -> Option<&str> {
        let named = ["source", "src", "id"].iter().find_map(|key| self.get(key));
        named.or_else(|| self.target()?.rsplit('/').next())
    }

    /// Adds an option at the end.
    pub(super) fn push(&mut self, option: String) {
        self.0.push(option);
    }

    pub(super) fn remove(&mut self, key: &str) {
        self.0.retain(|option| !has_key(option, key));
    }

    /// Gives an option a value. An option that the mount has keeps its place.
    pub(super) fn set(&mut self, key: &str, value: &str) {
        let text = format!("{key}={value}");
        match self.0.iter_mut().rfind(|option| has_key(option, key)) {
            Some(option) => *option = text,
            None => self.0.push(text),
        }
    }
}

fn has_key(option: &str, key: &str) -> bool {
    option.split('=').next().is_some_and(|own| own.eq_ignore_ascii_case(key))
}

impl fmt::Display for Mount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}", self.0.join(","))
    }
}
