//! Confirmations of guarded acts: who confirmed, how, and what was shown.

use crate::{
    decide::{Decision, Rejection, at_most, done},
    event::{Actor, Event},
};
use holdfast_types::{Timestamp, limits};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt::Write as _};

/// The name of a guarded act, and that of its target, in characters.
pub const ACTION_NAME_CHARS: usize = 200;

/// How a guarded act was confirmed. Stored: a new kind is added at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Confirmation {
    /// A person was shown the explanation and typed the answer, as the client says.
    Person,
    /// A program was given the token.
    Script,
    /// On the machine itself, with access to the data directory and no server.
    Offline,
    /// A service principal, with a scope for this act.
    Service,
}

/// The confirmation of a guarded act, as it goes into an event or into the entry of an epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Confirmed {
    pub actor: Actor,
    pub kind: Confirmation,
    /// The invariants that the act overrides; each was acknowledged by typing what was asked.
    pub acknowledged: Vec<String>,
    /// The reason given; may be empty if no invariant is overridden.
    pub reason: String,
    /// When, by the clock of the server that held the token.
    pub at: Timestamp,
}

impl Confirmed {
    /// Checks its bounds again: a server checks them too, but the log does not depend on that.
    pub(crate) fn check(&self) -> Result<(), Rejection> {
        at_most("characters of a reason", self.reason.chars().count(), limits::REASON_CHARS)?;
        at_most("acknowledgements of one action", self.acknowledged.len(), limits::ACKNOWLEDGEMENTS)?;
        let longest = self.acknowledged.iter().map(|text| text.chars().count()).max().unwrap_or(0);
        at_most("characters of an acknowledgement", longest, limits::ACKNOWLEDGEMENT_CHARS)
    }
}

/// What an act affects, by name, as it is shown before the act is confirmed. The confirmation is bound to it.
///
/// It has only what users decide and what is placed, not what changes by itself (an instance that crashes, a
/// probe that fails): a confirmation is stale exactly when something was decided since.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Content(BTreeMap<String, String>);

impl Content {
    pub(crate) fn add(&mut self, name: impl Into<String>, value: impl Into<String>) {
        self.0.insert(name.into(), value.into());
    }

    /// Names and values, in order of name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// Rejects the act if something has changed since `shown`, and says what.
    pub(crate) fn unchanged_since(&self, shown: &Self) -> Result<(), Rejection> {
        let names = shown.0.keys().chain(self.0.keys().filter(|name| !shown.0.contains_key(*name)));
        let mut what = String::new();
        for name in names.filter(|name| shown.0.get(*name) != self.0.get(*name)) {
            let between = if what.is_empty() { "" } else { "; " };
            let was = shown.0.get(name).map_or("nothing", String::as_str);
            let is = self.0.get(name).map_or("nothing", String::as_str);
            write!(what, "{between}{name} was {was} and is {is}").expect("writing to a string cannot fail");
        }
        if what.is_empty() { Ok(()) } else { Err(Rejection::Moved { what }) }
    }
}

/// Records a guarded act that changes nothing else in the log.
pub(crate) fn confirm(act: &str, target: &str, confirmed: &Confirmed) -> Result<Decision, Rejection> {
    confirmed.check()?;
    for (text, what, is_required) in [(act, "the action", true), (target, "the target of the action", false)]
    {
        let count = text.chars().count();
        if count > ACTION_NAME_CHARS || text.chars().any(char::is_control) || (text.is_empty() && is_required)
        {
            let why = "must be one line of at most 200 characters";
            return Err(Rejection::Invalid { what: what.to_owned(), why });
        }
    }
    let event = Event::ActionConfirmed {
        act: act.to_owned(),
        target: target.to_owned(),
        confirmed: confirmed.clone(),
    };
    Ok(done(vec![event], format!("confirmed: {act} {target}").trim_end().to_owned()))
}
