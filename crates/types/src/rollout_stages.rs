//! The stages of a configuration rollout: `canary-1,canary-2;10%:10m;50%:30m`.

use crate::{ClientId, DurationMs, ParseError};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::{collections::BTreeSet, fmt, str::FromStr, sync::Arc};

/// Stages of a rollout.
const CONFIG_STAGES: usize = 16;
/// Clients that all stages of a release name.
const CONFIG_NAMED_CLIENTS: usize = 256;
/// The maximum bake time of a stage.
const CONFIG_BAKE_TIME_MAX: DurationMs = DurationMs::from_secs(30 * 24 * 3600);

/// Which clients get a new release, and for how long before the next stage.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RolloutStage {
    /// Clients that get it by name.
    pub clients: BTreeSet<ClientId>,
    /// The percentage of clients that get it, chosen by their ids.
    pub percent: u8,
    /// After this time the next stage begins, if clients are healthy; without it a user has to promote the
    /// release.
    pub bake: Option<DurationMs>,
}

/// The stages of a rollout. After the last one all clients have the release; without any they have it at
/// once.
///
/// Text form: stages joined by `;`, each of them client ids and a percentage joined by `,`, optionally followed by `:`
/// and a duration. A parsed value is valid: percentages never decrease, and all limits are met.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Stages(Arc<[RolloutStage]>);

crate::text_values::plain_schema!(Stages, "stages of a rollout", "string");

impl Stages {
    pub fn as_slice(&self) -> &[RolloutStage] {
        &self.0
    }

    /// Whether all clients get a release at once.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

fn stage(text: &str, before: u8) -> Result<RolloutStage, &'static str> {
    let (who, bake) = match text.split_once(':') {
        Some((who, bake)) => {
            (who, Some(bake.parse::<DurationMs>().map_err(|_| "expected a time after ':', as in 10%:5m")?))
        }
        None => (text, None),
    };
    if bake.is_some_and(|bake| bake > CONFIG_BAKE_TIME_MAX) {
        return Err("expected stages of at most 30 days");
    }
    let mut clients = BTreeSet::new();
    let mut percent = None;
    for one in who.split(',').map(str::trim) {
        match one.strip_suffix('%') {
            Some(digits) => {
                let share = digits.parse::<u8>().ok().filter(|share| (1..=100).contains(share));
                let share = share.ok_or("expected a percentage from 1% to 100%")?;
                if percent.replace(share).is_some() {
                    return Err("expected one percentage in a stage");
                }
            }
            None => {
                clients.insert(
                    one.parse::<ClientId>()
                        .map_err(|_| "expected client ids and percentages, joined by commas")?,
                );
            }
        }
    }
    match percent {
        Some(percent) if percent < before => Err("percentages must not decrease from stage to stage"),
        percent => Ok(RolloutStage { clients, percent: percent.unwrap_or(before), bake }),
    }
}

impl FromStr for Stages {
    type Err = ParseError;
    fn from_str(text: &str) -> Result<Self, ParseError> {
        let wrong = |why| ParseError::new("list of stages", text, why);
        if text.trim().is_empty() {
            return Ok(Self::default());
        }
        let mut stages = Vec::new();
        let mut named = 0;
        for one in text.split(';').map(str::trim) {
            if stages.len() == CONFIG_STAGES {
                return Err(wrong("expected at most 16 stages"));
            }
            let before = stages.last().map_or(0, |stage: &RolloutStage| stage.percent);
            let stage = stage(one, before).map_err(wrong)?;
            named += stage.clients.len();
            stages.push(stage);
        }
        if named > CONFIG_NAMED_CLIENTS {
            Err(wrong("expected at most 256 clients by name"))
        } else {
            Ok(Self(stages.into()))
        }
    }
}

impl fmt::Display for Stages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut before = 0;
        for (nth, stage) in self.0.iter().enumerate() {
            let share = (stage.percent > before).then(|| format!("{}%", stage.percent));
            before = stage.percent;
            let named = stage.clients.iter().map(ToString::to_string);
            let mut who: Vec<String> = named.chain(share).collect();
            if who.is_empty() {
                who.push(format!("{}%", stage.percent));
            }
            write!(f, "{}{}", if nth > 0 { ";" } else { "" }, who.join(","))?;
            if let Some(bake) = stage.bake {
                write!(f, ":{bake}")?;
            }
        }
        Ok(())
    }
}

impl Serialize for Stages {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Stages {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        String::deserialize(from)?.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stages_round_trip_through_text() {
        for text in ["", "canary-1,canary-2;10%:10m;50%:30m", "a,5%:1s;b;5%;100%:1d"] {
            let stages: Stages = text.parse().expect(text);
            assert_eq!(stages.to_string().parse(), Ok(stages.clone()), "{text}");
        }
        let stages: Stages = "canary-1,canary-2; 10%:10m ;50%:30m".parse().expect("stages");
        assert_eq!(stages.to_string(), "canary-1,canary-2;10%:10m;50%:30m");
        let shares: Vec<u8> = stages.as_slice().iter().map(|stage| stage.percent).collect();
        assert_eq!(shares, [0, 10, 50]);
    }

    #[test]
    fn rejects_invalid_stages() {
        let many = ["1%"; 17].join(";");
        let named: Vec<String> = (0..257).map(|nth| format!("c{nth}")).collect();
        for bad in
            ["0%", "101%", "50%;10%", "10%,20%", "10%:5", "10%:31d", ";", "a b", &many, &named.join(",")]
        {
            assert!(bad.parse::<Stages>().is_err(), "{bad:?}");
        }
    }
}
