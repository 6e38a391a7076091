//! `pull_policy` becomes `pull`.

use crate::{Translator, toml_tree::Toml, translated_service::Service, yaml::Node};
use holdfast_types::{DurationMs, manifest::PullPolicy};

/// The units of the time between two pulls, each with its seconds.
const UNITS: [(char, u64); 5] = [('w', 604_800), ('d', 86_400), ('h', 3600), ('m', 60), ('s', 1)];

impl Translator<'_> {
    /// Translates the `pull_policy` of a service whose image is not built.
    pub(crate) fn translate_pull_policy(&mut self, node: &Node, reference: &str, service: &mut Service) {
        let Some(declared) = node.get("pull_policy") else { return };
        let Some(text) = self.plain_text(declared) else { return };

        let policy = match text.as_str() {
            "" | "build" => return,
            "always" => Some(PullPolicy::Always),
            // Compose documents that this policy does not hold for `latest`. The default still protects a volume.
            "missing" | "if_not_present" if is_latest(reference) => return,
            "missing" | "if_not_present" => Some(PullPolicy::Missing),
            "never" => {
                let note = format!(
                    "the first deploy pulls {reference}, and later ones keep it. For an image on this machine, write \
                     `image: local:{reference}`"
                );
                self.note(&declared.at, note);
                Some(PullPolicy::Missing)
            }
            "daily" => interval("1d"),
            "weekly" => interval("1w"),
            "refresh" => node.text_of("pull_refresh_after").map_or(Some(PullPolicy::Always), interval),
            other => other.strip_prefix("every_").and_then(interval),
        };

        match policy {
            Some(policy) => service.set("pull", Toml::text(policy), &declared.at),
            None => {
                let expected =
                    "expected always, missing, never, build, daily, weekly, or a time as in every_12h";
                self.refuse(&declared.at, expected);
            }
        }
    }
}

fn is_latest(reference: &str) -> bool {
    let name = reference.rsplit('/').next().unwrap_or(reference);
    name.split_once(':').is_none_or(|(_, tag)| tag == "latest")
}

/// Parses a time such as `12h` or `1w3d`.
fn interval(text: &str) -> Option<PullPolicy> {
    let mut total_ms: u64 = 0;
    for part in text.split_inclusive(char::is_alphabetic) {
        let (count, seconds) =
            UNITS.iter().find_map(|(unit, seconds)| Some((part.strip_suffix(*unit)?, seconds)))?;
        total_ms = total_ms.checked_add(u64::from(count.parse::<u32>().ok()?) * seconds * 1000)?;
    }
    if text.is_empty() { None } else { Some(PullPolicy::After(DurationMs::from_ms(total_ms))) }
}
