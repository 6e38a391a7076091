//! Finds a change by its id, by the last characters of it, or as the only possible one.

use crate::{commands::short_ids::IdArg, context::Context, failure::Failure, output};
use holdfast_api::{ChangeRow, ChangeStage, ChangeView, ChangesQuery, Code, routes};
use holdfast_types::ChangeId;

/// The purpose, which limits the possible changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Show,
    /// To submit it for review.
    Submit,
    /// To approve or reject it.
    Review,
    /// To publish it, now or later.
    Publish,
}

impl Purpose {
    fn allows(self, row: &ChangeRow) -> bool {
        match self {
            Self::Show => true,
            Self::Submit => matches!(row.stage, ChangeStage::Draft | ChangeStage::Rejected),
            Self::Review => row.awaits_approvals(),
            // After the number of needed approvals was reduced, a change in review can have enough of them.
            Self::Publish => {
                row.stage == ChangeStage::Approved
                    || row.stage == ChangeStage::InReview && row.approvals >= row.needed
            }
        }
    }

    const fn none(self) -> &'static str {
        match self {
            Self::Show => "no change is open",
            Self::Submit => "no change is a draft",
            Self::Review => "no change waits for your approval",
            Self::Publish => "no change is approved and unpublished",
        }
    }
}

/// The id of a change.
pub async fn find(context: &Context, named: Option<&str>, purpose: Purpose) -> Result<ChangeId, Failure> {
    if let Some(id) = named.and_then(|text| text.parse::<IdArg<ChangeId>>().ok()) {
        let all_ids = async {
            let query = ChangesQuery { open: false, ..ChangesQuery::default() };
            let rows = context.rows_with(routes::CHANGES, &[&context.org], &query).await?;
            Ok(rows.iter().map(|row| row.id).collect())
        };
        return id.resolve("holdfast config changes --all", all_ids).await;
    }

    let mine = named.is_none() && purpose == Purpose::Review;
    let query = ChangesQuery { open: true, mine, ..ChangesQuery::default() };
    let open = context.rows_with(routes::CHANGES, &[&context.org], &query).await?;
    let row = pick(&open, named, purpose)?;
    if named.is_none() && context.form.is_text() {
        output::note(&format!("change {}  {}", output::handle(row.id), row.title));
    }
    Ok(row.id)
}

/// A change with its edits and history.
pub async fn view(context: &Context, named: Option<&str>, purpose: Purpose) -> Result<ChangeView, Failure> {
    let id = find(context, named, purpose).await?;
    context.client.change(&context.org, id).await.map_err(Failure::of_read)
}

fn pick<'a>(open: &'a [ChangeRow], named: Option<&str>, purpose: Purpose) -> Result<&'a ChangeRow, Failure> {
    let candidates: Vec<&ChangeRow> = match named {
        Some(end) => {
            let end = end.to_ascii_uppercase();
            open.iter().filter(|row| !end.is_empty() && row.id.to_string().ends_with(&end)).collect()
        }
        None => open.iter().filter(|row| purpose.allows(row)).collect(),
    };

    match (candidates.as_slice(), named) {
        ([only], _) => Ok(*only),
        ([], Some(end)) => {
            let what = format!("no open change has an id that ends with {end:?}");
            Err(Failure::new(Code::NotFound, what, "holdfast config changes --all"))
        }
        ([], None) => Err(Failure::new(Code::NotFound, purpose.none(), "holdfast config changes")),
        (many, _) => {
            let examples: Vec<String> =
                many.iter().take(5).map(|row| format!("{} ({})", row.id, row.title)).collect();
            let what = format!("{} changes are possible: {}", many.len(), examples.join(", "));
            Err(Failure::usage(what, "name one by its id, or by more characters"))
        }
    }
}

/// Whether a word can be an id or its end; `db/pool=20` cannot.
pub fn may_be_id_or_suffix(word: &str) -> bool {
    word.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_api::ByWhom;
    use holdfast_types::{EventId, Timestamp};

    fn row(last: u128, stage: ChangeStage) -> ChangeRow {
        ChangeRow {
            id: ChangeId::from_parts(Timestamp::from_ms(1), last),
            namespace: "shop".parse().expect("a namespace"),
            title: "more".into(),
            author: ByWhom { id: "tok_1".into(), name: "ann".into() },
            stage,
            revision: 1,
            hash: None,
            keys: 1,
            approvals: 0,
            needed: 1,
            scheduled: None,
            suspended: None,
            waiting: None,
            release: None,
            drafted: Timestamp::ZERO,
            changed: Timestamp::ZERO,
            event: EventId::ZERO,
        }
    }

    #[test]
    fn resolves_change_by_id_suffix_or_as_only_one() {
        let open = [row(0x1ab, ChangeStage::Draft), row(0x2ab, ChangeStage::InReview)];
        let end = open[0].id.to_string().split_off(28);
        let other = open[1].id.to_string();
        assert!(other.ends_with(&end[1..]), "{end} {other}");
        assert_eq!(pick(&open, Some(&end.to_lowercase()), Purpose::Show).expect("one").id, open[0].id);
        assert_eq!(pick(&open, None, Purpose::Review).expect("one").id, open[1].id);
        assert_eq!(pick(&open, Some(&end[1..]), Purpose::Show).expect_err("two").exit, 2);
        assert_eq!(pick(&open, None, Purpose::Show).expect_err("two").exit, 2);
        assert_eq!(pick(&open, None, Purpose::Publish).expect_err("none").exit, 4);
        assert_eq!(pick(&open, Some(""), Purpose::Show).expect_err("no end").exit, 4);
    }

    #[test]
    fn stricter_rule_returns_approved_change_to_review() {
        let short = ChangeRow { approvals: 1, needed: 2, ..row(1, ChangeStage::Approved) };
        assert_eq!(pick(std::slice::from_ref(&short), None, Purpose::Review).expect("one").id, short.id);
        let ready = [ChangeRow { approvals: 2, ..short }];
        assert_eq!(pick(&ready, None, Purpose::Review).expect_err("it has them").exit, 4);
    }

    #[test]
    fn relaxed_rule_makes_change_publishable() {
        let ready = [ChangeRow { approvals: 1, needed: 1, ..row(1, ChangeStage::InReview) }];
        assert_eq!(pick(&ready, None, Purpose::Publish).expect("one").id, ready[0].id);
        let short = [row(1, ChangeStage::InReview)];
        assert_eq!(pick(&short, None, Purpose::Publish).expect_err("it waits").exit, 4);
    }
}
