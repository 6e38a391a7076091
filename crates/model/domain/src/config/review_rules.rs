//! The review rules of a namespace, with inherited ones.

use super::event::{Reviewers, Settings};
use holdfast_types::NamespaceId;

/// The review rules of a namespace, each from the nearest namespace that sets it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rules {
    /// The namespace that this one inherits from.
    pub(crate) parent: Option<NamespaceId>,
    /// Whether values may be written directly. The default is yes if no review is required.
    pub(crate) direct: bool,
    /// The number of approvals that a change needs.
    pub(crate) approvals: u8,
    /// Whether only users may approve, and never their own changes.
    pub(crate) four_eyes: bool,
    /// The users and roles that approve and publish changes.
    pub(crate) reviewers: Reviewers,
}

impl Rules {
    /// Of a namespace that inherits from `parent`: its own settings, and then all inherited ones, the nearest first.
    pub(crate) fn of(parent: Option<NamespaceId>, chain: &[&Settings]) -> Self {
        let approvals = chain.iter().find_map(|own| own.approvals).unwrap_or(0);
        let four_eyes = chain.iter().find_map(|own| own.four_eyes).unwrap_or(false);
        let is_reviewed = approvals > 0 || four_eyes;

        // A namespace that requires reviews forbids direct writes, unless it or a nearer one allows them.
        let direct = chain.iter().find_map(|own| {
            let requires_review = own.approvals.is_some_and(|count| count > 0) || own.four_eyes == Some(true);
            if own.direct.is_none() && is_reviewed && requires_review { Some(false) } else { own.direct }
        });

        let reviewers = chain.iter().find_map(|own| own.reviewers.clone());
        Self {
            parent,
            direct: direct.unwrap_or(true),
            approvals,
            four_eyes,
            reviewers: reviewers.unwrap_or_else(Reviewers::by_role),
        }
    }

    /// Whether these rules let something through that had to be reviewed by those `before`: a direct write, a
    /// change with fewer approvals, a change approved by a new reviewer alone, or the values of another
    /// parent.
    pub(crate) fn are_looser_than(&self, before: &Self) -> bool {
        let has_new_reviewers = !self.reviewers.roles.is_subset(&before.reviewers.roles)
            || !self.reviewers.people.is_subset(&before.reviewers.people);

        let allows_direct_writes = self.direct && !before.direct;
        let needs_fewer_approvals = self.required_approvals() < before.required_approvals();
        let drops_four_eyes = before.four_eyes && !self.four_eyes;
        let trusts_new_reviewer = has_new_reviewers && before.required_approvals() > 0 && !self.four_eyes;
        let inherits_unreviewed = self.parent != before.parent && !before.direct;
        allows_direct_writes
            || needs_fewer_approvals
            || drops_four_eyes
            || trusts_new_reviewer
            || inherits_unreviewed
    }

    fn required_approvals(&self) -> u8 {
        self.approvals.max(u8::from(self.four_eyes))
    }
}
