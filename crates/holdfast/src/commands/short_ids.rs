//! Ids as a user types them: whole, or in the short form that tables show (`ins_9G5FAV`).
//!
//! Invariant: a short id is used only if exactly one known id ends with it.

use crate::{context::Context, failure::Failure};
use holdfast_api::{Code, routes};
use holdfast_types::InstanceId;
use std::{collections::BTreeSet, fmt::Display, str::FromStr};

/// The fewest letters that a short id may have. Fewer would match by accident.
const LETTERS_MIN: usize = 4;
/// The ids that the refusal of an ambiguous one names.
const NAMED_MAX: usize = 5;

/// An id on the command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IdArg<T> {
    /// All of it.
    Whole(T),
    /// Its prefix and its last letters, as they were typed.
    Short(String),
}

impl<T: FromStr> FromStr for IdArg<T> {
    type Err = T::Err;

    fn from_str(text: &str) -> Result<Self, T::Err> {
        // With zeros for the missing letters it is an id of this kind.
        let is_short = text.split_once('_').is_some_and(|(prefix, letters)| {
            letters.len() >= LETTERS_MIN && format!("{prefix}_{letters:0>26}").parse::<T>().is_ok()
        });
        match text.parse() {
            Ok(id) => Ok(Self::Whole(id)),
            Err(_) if is_short => Ok(Self::Short(text.to_owned())),
            Err(error) => Err(error),
        }
    }
}

impl<T: Display> IdArg<T> {
    /// The whole id. Only a short one needs the `known` ids; `list` is the command that shows them.
    pub async fn resolve(
        self,
        list: &str,
        known: impl Future<Output = Result<Vec<T>, Failure>>,
    ) -> Result<T, Failure> {
        match self {
            Self::Whole(id) => Ok(id),
            Self::Short(text) => pick(&text, known.await?, list),
        }
    }
}

/// The instance of the selected environment that an argument names.
pub async fn instance(
    context: &Context,
    id: Option<IdArg<InstanceId>>,
) -> Result<Option<InstanceId>, Failure> {
    let Some(id) = id else { return Ok(None) };
    let known = async {
        let env = context.environment()?;
        let rows = context.rows(routes::INSTANCES, &env.names()).await?;
        let mut ids: BTreeSet<InstanceId> = rows.iter().map(|row| row.id).collect();
        // Runs and removed instances are known by their logs, which not every role may list.
        if let Ok(logs) = context.read(routes::ENV_LOGS, &env.names()).await {
            ids.extend(logs.rows.iter().map(|row| row.instance));
        }
        Ok(ids.into_iter().collect())
    };
    id.resolve("holdfast ps --all", known).await.map(Some)
}

fn pick<T: Display>(short: &str, mut known: Vec<T>, list: &str) -> Result<T, Failure> {
    let letters = short.rsplit('_').next().unwrap_or_default().to_ascii_uppercase();
    known.retain(|id| id.to_string().ends_with(&letters));
    only(short, known, list)
}

/// The one id or digest that a short form matches.
///
/// # Errors
/// There is none, or there are several.
pub fn only<T: Display>(short: &str, mut matches: Vec<T>, list: &str) -> Result<T, Failure> {
    if matches.len() > 1 {
        let named: Vec<String> = matches.iter().take(NAMED_MAX).map(ToString::to_string).collect();
        let what = format!("{short} is ambiguous: it matches {}; nothing was done", named.join(" and "));
        return Err(Failure::usage(what, "the same command with the whole id"));
    }
    matches.pop().ok_or_else(|| Failure::new(Code::NotFound, format!("no id matches {short}"), list))
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_types::{ChangeId, Timestamp, TokenId, VolumeId, short_id};

    fn assert_short_form_is_accepted<T: FromStr + Display + Copy + PartialEq>(id: T, other: T) {
        let Ok(IdArg::<T>::Short(text)) = short_id(id).parse() else { panic!("{id} has no short form") };
        assert!(pick(&text, vec![other, id], "").is_ok_and(|found| found == id), "{text}");
    }

    #[test]
    fn every_kind_of_id_is_found_by_its_short_form() {
        assert_short_form_is_accepted(InstanceId::from_u128(0xABC), InstanceId::from_u128(1));
        assert_short_form_is_accepted(TokenId::from_u128(0xABC), TokenId::from_u128(1));
        assert_short_form_is_accepted(VolumeId::from_u128(0xABC), VolumeId::from_u128(1));
        assert_short_form_is_accepted(ChangeId::from_u128(0xABC), ChangeId::from_u128(1));
        for wrong in ["tok_9G5FAV", "ins_AV", "9G5FAV", "ins_9G5FA!"] {
            assert!(wrong.parse::<IdArg<InstanceId>>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn ambiguous_short_id_is_refused_with_its_matches() {
        let twins = [1, 2].map(|ms| InstanceId::from_parts(Timestamp::from_ms(ms), 7));
        let refused = pick(&short_id(twins[0]), twins.to_vec(), "holdfast ps").expect_err("two match");
        assert_eq!(refused.exit, 2);
        assert!(twins.iter().all(|id| refused.problem.detail.contains(&id.to_string())), "{refused:?}");
        assert_eq!(pick("ins_ZZZZZZ", twins.to_vec(), "holdfast ps").expect_err("none matches").exit, 4);
    }
}
