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

/// Parses one rollout stage, such as `client-1,10%:5m`. If the stage has no percentage, `previous_percent` is used.
fn parse_stage(text: &str, previous_percent: u8) -> Result<RolloutStage, &'static str> {
    let (audience, bake) = match text.split_once(':') {
        Some((audience, duration)) => {
            let bake: DurationMs = duration.parse().map_err(|_| "expected a time after ':', as in 10%:5m")?;
            (audience, Some(bake))
        }
        None => (text, None),
    };
    if bake.is_some_and(|bake| bake > CONFIG_BAKE_TIME_MAX) {
        return Err("expected stages of at most 30 days");
    }

    let mut clients = BTreeSet::new();
    let mut given_percent = None;
    for item in audience.split(',').map(str::trim) {
        let Some(digits) = item.strip_suffix('%') else {
            let client: ClientId =
                item.parse().map_err(|_| "expected client ids and percentages, joined by commas")?;
            clients.insert(client);
            continue;
        };

        let Ok(percent @ 1..=100) = digits.parse::<u8>() else {
            return Err("expected a percentage from 1% to 100%");
        };
        if given_percent.is_some() {
            return Err("expected one percentage in a stage");
        }
        given_percent = Some(percent);
    }

    let percent = given_percent.unwrap_or(previous_percent);
    if percent < previous_percent {
        return Err("percentages must not decrease from stage to stage");
    }
    Ok(RolloutStage { clients, percent, bake })
}

fn parse_stages(text: &str) -> Result<Stages, &'static str> {
    if text.trim().is_empty() {
        return Ok(Stages::default());
    }

    let mut stages: Vec<RolloutStage> = Vec::new();
    for stage_text in text.split(';').map(str::trim) {
        if stages.len() == CONFIG_STAGES {
            return Err("expected at most 16 stages");
        }
        let previous_percent = stages.last().map_or(0, |stage| stage.percent);
        stages.push(parse_stage(stage_text, previous_percent)?);
    }

    let named_clients: usize = stages.iter().map(|stage| stage.clients.len()).sum();
    if named_clients > CONFIG_NAMED_CLIENTS {
        return Err("expected at most 256 clients by name");
    }
    Ok(Stages(stages.into()))
}

impl FromStr for Stages {
    type Err = ParseError;
    fn from_str(text: &str) -> Result<Self, ParseError> {
        parse_stages(text).map_err(|why| ParseError::new("list of stages", text, why))
    }
}

impl fmt::Display for Stages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut previous_percent = 0;
        for (nth, stage) in self.0.iter().enumerate() {
            let mut audience: Vec<String> = stage.clients.iter().map(ToString::to_string).collect();
            if stage.percent > previous_percent || audience.is_empty() {
                audience.push(format!("{}%", stage.percent));
            }
            previous_percent = stage.percent;

            write!(f, "{}{}", if nth > 0 { ";" } else { "" }, audience.join(","))?;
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
