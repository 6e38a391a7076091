//! What needs attention, the worst first: the server's list of problems, each with a link to its next step, and the
//! changes that wait for the user's approval.
//!
//! Invariant: a read that fails is an item too, unless the user has no access to it.

use super::overview::Overview;
use crate::{
    components::{self, Tone, env_link},
    page_context::{ApiResult, PageUrl, encoded},
};
use holdfast_api::{ChangeRow, Check, Code, Fault, FaultText, Problem, ProblemRow, Severity};
use holdfast_types::{
    EnvHealth,
    env_fault::{DeployFault, EnvFault},
    manifest::EnvLabel,
};
use maud::{Html, html};
use std::{cmp::Reverse, collections::BTreeMap};

/// Items with the same next step that are shown at first, so that one cause in all apps hides no other.
const ALIKE_MAX: usize = 5;
/// Apps that an item of a host, link or certificate names; the rest is counted.
const AFFECTED_MAX: usize = 3;
/// Characters of a reason. The page of its next step has all of it.
const REASON_CHARS: usize = 200;

/// The button of an item.
struct Step {
    label: &'static str,
    url: String,
}

struct Item {
    tone: Tone,
    status: String,
    subject: String,
    /// The page of the subject, if that is not the next step.
    subject_url: Option<String>,
    reason: String,
    step: Step,
    /// What to do on the command line.
    hint: Option<String>,
    affects: Vec<EnvLabel>,
}

impl Step {
    fn new(label: &'static str, url: impl Into<String>) -> Self {
        Self { label, url: url.into() }
    }

    fn view_host(name: &str) -> Self {
        Self::new("View host", format!("/nodes/{}", encoded(name)))
    }
}

impl Item {
    fn new(tone: Tone, status: String, subject: String, reason: &str, step: Step) -> Self {
        let reason = holdfast_server_core::truncated(reason, REASON_CHARS);
        Self { tone, status, subject, subject_url: None, reason, step, hint: None, affects: Vec::new() }
    }

    fn render(&self) -> Html {
        html! {
            li {
                (components::badge(self.tone, &self.status))
                div {
                    p { a href=(self.subject_url.as_ref().unwrap_or(&self.step.url)) { (self.subject) } " " (self.reason) }
                    @if !self.affects.is_empty() {
                        p .note {
                            "Affects "
                            @for (index, label) in self.affects.iter().take(AFFECTED_MAX).enumerate() {
                                @if index > 0 { ", " }
                                (env_link(label.app.as_str(), label.env.as_str()))
                            }
                            @if self.affects.len() > AFFECTED_MAX { " and " (self.affects.len() - AFFECTED_MAX) " more" }
                        }
                    }
                    @if let Some(hint) = &self.hint {
                        @let (text, command) = hint.split_at(hint.find("holdfast ").unwrap_or(hint.len()));
                        p .note { (text) @if !command.is_empty() { code { (command) } } }
                    }
                }
                a .button href=(self.step.url) { (self.step.label) }
            }
        }
    }
}

/// Renders the list of problems that need attention, the most severe first.
pub(super) fn section(overview: &Overview, url: &PageUrl) -> Html {
    let mut items = items(overview);
    items.sort_by_key(|item| Reverse(item.tone));
    let count = items.len();
    let omitted = overview.problems.as_ref().map_or(0, |list| list.omitted);

    // Only the first few items with the same next step are shown, unless the URL asks for all of them.
    if url.param("attention") != "all" {
        let mut counts_by_step = BTreeMap::<&str, usize>::new();
        items.retain(|item| {
            let similar_count = counts_by_step.entry(item.step.label).or_default();
            *similar_count += 1;
            *similar_count <= ALIKE_MAX
        });
    }

    html! {
        @if items.is_empty() {
            p .notice.ok { strong { "Nothing needs attention." } }
        } @else {
            section .card.attention aria-label="Needs attention" {
                h2 { "Needs attention " span .quiet { (count) } }
                ul { @for item in &items { (item.render()) } }
                @if count > items.len() {
                    p { a #attention-all href=(url.with("attention", "all")) { "Show " (count - items.len()) " more like these" } }
                }
                @if omitted > 0 { p .note { (omitted) " more are not listed." } }
            }
        }
    }
}

fn items(overview: &Overview) -> Vec<Item> {
    let (listed_problems, forbidden) = match &overview.problems {
        Ok(list) => (&list.problems[..], &list.forbidden[..]),
        Err(_) => (&[][..], &[Check::Members, Check::Nodes][..]),
    };

    // These problems are not in the server's list: it is not ready, or a read has failed.
    let mut own_problems: Vec<ProblemRow> = Vec::new();
    let readiness = overview.ready.as_ref().map_err(|error| &**error);
    own_problems.extend(Fault::of_readiness(readiness).map(ProblemRow::from));
    if let Some(error) = failure(&overview.problems).or(failure(&overview.apps)) {
        own_problems.push(Fault::unchecked(Check::Apps, error).into());
    }

    let problems = own_problems.iter().chain(listed_problems);
    let mut items: Vec<Item> = problems.filter_map(|row| problem_item(row, forbidden)).collect();

    if let Ok(changes) = &overview.changes {
        items.extend(changes.iter().map(of_change));
    }
    if let Some(error) = failure(&overview.changes) {
        let step = Step::new("Try again", "/changes");
        let item = Item::new(Tone::Warn, "cannot tell".to_owned(), "Changes".to_owned(), &error.detail, step);
        items.push(Item { hint: error.hint.clone(), ..item });
    }
    items
}

/// The error of a read to which the user has access.
fn failure<T>(result: &ApiResult<T>) -> Option<&Problem> {
    result.as_ref().err().map(|error| &**error).filter(|error| error.code != Code::Forbidden)
}

/// Converts a problem into an item of the "Needs attention" list. Returns `None` for problems that are only advice.
///
/// `forbidden` lists the checks whose results the user may not see.
fn problem_item(row: &ProblemRow, forbidden: &[Check]) -> Option<Item> {
    let tone = match row.severity {
        Severity::Advice => return None,
        Severity::Waiting => Tone::Busy,
        Severity::Warning => Tone::Warn,
        Severity::Critical => Tone::Bad,
    };

    let FaultText { status, subject, reason, next: next_command, .. } = row.fault.text();

    // The next step usually links to the page of a host or a server. A user who may not see hosts gets a link to an
    // affected app instead. A user who may not see servers gets a link to the start page.
    let is_hidden_host_fault =
        forbidden.contains(&Check::Nodes) && matches!(row.fault, Fault::Infrastructure { .. });
    let is_hidden_server_fault = forbidden.contains(&Check::Members) && row.fault.check() == Check::Ready;
    let (step, hint) = if is_hidden_host_fault && let Some(affected_env) = row.affects.first() {
        (Step::new("View app", url_of(affected_env)), None)
    } else if is_hidden_server_fault {
        (Step::new("Reload", "/"), next_command)
    } else {
        (default_step(row), next_command)
    };

    let subject_url = match &row.fault {
        Fault::Memory { env, .. } | Fault::Environment { env, .. } => Some(url_of(env)),
        _ => None,
    };
    Some(Item {
        subject_url,
        hint,
        affects: row.affects.clone(),
        ..Item::new(tone, status, subject, &reason, step)
    })
}

fn default_step(row: &ProblemRow) -> Step {
    match (&row.fault, row.affects.first()) {
        (Fault::Unchecked { .. }, _) => Step::new("Try again", "/"),
        (Fault::Environment { env, health, fault }, _) => step_in_app(env, *health, fault),
        (Fault::Host { name, .. }, _) => Step::view_host(name.as_str()),
        (Fault::Infrastructure { fault }, _) => match fault.node() {
            Some(name) => Step::view_host(name),
            None => Step::new("View hosts", "/nodes"),
        },
        (Fault::CertificateCoversOthers { env, .. }, _) | (Fault::RoutesClosed { .. }, Some(env)) => {
            Step::new("View routes", format!("{}/settings#routes", url_of(env)))
        }
        (Fault::Memory { env, .. }, _) => Step::new("View app", url_of(env)),
        (Fault::Git { env, .. }, _) => Step::new("View pushes", format!("{}/git", url_of(env))),
        (Fault::NoHosts { .. }, _) => Step::new("View hosts", "/nodes"),
        (Fault::Certificate { .. }, _) => Step::new("View certificates", "/certificates"),
        (Fault::ChannelSuspended { .. }, _) => Step::new("View channels", "/channels"),
        (Fault::BackupStore { .. }, _) => Step::new("View volumes", "/volumes"),
        (Fault::LogBackup { .. } | Fault::Unrecoverable { .. }, _) => Step::new("View backups", "/cluster"),
        (Fault::Version { .. }, _) => Step::new("View versions", "/cluster#versions"),
        _ => Step::new("View servers", "/cluster"),
    }
}

fn step_in_app(env: &EnvLabel, health: EnvHealth, fault: &EnvFault) -> Step {
    let (label, below) = match fault {
        EnvFault::Deploy { state: DeployFault::NeedsSecrets, .. } => {
            ("Set secrets", "/settings#secrets".to_owned())
        }
        _ if health == EnvHealth::Deploying => ("View app", String::new()),
        EnvFault::Deploy { deploy, .. } => ("View deploy", format!("/deploys/{deploy}")),
        EnvFault::Process { process, has_crashed: true, .. } | EnvFault::Answers { process, .. } => {
            ("View logs", format!("/logs?process={process}"))
        }
        EnvFault::Task { run, .. } => ("View run", format!("/runs/{run}")),
        EnvFault::Volume { volume: Some(id), .. } => ("View volume", format!("/volumes/{id}")),
        EnvFault::RouteClosed { .. } => ("View routes", "/settings#routes".to_owned()),
        _ => ("View app", String::new()),
    };
    Step::new(label, format!("{}{below}", url_of(env)))
}

fn url_of(label: &EnvLabel) -> String {
    format!("/apps/{}/{}", label.app, label.env)
}

fn of_change(change: &ChangeRow) -> Item {
    let ChangeRow { id, namespace, title, author, approvals, needed, .. } = change;
    let reason = format!("{} asks for your approval ({approvals} of {needed}): {title}", author.name);
    let step = Step::new("Review", format!("/changes/{id}"));
    Item::new(Tone::Busy, "in review".to_owned(), namespace.to_string(), &reason, step)
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_api::ProblemList;
    use holdfast_golden::{assert_wording, element_text};
    use holdfast_types::{DeployId, VolumeId, env_fault::VolumeFault};
    use serde_json::json;

    fn text(problems: ApiResult<ProblemList>, url: &str) -> String {
        let ready = json!({ "ready": true, "role": "leader", "epoch": 1, "head": 1, "applied": 1 });
        let ready = Ok(serde_json::from_value(ready).expect("a response"));
        let overview = Overview { apps: Ok(Vec::new()), problems, changes: Ok(Vec::new()), ready };
        section(&overview, &PageUrl::new(url)).into_string()
    }

    #[test]
    fn failed_read_is_an_item_and_forbidden_one_is_not() {
        let forbidden = text(Err(Problem::new(Code::Forbidden, "no").into()), "/");
        assert_wording!("no problems", element_text(&forbidden, &["notice ok"]));
        let text = text(Err(Problem::new(Code::NoQuorum, "<i>old</i>").into()), "/");
        assert_wording!("failed read", element_text(&text, &["badge"]));
        assert!(text.contains("&lt;i&gt;old") && !text.contains("notice ok"), "{text}");
    }

    #[test]
    fn fault_of_all_apps_is_counted_and_hides_no_other() {
        let deploy = DeployId::from_u128(1);
        let row = |index: usize| {
            let detail = "x".repeat(400);
            let volume = Some(VolumeId::from_u128(1));
            let fault = match index {
                299 => EnvFault::Deploy { deploy, release: 2, state: DeployFault::Failed, detail },
                _ => {
                    EnvFault::Volume { name: "data".to_owned(), volume, state: VolumeFault::Damaged, detail }
                }
            };
            let env = format!("app-{index}/prod").parse().expect("a label");
            ProblemRow::from(Fault::Environment { env, health: EnvHealth::Degraded, fault })
        };
        let list = ProblemList { problems: (0..300).map(row).collect(), ..ProblemList::default() };
        let short = text(Ok(list.clone()), "/");
        let link = format!("/apps/app-299/prod/deploys/{deploy}");
        assert!(short.contains(&link), "{short}");
        let more = element_text(&short, &["attention-all"]);
        assert!(more.contains("294"), "{more}");
        assert_wording!("link to all problems", more);
        assert!(short.len() < 5000, "{} bytes", short.len());
        assert_eq!(text(Ok(list), "/?attention=all").matches("<li>").count(), 300);
    }
}
