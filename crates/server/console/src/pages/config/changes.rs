//! Changes: proposed values and their way through a review.

use super::{
    author, changes_table, key_link, namespace_link, namespace_url, namespaces, render_values, stage,
    values::{
        CHANGE, DESCRIPTION, KEY, TAGS, TYPE, VALUE, check, difference, edit_arguments, editable, edits,
        fill_in, from_file, value, value_up_to,
    },
};
use crate::{
    actions::Action,
    components::{self, Tone, badge, env_link, event_link, table, time},
    form_fields::{Field, Kind, REASON, number, utc_ms},
    forms::Forms,
    layout::Refresh,
    page_context::{ApiResult, PageContext, PageUrl, query},
    pages::next_page,
};
use axum::{extract::Path, response::Response};
use holdfast_api::{
    AffectedRow, ChangeAction, ChangeStage, ChangeStepRow, ChangeView, PutBody, ThreeWayRow,
    config_display::Side, routes,
};
use holdfast_types::{ChangeStepKind, Stages, Timestamp, limits};
use maud::{Html, html};
use serde_json::json;
use std::sync::Arc;

/// Earlier revisions whose open pages are told of a newer one. Older pages keep their buttons, and are refused.
const EARLIER_REVISIONS: u32 = 8;
const RESETS: &str = "The change becomes a draft again and needs new approvals.";
/// The steps of a review, in the order of the toolbar.
const TOOLBAR: [&str; 4] = ["reject-change", "submit-change", "approve-change", "publish-change"];

pub(crate) static ACTIONS: &[Action] = &[
    Action::new("submit-change", "Submit for review", &routes::CHANGE_SUBMIT)
        .command("config submit {change}")
        .note("Reviewers can then approve it."),
    Action::new("approve-change", "Approve", &routes::CHANGE_APPROVE)
        .command("config approve {change}")
        .note("Approves what this page shows. If the change was edited since, the approval is refused.")
        .body(|form| json!({ "revision": number(form.get("revision")), "hash": form.get("hash") })),
    Action::new("reject-change", "Reject", &routes::CHANGE_REJECT)
        .command("config reject {change} --reason {reason}")
        .note("The author can edit the change and submit it again.")
        .fields(&[REASON])
        .body(|form| json!({ "revision": number(form.get("revision")), "reason": form.get("reason") })),
    Action::new("publish-change", "Publish", &routes::CHANGE_PUBLISH)
        .command("config publish {change}")
        .note("Publishes all its keys together as a new release."),
    Action::new("publish-in-stages", "Publish in stages", &routes::CHANGE_ROLLOUT)
        .command("config publish {change} --stages {stages}")
        .note("Some clients get it first. A stage has client names or a percentage, and a duration.")
        .fields(&[Field::new("stages", "Stages, such as canary-1;10%:10m;50%:30m", Kind::Text)])
        .check(|form| form.get("stages").parse::<Stages>().err().map(|error| error.to_string())),
    Action::new("schedule-change", "Schedule", &routes::CHANGE_SCHEDULE)
        .command("config schedule {change}")
        .note("Publishes it at this time. If that fails, the change is suspended with the reason.")
        .fields(&[Field::new("at", "Time in UTC (empty: not scheduled)", Kind::DateTime)])
        .body(|form| json!({ "at": scheduled_ms(form.get("at")) }))
        .check(|form| {
            let text = form.get("at");
            let is_invalid = !text.is_empty() && scheduled_ms(text).is_none();
            is_invalid.then(|| format!("{text:?} is not a time such as 2026-11-20T09:00"))
        })
        .arguments(|form| match form.get("at") {
            "" => vec!["--never".to_owned()],
            at => vec!["--at".to_owned(), format!("{at}:00Z")],
        }),
    Action::new("withdraw-change", "Withdraw", &routes::CHANGE_WITHDRAW)
        .command("config withdraw {change} --reason {reason}")
        .note("It cannot be reopened, but stays readable.")
        .fields(&[REASON]),
    Action::new("comment-change", "Comment", &routes::CHANGE_COMMENT)
        .command("config comment {change} {text}")
        .note("Everyone with access to the change can read it.")
        .fields(&[Field::new("text", "Comment", Kind::Text)]),
    Action::new("edit-change", "Add or edit a key", &routes::CHANGE_EDIT)
        .command("config edit {change}")
        .note(RESETS)
        .fields(&[KEY, CHANGE, TYPE, VALUE, DESCRIPTION, TAGS])
        .body(|form| json!({ "edits": edits(form) }))
        .check(check)
        .arguments(edit_arguments),
    Action::new("leave-out", "Remove a key", &routes::CHANGE_EDIT)
        .command("config edit {change} --drop {drop}")
        .note(RESETS)
        .fields(&[Field::new("drop", "Key", Kind::Choice(&[]))])
        .body(|form| json!({ "drop": [form.get("drop")] })),
    Action::new("rename-change", "Rename", &routes::CHANGE_EDIT)
        .command("config edit {change} --title {title}")
        .note(RESETS)
        .fields(&[Field::new("title", "Title", Kind::Text)]),
    Action::new("rebase-change", "Rebase", &routes::CHANGE_EDIT)
        .command("config edit {change} --rebase")
        .note("Uses the current values, which have changed, as its base. It needs new approvals.")
        .body(|_| json!({ "rebase": true })),
    Action::new("break-glass", "Publish without approval", &routes::CHANGE_BREAK_GLASS)
        .command("config break-glass {change} --reason {reason}")
        .note("For emergencies. The history of the namespace keeps your name and the reason.")
        .fields(&[REASON]),
];

/// The milliseconds of a time as browsers send it.
fn scheduled_ms(text: &str) -> Option<u64> {
    utc_ms(&format!("{text}:00"))
}

/// `GET /changes`
pub(crate) async fn list(page: PageContext) -> Response {
    let content = changes(&page).await;
    page.render("Changes", Refresh::OnEvents, content)
}

async fn changes(page: &PageContext) -> ApiResult<Html> {
    let all = !page.url.param("all").is_empty();
    let waiting = if all {
        html! {}
    } else {
        namespaces::waiting_for_approval(page).await?
    };
    let filter = query(&[("limit", &50), ("open", &!all), ("cursor", &page.url.param("cursor"))]);
    let changes = page.get(&routes::CHANGES, &[], &filter).await?;
    let (caption, option) = if all { ("All changes, newest first", " --all") } else { ("Open changes", "") };
    Ok(html! {
        (components::head("Changes", &html! {
            @if all { a .button href="/changes" { "Open changes" } } @else { a .button href="/changes?all=yes" { "All changes" } }
        }))
        (waiting)
        (changes_table("changes", caption, &changes.rows, page.now))
        (next_page(page, changes.next.as_deref()))
        (components::command(&format!("holdfast config changes{option}")))
    })
}

/// `GET /changes/{change}`
pub(crate) async fn show(page: PageContext, Path(id): Path<String>) -> Response {
    let rows = query(&[("cursor", &page.url.param("cursor"))]);
    let view = page.get(&routes::CHANGE, &[&id], &rows).await;
    let title = view.as_ref().map_or("Change", |view| view.change.title.as_str()).to_owned();

    let page = Arc::new(page);
    let content = render_values(&page, view, render_with_forms).await;
    page.render(&title, Refresh::OnEvents, content)
}

fn render_with_forms(page: &PageContext, view: &ChangeView) -> Html {
    let can_edit = !view.open_steps.is_empty() && page.may(&routes::CHANGE_EDIT);
    let forms = forms(page, view);
    let (main, rare): (Vec<&Action>, Vec<&Action>) =
        available(view).into_iter().partition(|action| TOOLBAR.contains(&action.key));

    html! {
        div .head { h1 { (view.change.title) } (toolbar(page, view, &forms, &main)) }
        (render(view, &page.url, can_edit, page.now))
        (forms.show(page, rare))
    }
}

/// Renders a configuration change: its state, the proposed values, the apps that it affects, and its history.
fn render(view: &ChangeView, url: &PageUrl, can_edit: bool, now: Timestamp) -> Html {
    let change = &view.change;
    let is_open = !matches!(change.stage, ChangeStage::Published | ChangeStage::Withdrawn);

    html! {
        dl .card #state data-renewed {
            dt { "State" } dd { (stage(change, now)) }
            @if let Some(why) = &change.suspended { dt { "Suspended" } dd { (why) } }
            @if let Some(reason) = &change.waiting { dt { "Waiting" } dd { (reason) } }
            dt { "Namespace" } dd { (namespace_link(&change.namespace)) }
            @if let Some(release) = change.release {
                @let namespace = namespace_url(&change.namespace);
                dt { "Release" }
                dd {
                    a href={ (namespace) "/compare?to=" (release) } { "release " (release) } ", "
                    a href={ (namespace) "/rollout" } { "rollout" }
                }
            }
            dt { "Author" } dd { (author(&change.author)) ", " (time(change.drafted, now)) }
            dt { "Revision" } dd { (change.revision) }
            dt { "Approved by" } dd { (approvals(view)) }
            dt { "ID" } dd { span .id { (change.id) } }
        }

        (edits_table(view, url, can_edit))
        @if let Some(next) = &view.next { p { a href=(url.with("cursor", next.as_str())) { "More keys" } } }
        div #affected data-renewed { @if is_open { (affected_apps(view)) } }

        (table("steps", "History", "none", &view.steps, &[
            ("Step", &|step: &ChangeStepRow| html! { (step.label()) }),
            ("User", &|step| html! { @match &step.by { Some(user) => (author(user)), None => "automatic" } }),
            ("Time", &|step| time(step.at, now)),
            ("Comment", &|step| html! { (step.text) }),
            ("Event", &|step| event_link(step.event)),
        ]))
        (components::command(&format!("holdfast config change show {}", change.id)))
    }
}

/// The apps that get the values when the change is published.
fn affected_apps(view: &ChangeView) -> Html {
    let rows = view.affected.as_deref().unwrap_or_default();
    let empty = "none that you can see";
    html! {
        (table("", "Affected apps", empty, rows, &[
            ("App", &|row: &AffectedRow| env_link(row.app.as_str(), row.env.as_str())),
            ("Reads the namespace", &|row| html! { (row.namespace) }),
        ]))
        p .note {
            @if rows.len() >= limits::PAGE_ROWS { "These are the first " (rows.len()) ". " }
            "Apps get the values without a restart. Only those that you can see are listed; "
            a href={ (namespace_url(&view.change.namespace)) "/rollout#clients" } { "other clients" } " may read them too."
        }
    }
}

/// Who approved the present revision, and whose approval no longer counts.
fn approvals(view: &ChangeView) -> Html {
    const RESETTING: [ChangeStepKind; 4] = [
        ChangeStepKind::Edited,
        ChangeStepKind::Submitted,
        ChangeStepKind::Rejected,
        ChangeStepKind::Reopened,
    ];
    let since = view.steps.iter().rposition(|step| RESETTING.contains(&step.what)).unwrap_or_default();
    let given = view.steps[since..].iter().filter(|step| step.what == ChangeStepKind::Approved);
    let names: Vec<&str> = given.filter_map(|step| Some(step.by.as_ref()?.name.as_str())).collect();
    let is_open = !matches!(view.change.stage, ChangeStage::Published | ChangeStage::Withdrawn);
    html! {
        @if names.is_empty() { "none" } @else { (names.join(", ")) }
        @if is_open && names.len() > usize::from(view.change.approvals) {
            "; " (view.change.approvals) " of these count, because the reviewers have changed"
        }
    }
}

fn edits_table(view: &ChangeView, url: &PageUrl, can_edit: bool) -> Html {
    let namespace = &view.change.namespace;
    table(
        "edits",
        "Proposed values",
        "none yet",
        &view.edits,
        &[
            ("Key", &|row: &ThreeWayRow| key_link(namespace, row.key.as_str())),
            ("Base", &|row| base_cell(view, row)),
            ("Current", &|row| current_cell(view, row)),
            ("Proposed", &|row| {
                html! {
                    div .diff-new { (proposed(view.change.stage, row)) }
                    @if can_edit { (edit_link(view, url, row)) }
                }
            }),
        ],
    )
}

/// The value that a key had when it was added to the change.
fn base_cell(view: &ChangeView, row: &ThreeWayRow) -> Html {
    let is_published = view.change.stage == ChangeStage::Published;
    html! {
        div .diff-old[is_published] { (value(row.base.as_ref().map(Side::from))) }
        @if row.base_version > 0 { p .note { "version " (row.base_version) } }
    }
}

/// The value that a key has now, with a warning if another change has set it meanwhile.
fn current_cell(view: &ChangeView, row: &ThreeWayRow) -> Html {
    let current_value = match (&row.now, &row.proposed) {
        // Approvers see all of a value that is removed.
        (Some(current), PutBody::Delete | PutBody::Inherit) => value_up_to(usize::MAX, Side::from(current)),
        (current, _) => value(current.as_ref().map(Side::from)),
    };
    let parent_namespace =
        row.now.as_ref().map(|current| &current.from).filter(|origin| **origin != view.change.namespace);

    // A published change has itself made one more version.
    let is_published = view.change.stage == ChangeStage::Published;
    let expected_version = if is_published { row.base_version + 1 } else { row.base_version };

    html! {
        div .diff-old[!is_published] { (current_value) }
        @if row.now_version != expected_version {
            p { (badge(Tone::Warn, "changed since")) " now version " (row.now_version) }
        } @else if let Some(parent_namespace) = parent_namespace {
            p .note { "inherited from " (parent_namespace) }
        }
    }
}

/// The link to the form that edits a key, or the command if its value is too long for a form.
fn edit_link(view: &ChangeView, url: &PageUrl, row: &ThreeWayRow) -> Html {
    if let PutBody::Set(body) = &row.proposed
        && editable(Side::from(body)).is_none()
    {
        let edit_command = format!("holdfast config edit {}", view.change.id);
        return from_file(&edit_command, &row.key, Side::from(body));
    }
    html! {
        p { a href={ (url.with("edit", row.key.as_str())) "#edit-change-value" } { "Edit " (row.key) } }
    }
}

/// The proposed value of a key and its difference.
fn proposed(stage: ChangeStage, row: &ThreeWayRow) -> Html {
    let is_published = stage == ChangeStage::Published;
    let before = if is_published { &row.base } else { &row.now };
    let before = before.as_ref().map(Side::from);

    // The inherited value can have changed since the change was published, so it is not shown afterwards.
    let inherited = if is_published { None } else { row.inherited.as_ref() };
    let after = match &row.proposed {
        PutBody::Set(body) => Some(Side::from(body)),
        PutBody::Inherit => inherited.map(Side::from),
        PutBody::Delete => None,
    };

    html! {
        @match (&row.proposed, after) {
            // Without a value to compare with, approvers see all of the new one.
            (_, Some(after)) if before.is_none() => (value_up_to(usize::MAX, after)),
            (PutBody::Inherit, None) if is_published => "the inherited value",
            (_, None) => "no value",
            (_, after) => (value(after)),
        }
        @if let Some(inherited) = inherited { p .note { "inherited from " (inherited.from) } }
        (difference(usize::MAX, &row.key, before, after))
    }
}

/// Renders the buttons for the steps of a review.
///
/// `published_as_approved`: the id of the toolbar contains the revision, so an open page never gets the buttons of a
/// newer revision. Instead it gets the notice that the newer page has hidden under the old id.
fn toolbar(page: &PageContext, view: &ChangeView, forms: &Forms, available: &[&Action]) -> Html {
    let revision = view.change.revision;
    html! {
        div .toolbar.review id={ "review-" (revision) } data-renewed {
            @for action in TOOLBAR.into_iter().filter_map(crate::pages::find) {
                @let is_available = available.iter().any(|other| other.key == action.key);
                @let is_open = view.open_steps.iter().any(|open| Some(open.step) == step_of(action));
                @if !action.fields.is_empty() {
                    (forms.collapsed(page, is_available.then_some(action)))
                } @else if is_available {
                    (forms.button(page, action, action.title))
                } @else if is_open {
                    // The disabled button keeps its position, so that Publish never appears where Approve was.
                    button disabled { (action.title) }
                }
            }
        }

        @for earlier in revision.saturating_sub(EARLIER_REVISIONS)..revision {
            div id={ "review-" (earlier) } data-renewed hidden {
                (badge(Tone::Warn, "new revision")) a .button href=(page.url) { "Review revision " (revision) }
            }
        }
    }
}

/// The step of the API that an action takes, if the server lists it among the open ones.
fn step_of(action: &Action) -> Option<ChangeAction> {
    match action.key {
        "submit-change" => Some(ChangeAction::Submit),
        "approve-change" => Some(ChangeAction::Approve),
        "reject-change" => Some(ChangeAction::Reject),
        "schedule-change" => Some(ChangeAction::Schedule),
        "publish-change" | "publish-in-stages" => Some(ChangeAction::Publish),
        "withdraw-change" => Some(ChangeAction::Withdraw),
        _ => None,
    }
}

/// The actions that the user can take now.
fn available(view: &ChangeView) -> Vec<&'static Action> {
    if view.open_steps.is_empty() {
        return Vec::new();
    }

    let is_outdated = view.edits.iter().any(|row| row.base_version != row.now_version);
    let actions = ACTIONS.iter().filter(|action| match action.key {
        "comment-change" | "edit-change" | "leave-out" | "rename-change" => true,
        "rebase-change" => is_outdated,
        "break-glass" => !can_take(view, ChangeAction::Publish),
        _ => step_of(action).is_some_and(|step| can_take(view, step)),
    });
    actions.collect()
}

fn can_take(view: &ChangeView, step: ChangeAction) -> bool {
    view.open_steps.iter().any(|open| open.step == step && open.why_not.is_none())
}

/// The forms of a change, and why the user cannot take some of its steps.
fn forms(page: &PageContext, view: &ChangeView) -> Forms {
    let change = &view.change;
    let mut forms = Forms::default()
        .hidden("change", change.id)
        .hidden("namespace", &change.namespace)
        .hidden("revision", change.revision)
        .hidden("hash", change.hash.as_deref().unwrap_or_default())
        .choices("drop", view.edits.iter().map(|row| (&row.key, &row.key)))
        .value("title", &change.title);

    // The form is filled in with the key that the user has chosen to edit.
    let key = page.url.param("edit");
    let edited = view.edits.iter().find(|row| row.key.as_str() == key);
    if let Some(PutBody::Set(body)) = edited.map(|row| &row.proposed) {
        forms = fill_in(forms.value("key", &key), Side::from(body));
    }

    for open in &view.open_steps {
        let action = ACTIONS.iter().find(|action| step_of(action) == Some(open.step));
        if let (Some(why), Some(action)) = (&open.why_not, action) {
            forms = forms.unavailable(action.title, why);
        }
    }
    forms
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pages::action_tests::{action, form};
    use holdfast_golden::{assert_wording, element_text};

    #[test]
    fn a_scheduled_time_is_utc() {
        for (text, shown) in [
            ("2026-11-20T09:30", "2026-11-20T09:30:00.000Z"),
            ("2028-02-29T23:59", "2028-02-29T23:59:00.000Z"),
            ("1970-01-01T00:00", "1970-01-01T00:00:00.000Z"),
        ] {
            assert_eq!(Timestamp::from_ms(scheduled_ms(text).expect(text)).to_string(), shown);
        }
        for bad in ["", "2026-11-20", "2026-13-20T09:30", "1969-01-01T00:00", "xT1:2"] {
            assert_eq!(scheduled_ms(bad), None, "{bad:?}");
        }
        assert!(action("schedule-change").fault(&form(&[("at", "soon")])).is_some());
    }

    #[test]
    fn change_shows_three_way_diff_and_later_changes() {
        let row = |text: &str, from: &str| {
            json!({ "key": "motd", "kind": "string", "value": text, "from": from,
            "version": 1, "release": 1, "event": 5 })
        };
        let who = json!({ "id": "tok_1", "name": "<ann>" });
        let long = format!("{}the last one", "a line\n".repeat(4000));
        let view = json!({
            "change": { "id": holdfast_types::ChangeId::from_u128(1), "namespace": "shop/prod", "title": "<i>", "author": who,
                "stage": "in_review", "revision": 2, "hash": "00ff", "keys": 2, "approvals": 0, "needed": 1,
                "drafted": 1000, "changed": 2000, "event": 9 },
            "edits": [
                { "key": "motd", "base_version": 1, "base": row("<old>", "shop/prod"), "now_version": 2,
                  "now": row("<now>", "shop/prod"), "proposed": { "set": { "kind": "string", "value": "<new>" } } },
                { "key": "rules", "base_version": 0, "now_version": 0,
                  "proposed": { "set": { "kind": "text", "value": long } } },
                { "key": "pool", "base_version": 0, "now_version": 0, "now": row("5", "shop"), "proposed": "delete" },
                { "key": "terms", "base_version": 0, "now_version": 0, "now": row(&format!("{long} that goes"), "shop"),
                  "proposed": "delete" },
                { "key": "level", "base_version": 0, "now_version": 0, "proposed": "inherit",
                  "inherited": row("<above>", "shop") },
                { "key": "port", "base_version": 1, "base": row("80", "shop/prod"), "now_version": 1,
                  "now": row("80", "shop/prod"), "proposed": { "set": { "kind": "number", "value": 80 } } }],
            "steps": [{ "what": "commented", "event": 7, "at": 1500, "by": who, "text": "<script>" },
                { "what": "break_glass", "event": 8, "at": 1600, "by": who, "text": "fire" }],
        });
        let view: ChangeView = serde_json::from_value(view).expect("a change");
        let text = render(&view, &PageUrl::new("/changes/one"), true, Timestamp::from_ms(3000)).into_string();
        for part in [
            "&lt;old&gt;",
            "&lt;now&gt;",
            "&lt;new&gt;",
            "changed since</span> now version 2",
            "inherited from shop",
            "no value",
            "in review</span> 0 of 1 approvals",
            "&lt;script&gt;",
            "/changes/one?edit=motd#edit-change-value",
            "a line\nthe last one",
            "a line\nthe last one that goes",
            "<code>&lt;above&gt;</code><p class=\"note\">inherited from shop</p>",
            "--from-file rules=FILE",
            "number, was string",
            "break-glass",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert_wording!("no affected apps", element_text(&text, &["id=\"affected\"", "class=\"none\""]));
    }
}
