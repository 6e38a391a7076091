//! Changes: from a draft to a release, each step under the rules in force at that time.

use super::{
    author_of, check_length, check_text, event, find_change, find_namespace, one_event,
    release::{check_org_room, outdated_edits, prepare_edits, prepare_release},
    review::{
        approved, caller_is_writer, is_reviewer, is_writer, may_approve, needed, require_reviewer,
        require_writer,
    },
    rollouts::rollout_event,
    schema,
};
use crate::{
    config::{Author, ChangeStep, ConfigEvent, ConfigRefusal, Edit, Stage, VersionedEdit},
    confirmation::{Confirmed, Content},
    decide::{Context, Decision, Rejection, at_most, conflict, done},
    event::{Actor, Event},
    state::{Change, Namespace, Policy, State},
};
use holdfast_types::{ChangeId, ConfigKey, DurationMs, NamespaceId, Stages, Timestamp, limits};
use std::sync::Arc;

/// Changes of one namespace that are neither published nor withdrawn.
const CONFIG_OPEN_CHANGES: usize = 64;
/// Comments on one change.
const CONFIG_COMMENTS: u32 = 500;
/// Times that one change can be edited.
const CONFIG_CHANGE_REVISIONS_MAX: u32 = 500;
/// Approvals that a namespace can ask for.
pub(super) const CONFIG_APPROVALS: u8 = 16;
/// How far ahead a change can be scheduled.
const CONFIG_SCHEDULE_DELAY_MAX: DurationMs = DurationMs::from_secs(366 * 24 * 3600);

pub(super) fn draft(
    state: &State,
    namespace: NamespaceId,
    title: &Arc<str>,
    edits: &[Edit],
    context: &Context,
) -> Result<Decision, Rejection> {
    let record = find_namespace(state, namespace)?;
    require_writer(state, &state.config.policy(namespace), namespace, "draft changes", context)?;
    check_text("the title of a change", title)?;

    let count = state.config.open_changes_of(namespace).count() as u64;
    at_most(format!("open changes of {}", record.path), count + 1, CONFIG_OPEN_CHANGES as u64)?;

    let edits = prepare_edits(state, namespace, record, edits)?;
    // Proposed values count towards the limits like published ones.
    check_org_room(state, record, edits.iter().map(VersionedEdit::size).sum())?;

    let change = ChangeId::from_parts(context.now, context.random_bits(0));
    let summary = format!("drafted {change} for {}", record.path);
    let by = author_of(state, context.actor);
    Ok(one_event(ConfigEvent::Drafted { change, namespace, by, title: title.clone(), edits }, summary))
}

/// What a step of a change is decided on.
struct ChangeContext<'s> {
    state: &'s State,
    id: ChangeId,
    change: &'s Change,
    namespace: &'s Namespace,
    policy: Policy,
    context: &'s Context,
    by: Author,
}

/// Takes a step of a change.
pub(super) fn step(
    state: &State,
    id: ChangeId,
    step: &ChangeStep,
    context: &Context,
) -> Result<Decision, Rejection> {
    let change = find_change(state, id)?;
    let namespace = find_namespace(state, change.namespace)?;
    let policy = state.config.policy(change.namespace);
    let by = author_of(state, context.actor);
    let change_context = ChangeContext { state, id, change, namespace, policy, context, by };

    match step {
        ChangeStep::Edit { title, edits, drop, rebase } => {
            change_context.edit(title.as_ref(), edits, drop, *rebase)
        }
        ChangeStep::Submit => change_context.submit(),
        ChangeStep::Comment { text } => change_context.comment(text),
        ChangeStep::Approve { revision, hash } => change_context.approve(*revision, *hash),
        ChangeStep::Reject { revision, reason } => change_context.reject(*revision, reason),
        ChangeStep::Withdraw { reason } => change_context.withdraw(reason),
        ChangeStep::Schedule { at } => change_context.schedule(*at),
        ChangeStep::Publish => change_context.publish(&change_context.policy.stages),
        ChangeStep::PublishInStages { stages } => change_context.publish(stages),
        ChangeStep::BreakGlass { shown, confirmed } => change_context.break_glass(shown, confirmed),
        ChangeStep::PublishDue => Ok(change_context.publish_due()),
    }
}

impl ChangeContext<'_> {
    fn namespace_id(&self) -> NamespaceId {
        self.change.namespace
    }

    /// Names the change in summaries.
    fn label(&self) -> String {
        format!("{} of {}", self.id, self.namespace.path)
    }

    /// Checks that the lifecycle allows this transition.
    fn check_transition(&self, to: Stage, cannot: &'static str) -> Result<(), Rejection> {
        if self.change.stage != to && self.change.stage.may_go(to) {
            return Ok(());
        }
        let what = format!("change {}", self.id);
        Err(conflict(what, self.change.stage.as_str(), cannot))
    }

    fn check_reviewed(&self, cannot: &'static str) -> Result<(), Rejection> {
        if self.change.stage.is_reviewed() {
            return Ok(());
        }
        // If a release moved its base, say that instead.
        if self.change.moved.is_some() {
            self.check_base()?;
        }
        let what = format!("change {}", self.id);
        Err(conflict(what, self.change.stage.as_str(), cannot))
    }

    fn edits(&self) -> Vec<&VersionedEdit> {
        self.change.edits.values().map(|proposed| &proposed.edit).collect()
    }

    fn check_base(&self) -> Result<(), Rejection> {
        let moved = outdated_edits(self.namespace, self.edits().into_iter());
        if moved.is_empty() { Ok(()) } else { Err(ConfigRefusal::BaseMoved(moved).into()) }
    }

    /// Changes the title or the edits of a change, which makes it a draft again.
    ///
    /// `dropped` lists the keys whose earlier edits are removed from the change. If `rebase` is set, the remaining
    /// earlier edits are rebased onto the current versions of their keys.
    fn edit(
        &self,
        title: Option<&Arc<str>>,
        edits: &[Edit],
        dropped: &[ConfigKey],
        rebase: bool,
    ) -> Result<Decision, Rejection> {
        require_writer(self.state, &self.policy, self.namespace_id(), "edit changes", self.context)?;
        if let Some(title) = title {
            check_text("the title of a change", title)?;
        }
        let earlier_revisions = u64::from(self.change.steps);
        let revisions_with_this_edit = earlier_revisions + 1;
        at_most("edits of one change", revisions_with_this_edit, u64::from(CONFIG_CHANGE_REVISIONS_MAX))?;
        let keys_max = limits::CONFIG_KEYS_PER_WRITE_MAX as u64;
        at_most("keys removed from one change", dropped.len() as u64, keys_max)?;

        let edits = prepare_edits(self.state, self.namespace_id(), self.namespace, edits)?;
        if let Some(unknown) = dropped.iter().find(|key| !self.change.edits.contains_key(*key)) {
            let what = format!("the key {unknown}");
            return Err(Rejection::Invalid { what, why: "is not in the change" });
        }

        // The limits are for the whole change, so they include the earlier edits that stay.
        let mut untouched = self.edits();
        untouched.retain(|old| !dropped.contains(&old.key) && !edits.iter().any(|new| new.key == old.key));
        at_most("keys of one change", (untouched.len() + edits.len()) as u64, keys_max)?;
        let bytes: u64 = untouched.iter().copied().chain(&edits).map(VersionedEdit::size).sum();
        at_most("bytes of the values of one change", bytes, limits::CONFIG_CHANGE_BYTES as u64)?;
        let added_bytes = bytes.saturating_sub(self.change.bytes);
        check_org_room(self.state, self.namespace, added_bytes)?;

        let mut rebased = Vec::new();
        if rebase {
            for mismatch in outdated_edits(self.namespace, untouched.into_iter()) {
                let current_version = mismatch.found;
                rebased.push((mismatch.key, current_version));
            }
        }

        let keeps_all_edits = edits.is_empty() && dropped.is_empty() && rebased.is_empty();
        if keeps_all_edits && title.is_none() {
            return Ok(done(Vec::new(), "nothing to change"));
        }

        let edited = ConfigEvent::Edited {
            change: self.id,
            namespace: self.namespace_id(),
            by: self.by,
            title: title.cloned(),
            edits,
            dropped: dropped.to_vec(),
            rebased,
        };
        Ok(one_event(edited, format!("edited {}, which is now a draft", self.label())))
    }

    fn submit(&self) -> Result<Decision, Rejection> {
        require_writer(self.state, &self.policy, self.namespace_id(), "submit changes", self.context)?;
        self.check_transition(Stage::InReview, "be submitted")?;
        if self.change.edits.is_empty() {
            let what = format!("change {}", self.id);
            return Err(Rejection::Invalid { what, why: "changes nothing" });
        }
        self.check_base()?;
        schema::check(self.state, self.namespace_id(), &self.edits())?;

        let stage = if needed(&self.policy, self.change) == 0 { Stage::Approved } else { Stage::InReview };
        let revision = self.change.revision + 1;
        let hash = self.change.content_hash();
        let change = self.id;
        let namespace = self.namespace_id();
        let by = self.by;
        let submitted = ConfigEvent::Submitted { change, namespace, by, revision, hash, stage };
        let summary = format!("submitted {}: revision {revision} is {}", self.label(), stage.as_str());
        Ok(one_event(submitted, summary))
    }

    fn comment(&self, text: &Arc<str>) -> Result<Decision, Rejection> {
        let is_writer = caller_is_writer(self.state, &self.policy, self.context)
            || self.change.writers.contains(&self.by);
        if !is_writer
            && require_reviewer(self.state, &self.policy, self.namespace_id(), "comment", self.context)
                .is_err()
        {
            return Err(ConfigRefusal::TakesNoPart { path: self.namespace.path.clone() }.into());
        }
        check_text("a comment", text)?;
        let count = u64::from(self.change.comments) + 1;
        at_most("comments on one change", count, u64::from(CONFIG_COMMENTS))?;

        let change = self.id;
        let namespace = self.namespace_id();
        let by = self.by;
        let text = text.clone();
        let comment = ConfigEvent::Commented { change, namespace, by, text };
        Ok(one_event(comment, format!("commented on {}", self.label())))
    }

    /// Checks that the reviewed revision is the current one.
    fn check_revision(&self, seen: u32) -> Result<(), Rejection> {
        if self.change.revision == seen {
            Ok(())
        } else {
            Err(ConfigRefusal::OtherRevision { seen, now: self.change.revision }.into())
        }
    }

    fn approve(&self, revision: u32, hash: [u8; 32]) -> Result<Decision, Rejection> {
        require_reviewer(self.state, &self.policy, self.namespace_id(), "approve", self.context)?;
        self.check_revision(revision)?;
        self.check_reviewed("be approved")?;
        if self.change.hash != hash {
            return Err(ConfigRefusal::OtherContent { revision }.into());
        }
        self.check_base()?;

        if !may_approve(&self.policy, self.change, self.by) {
            let path = self.namespace.path.clone();
            let refusal = match self.by {
                Author::Person(_) => ConfigRefusal::OwnChange { path },
                _ => ConfigRefusal::NoMember { path },
            };
            return Err(refusal.into());
        }
        if self.change.approvals.iter().any(|approval| approval.by == self.by) {
            return Ok(done(Vec::new(), "already approved"));
        }
        let all_approvals = self.change.approvals.len() as u64 + 1;
        at_most("approvals of one change", all_approvals, u64::from(CONFIG_APPROVALS))?;

        // An approval never moves a change back to an earlier stage.
        let valid_approvals = approved(self.state, &self.policy, self.change, self.context.now) + 1;
        let has_enough = valid_approvals >= needed(&self.policy, self.change);
        let earned_stage = if has_enough { Stage::Approved } else { Stage::InReview };
        let stage = earned_stage.max(self.change.stage);

        let change = self.id;
        let namespace = self.namespace_id();
        let by = self.by;
        let approval_event = ConfigEvent::Approved { change, namespace, by, revision, hash, stage };
        Ok(one_event(approval_event, format!("approved {}: it is {}", self.label(), stage.as_str())))
    }

    fn reject(&self, revision: u32, reason: &Arc<str>) -> Result<Decision, Rejection> {
        require_reviewer(self.state, &self.policy, self.namespace_id(), "reject", self.context)?;
        self.check_revision(revision)?;
        self.check_transition(Stage::Rejected, "be rejected")?;
        check_text("the reason", reason)?;

        let change = self.id;
        let namespace = self.namespace_id();
        let by = self.by;
        let reason = reason.clone();
        let rejection_event = ConfigEvent::Rejected { change, namespace, by, revision, reason };
        Ok(one_event(rejection_event, format!("rejected {}", self.label())))
    }

    fn withdraw(&self, reason: &Arc<str>) -> Result<Decision, Rejection> {
        check_length("the reason", reason, limits::CONFIG_COMMENT_BYTES)?;
        let is_own = self.change.writers.contains(&self.by);
        if !is_own
            && require_reviewer(self.state, &self.policy, self.namespace_id(), "withdraw", self.context)
                .is_err()
        {
            return Err(ConfigRefusal::NotTheAuthor { path: self.namespace.path.clone() }.into());
        }

        let change = self.id;
        let namespace = self.namespace_id();
        let by = self.by;
        let reason = reason.clone();
        let withdrawal_event = ConfigEvent::Withdrawn { change, namespace, by, reason };
        Ok(one_event(withdrawal_event, format!("withdrew {}", self.label())))
    }

    fn schedule(&self, at: Option<Timestamp>) -> Result<Decision, Rejection> {
        let change = self.id;
        let namespace = self.namespace_id();
        let by = self.by;
        let scheduled = ConfigEvent::Scheduled { change, namespace, by, at };

        let Some(at) = at else {
            self.check_publisher(self.by)?;
            return Ok(match self.change.schedule {
                Some(_) => one_event(scheduled, format!("{} is no longer scheduled", self.label())),
                None => done(Vec::new(), "nothing to change"),
            });
        };

        self.check_publishable(self.by)?;
        let now = self.context.now;
        if at <= now || at > now.plus(CONFIG_SCHEDULE_DELAY_MAX) {
            let why = "is not in the future, or more than a year ahead";
            return Err(Rejection::Invalid { what: format!("the time {at}"), why });
        }
        Ok(one_event(scheduled, format!("{} will be published at {at}", self.label())))
    }

    /// Checks that `by` may publish here: reviewers may, and writers where direct writes are allowed.
    fn check_publisher(&self, by: Author) -> Result<(), Rejection> {
        let state = self.state;
        let now = self.context.now;

        // A scheduled change is published by the platform in the name of the user who scheduled it.
        let is_allowed = if by == self.by {
            self.policy.direct && caller_is_writer(state, &self.policy, self.context)
        } else {
            (self.policy.direct && is_writer(state, &self.policy, by, now))
                || is_reviewer(state, &self.policy, by, now)
        };
        if is_allowed {
            return Ok(());
        }
        require_reviewer(self.state, &self.policy, self.namespace_id(), "publish", self.context)
    }

    /// Checks that the change may be published now by `by`.
    fn check_publishable(&self, by: Author) -> Result<(), Rejection> {
        self.check_publisher(by)?;
        self.check_reviewed("be published")?;
        // Settings and reviewers may have changed since the approvals were given.
        let needed = needed(&self.policy, self.change);
        let has = approved(self.state, &self.policy, self.change, self.context.now);
        if has < needed {
            Err(ConfigRefusal::TooFewApprovals { needed, has }.into())
        } else {
            self.check_base()
        }
    }

    fn publish(&self, stages: &Stages) -> Result<Decision, Rejection> {
        self.check_publishable(self.by)?;
        self.release(self.by, None, stages)
    }

    fn break_glass(&self, shown: &Content, confirmed: &Confirmed) -> Result<Decision, Rejection> {
        confirmed.check()?;
        check_text("the reason", &confirmed.reason)?;
        Content::of_change(self.state, self.id).unchanged_since(shown)?;
        if self.change.edits.is_empty() {
            let what = format!("change {}", self.id);
            return Err(Rejection::Invalid { what, why: "changes nothing" });
        }
        self.check_base()?;
        // Break-glass changes go to all clients at once.
        self.release(self.by, Some(confirmed.clone()), &Stages::default())
    }

    fn release(
        &self,
        by: Author,
        break_glass: Option<Confirmed>,
        stages: &Stages,
    ) -> Result<Decision, Rejection> {
        let reopened = prepare_release(self.state, self.namespace_id(), &self.edits(), Some(self.id))?;

        let change = self.id;
        let namespace = self.namespace_id();
        let release = self.namespace.release + 1;
        let break_glass_note = match &break_glass {
            Some(confirmed) => format!(" without review ({})", confirmed.reason),
            None => String::new(),
        };
        let summary =
            format!("published {change}{break_glass_note}: release {release} of {}", self.namespace.path);

        // The proposed values already count towards the limits; the previous values take over that room.
        let mut events: Vec<Event> = Vec::new();
        events.extend(rollout_event(self.namespace, namespace, by, stages));
        events.push(event(ConfigEvent::Published { change, namespace, by, release, break_glass }));
        events.extend(reopened);
        Ok(done(events, summary))
    }

    /// Publishes a scheduled change that is due, in the name of the user who scheduled it. If publishing is refused,
    /// the change is suspended and the refusal is recorded as the reason.
    fn publish_due(&self) -> Decision {
        let Some(schedule) = self.change.schedule.filter(|schedule| schedule.at <= self.context.now) else {
            return done(Vec::new(), "is not due");
        };
        if self.context.actor != Actor::System {
            return done(Vec::new(), "is published by the platform");
        }
        if let Some(rollout) = &self.namespace.rollout {
            let summary = format!("waits for the rollout of release {}", rollout.release);
            return done(Vec::new(), summary);
        }

        let by = schedule.by;
        let break_glass = None;
        let outcome =
            self.check_publishable(by).and_then(|()| self.release(by, break_glass, &self.policy.stages));
        match outcome {
            Ok(published) => published,
            // Compiling the schemas can take several attempts. The planner tries again shortly.
            Err(why) if why.is_undecided() => done(Vec::new(), "waits until schemas are read"),
            Err(why) => {
                let change = self.id;
                let namespace = self.namespace_id();
                let why = Arc::from(why.to_string());
                one_event(
                    ConfigEvent::Suspended { change, namespace, why },
                    format!("suspended {}", self.label()),
                )
            }
        }
    }
}
