//! What needs attention, the worst first: each item with a colour, a word, a reason and its next step.
//!
//! Invariants:
//! - an app that is degraded, down or unknown has an item, or is counted in that of a host, link or certificate.
//! - a read that fails is an item too, unless the user has no access to it.

use super::overview::Overview;
use crate::{
    components::{self, Tone, env_link, span},
    page_context::{ApiResult, PageUrl, encoded},
};
use holdfast_api::{
    BackupStatus, CertificateRow, CertificateState, ChangeRow, ClusterStatus, Code, EnvFault, EnvSummary,
    FaultKind, NodeRow, OverlayReport, Problem,
};
use holdfast_types::{EnvHealth, Timestamp};
use maud::{Markup, html};
use std::{cmp::Reverse, collections::BTreeMap};

/// Items with the same next step that are shown at first, so that one cause in all apps hides no other.
const ALIKE_MAX: usize = 5;
/// Apps that an item of a host, link or certificate names; the rest is counted.
const AFFECTED_MAX: usize = 3;
/// Characters of a reason. The page of its next step has all of it.
const REASON_CHARS: usize = 200;
/// When a backup of the log is old, as for the alert `HoldfastBackupOld`.
const BACKUP_OLD_MS: u64 = 2 * 86_400_000;
/// The same for its restore drill.
const DRILL_OLD_MS: u64 = 14 * 86_400_000;

/// Where to go next: the text of a button, and its URL.
type Step<'a> = (&'static str, &'a str);

const SERVERS: Step<'static> = ("View servers", "/cluster");
const BACKUPS: Step<'static> = ("View backups", "/cluster");
const HOSTS: Step<'static> = ("View hosts", "/nodes");

struct Item<'a> {
    tone: Tone,
    word: String,
    subject: String,
    /// The page of the subject, if that is not the next step.
    subject_url: Option<String>,
    reason: String,
    action: &'static str,
    url: String,
    /// What to do on the command line.
    hint: Option<String>,
    affected: Vec<&'a EnvSummary>,
}

impl<'a> Item<'a> {
    fn new(tone: Tone, word: &str, subject: &str, reason: &str, (action, url): Step<'_>) -> Self {
        let reason = holdfast_server_core::truncated(reason, REASON_CHARS);
        let word = word.to_owned();
        let subject = subject.to_owned();
        let url = url.to_owned();
        Self { tone, word, subject, subject_url: None, reason, action, url, hint: None, affected: Vec::new() }
    }

    fn with_hint(self, hint: Option<&str>) -> Self {
        Self { hint: hint.map(str::to_owned), ..self }
    }

    fn add_affected(&mut self, app: &'a EnvSummary) {
        if self.affected.last().is_none_or(|last| !std::ptr::eq(*last, app)) {
            self.affected.push(app);
        }
    }

    fn render(&self) -> Markup {
        html! {
            li {
                (components::badge(self.tone, &self.word))
                div {
                    p { a href=(self.subject_url.as_ref().unwrap_or(&self.url)) { (self.subject) } " " (self.reason) }
                    @if !self.affected.is_empty() {
                        p .note {
                            "Affects "
                            @for (index, app) in self.affected.iter().take(AFFECTED_MAX).enumerate() {
                                @if index > 0 { ", " }
                                (env_link(app.app.as_str(), app.env.as_str()))
                            }
                            @if self.affected.len() > AFFECTED_MAX { " and " (self.affected.len() - AFFECTED_MAX) " more" }
                        }
                    }
                    @if let Some(hint) = &self.hint {
                        @let (text, command) = hint.split_at(hint.find("holdfast ").unwrap_or(hint.len()));
                        p .note { (text) @if !command.is_empty() { code { (command) } } }
                    }
                }
                a .button href=(self.url) { (self.action) }
            }
        }
    }
}

/// The list. With `?attention=all` nothing is left out.
pub(super) fn section(overview: &Overview, url: &PageUrl, now: Timestamp) -> Markup {
    let mut items = items(overview, now);
    items.sort_by_key(|item| Reverse(item.tone));
    let count = items.len();
    let mut alike = BTreeMap::<&str, usize>::new();
    if url.param("attention") != "all" {
        items.retain(|item| {
            let before = alike.entry(item.action).or_default();
            *before += 1;
            *before <= ALIKE_MAX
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
            }
        }
    }
}

/// Causes come before their effects: servers, hosts, then apps.
fn items(overview: &Overview, now: Timestamp) -> Vec<Item<'_>> {
    let mut items = Vec::new();
    let apps = known(&mut items, &overview.apps, "Apps", "/").map_or(&[][..], Vec::as_slice);
    let hosts = known(&mut items, &overview.hosts, "Hosts", "/nodes");
    let cluster = known(&mut items, &overview.cluster, "Servers", "/cluster");
    let recovery = known(&mut items, &overview.recovery, "Backups", "/cluster");
    let certificates = known(&mut items, &overview.certificates, "Certificates", "/certificates");
    let changes = known(&mut items, &overview.changes, "Changes", "/changes");

    let step = if cluster.is_some() { SERVERS } else { ("Reload", "/") };
    items.extend(match &overview.ready {
        Ok(ready) => {
            ready.reason.as_ref().map(|why| Item::new(Tone::Warn, "warning", "This server", why, step))
        }
        Err(problem) => Some(of_problem(Tone::Bad, "writes refused", "This server", problem, step)),
    });
    items.extend(cluster.into_iter().flat_map(of_servers));
    items.extend(of_hosts(hosts.map(Vec::as_slice), apps));
    items.extend(of_apps(apps, certificates.map_or(&[][..], Vec::as_slice), now));
    items.extend(cluster.and_then(|cluster| cluster.backup.as_ref()).and_then(of_log_backup));
    for problem in recovery.into_iter().flat_map(|recovery| &recovery.problems) {
        let item = Item::new(Tone::Warn, "at risk", "Cluster backups", &problem.what, BACKUPS);
        items.push(item.with_hint(Some(&problem.hint)));
    }
    items.extend(changes.into_iter().flatten().map(of_change));
    items
}

/// The result of a read. If it has failed, that becomes an item.
fn known<'a, T>(
    items: &mut Vec<Item<'_>>,
    result: &'a ApiResult<T>,
    subject: &str,
    url: &str,
) -> Option<&'a T> {
    if let Err(problem) = result
        && problem.code != Code::Forbidden
    {
        items.push(of_problem(Tone::Warn, "cannot tell", subject, problem, ("Try again", url)));
    }
    result.as_ref().ok()
}

fn of_problem<'a>(tone: Tone, word: &str, subject: &str, problem: &Problem, step: Step<'_>) -> Item<'a> {
    Item::new(tone, word, subject, &problem.detail, step).with_hint(problem.hint.as_deref())
}

fn of_servers<'a>(cluster: &ClusterStatus) -> Vec<Item<'a>> {
    let mut items = Vec::new();
    if !cluster.quorum {
        let database = cluster.database.as_ref().and_then(|database| database.error.as_deref());
        let (word, why) =
            database.map_or(("no quorum", "no majority answers"), |error| ("no database", error));
        items.push(
            Item::new(Tone::Bad, word, "Servers", why, SERVERS).with_hint(Some("holdfast cluster status")),
        );
    }
    for member in &cluster.members {
        // A standby is well, and waits for another server.
        let trouble = member.trouble.as_deref().filter(|it| !it.starts_with("standby:") || it.contains(';'));
        let trouble = trouble.or(member.short_of_space.then_some("its disk is full"));
        let subject = format!("Server {}", member.name);
        items.extend(trouble.map(|why| Item::new(Tone::Warn, "unhealthy", &subject, why, SERVERS)));
    }
    items
}

/// One item per host or link, with the apps that it affects. Without access to `hosts`, their verdicts tell of it.
fn of_hosts<'a>(hosts: Option<&[NodeRow]>, apps: &'a [EnvSummary]) -> Vec<Item<'a>> {
    let mut items = BTreeMap::<String, Item<'a>>::new();
    for host in hosts.unwrap_or_default() {
        items.extend(of_host(host).map(|item| (item.subject.clone(), item)));
    }
    for app in apps {
        for EnvFault { target, line, .. } in app.faults.iter().filter(|fault| is_shared(fault)) {
            let subject = match (target, line.subject.as_str()) {
                (Some(name), _) => format!("Host {name}"),
                (None, "nodes") => "Hosts".to_owned(),
                (None, links) => links.replacen("link", "Link", 1),
            };
            let (action, url) = match (hosts, target) {
                (None, _) => ("View app", url_of(app)),
                (Some(_), None) => (HOSTS.0, HOSTS.1.to_owned()),
                (Some(_), Some(name)) => ("View host", format!("/nodes/{}", encoded(name))),
            };
            let item = items.entry(subject).or_insert_with_key(|subject| {
                let hint = line.next.as_deref().filter(|_| hosts.is_some());
                Item::new(Tone::Warn, &line.actual, subject, &line.why, (action, &url)).with_hint(hint)
            });
            item.add_affected(app);
        }
    }
    if let Some(why) = hosts.unwrap_or_default().iter().find_map(|host| host.unknown.as_ref()) {
        items
            .entry("Hosts".to_owned())
            .or_insert_with(|| Item::new(Tone::Warn, "unknown", "Hosts", why, HOSTS));
    }
    if hosts.is_some_and(<[NodeRow]>::is_empty) && !apps.is_empty() {
        let item = Item::new(Tone::Bad, "no hosts", "Hosts", "apps cannot run until you add one", HOSTS);
        items.insert("Hosts".to_owned(), item.with_hint(Some("holdfast nodes join-token")));
    }
    items.into_values().collect()
}

fn is_shared(fault: &EnvFault) -> bool {
    matches!(fault.kind, FaultKind::Node | FaultKind::Network)
}

fn of_host<'a>(host: &NodeRow) -> Option<Item<'a>> {
    let overlay = host.overlay_error.as_ref().filter(|error| error.as_str() != OverlayReport::OUTSIDE);
    let stuck = host.drain.as_ref().filter(|drain| !drain.stuck.is_empty());
    let troubles = [
        host.fault().map(|why| (if host.is_offline() { host.state.as_str() } else { "unhealthy" }, why)),
        host.pressure.map(|reason| ("under pressure", format!("it takes no new instances: {reason}"))),
        stuck.map(|drain| ("stuck", drain.to_string())),
        overlay.map(|error| ("no overlay", error.clone())),
    ];
    let (word, why) = troubles.into_iter().flatten().next()?;
    let tone = if host.is_offline() { Tone::Bad } else { Tone::Warn };
    let subject = format!("Host {}", host.name);
    let url = format!("/nodes/{}", host.name);
    Some(Item::new(tone, word, &subject, &why, ("View host", &url)).with_hint(host.held.as_deref()))
}

fn url_of(app: &EnvSummary) -> String {
    format!("/apps/{}/{}", app.app, app.env)
}

/// The faults of apps, then one item per certificate, which stands for the routes that are closed without it.
fn of_apps<'a>(apps: &'a [EnvSummary], rows: &[CertificateRow], now: Timestamp) -> Vec<Item<'a>> {
    let mut certificates = BTreeMap::<&str, Item<'a>>::new();
    let mut lacking = BTreeMap::<&str, &str>::new();
    for row in rows {
        let Some(item) = of_certificate(row, now) else { continue };
        let key = row.certificate.as_ref().map_or(row.name.as_str(), |it| it.fingerprint.as_str());
        if matches!(row.state, CertificateState::Expired | CertificateState::Missing) {
            lacking.insert(row.name.as_str(), key);
        }
        certificates.entry(key).or_insert(item);
    }
    let mut worst_first: Vec<&EnvSummary> = apps.iter().collect();
    worst_first.sort_by_key(|app| Reverse(app.health));
    let mut items = Vec::new();
    for app in worst_first {
        let is_stopped =
            |it: &EnvFault| it.kind == FaultKind::Process && it.line.health == Some(EnvHealth::Down);
        let has_cause = app.faults.iter().any(is_stopped);
        for fault in app.faults.iter().filter(|it| !is_shared(it)) {
            let is_closed = fault.kind == FaultKind::Route && fault.line.actual == "closed";
            let key = fault.target.as_deref().filter(|_| is_closed).and_then(|host| lacking.get(host));
            match key.and_then(|key| certificates.get_mut(key)) {
                Some(item) => item.add_affected(app),
                None if has_cause && fault.kind == FaultKind::Route && !is_closed => {}
                None => items.push(of_fault(app, fault)),
            }
        }
    }
    items.extend(certificates.into_values());
    items
}

fn of_fault<'a>(app: &EnvSummary, EnvFault { kind, target, line }: &EnvFault) -> Item<'a> {
    let health = line.health.filter(|it| *it != EnvHealth::Healthy).unwrap_or(EnvHealth::Degraded);
    let (word, action, below) = match (kind, target.as_deref().map(encoded)) {
        (FaultKind::Deploy, _) if line.actual == "waiting" => {
            ("needs secrets".to_owned(), "Set secrets", "/settings#secrets".to_owned())
        }
        _ if health == EnvHealth::Deploying => ("still deploying".to_owned(), "View app", String::new()),
        (FaultKind::Deploy, Some(id)) => {
            ("deploy failed".to_owned(), "View deploy", format!("/deploys/{id}"))
        }
        // The verdict names a next step for a process only after a crash.
        (FaultKind::Process, Some(name)) if line.next.is_some() => {
            ("crashing".to_owned(), "View logs", format!("/logs?process={name}"))
        }
        (FaultKind::Task, Some(id)) => (format!("task {}", line.actual), "View run", format!("/runs/{id}")),
        (FaultKind::Volume, Some(id)) => (line.actual.clone(), "View volume", format!("/volumes/{id}")),
        (FaultKind::Route, _) if line.actual == "closed" => {
            ("route closed".to_owned(), "View routes", "/settings#routes".to_owned())
        }
        _ => (health.to_string(), "View app", String::new()),
    };
    let reason = match kind {
        FaultKind::Deploy => format!("{}: {}", line.desired, line.why),
        FaultKind::Process => format!("{} has {}, {}. {}", line.subject, line.actual, line.desired, line.why),
        FaultKind::Task => line.why.clone(),
        FaultKind::Volume if line.why.starts_with("volume ") => line.why.clone(),
        _ => format!("{}: {}", line.subject, line.why),
    };
    let subject = format!("{}/{}", app.app, app.env);
    let url = url_of(app);
    let has_failed = word.ends_with(" failed") || word == "crashing";
    let tone = if has_failed { Tone::Bad } else { Tone::of(health) };
    let item = Item::new(tone, &word, &subject, &reason, (action, &format!("{url}{below}")));
    Item { subject_url: Some(url), ..item.with_hint(line.next.as_deref()) }
}

fn of_certificate<'a>(row: &CertificateRow, now: Timestamp) -> Option<Item<'a>> {
    let end = row.certificate.as_ref().map_or(now, |certificate| certificate.not_after);
    let left = format!("its certificate expires in {}", span(end.since(now).as_ms()));
    let (tone, word, what) = match (row.state, &row.error) {
        (CertificateState::Expired, _) => (Tone::Bad, "expired", "its certificate has expired"),
        (CertificateState::Missing, Some(_)) => (Tone::Bad, "no certificate", "none could be ordered"),
        (CertificateState::Expiring, _) => (Tone::Warn, "expiring", left.as_str()),
        (CertificateState::Valid, Some(_)) if row.last_try.is_some() => {
            (Tone::Warn, "renewal failed", left.as_str())
        }
        _ => return None,
    };
    let reason = row.error.as_ref().map_or_else(|| what.to_owned(), |error| format!("{what}: {error}"));
    let mut names = row.certificate.iter().flat_map(|certificate| &certificate.names);
    let name = names.find(|name| name.covers(row.name.as_str())).unwrap_or(&row.name);
    Some(Item::new(tone, word, name.as_str(), &reason, ("View certificates", "/certificates")))
}

fn of_log_backup<'a>(backup: &BackupStatus) -> Option<Item<'a>> {
    let is_proven = backup.drill.as_ref().is_some_and(|drill| drill.age_ms <= DRILL_OLD_MS);
    let (word, why) = match (backup.failures.iter().find(|failure| failure.goes_on), &backup.last) {
        (Some(failure), _) => ("backup failed", format!("{}: {}", failure.step, failure.why)),
        (None, Some(last)) if last.age_ms > BACKUP_OLD_MS => {
            ("old backup", format!("the last backup of the log is {} old", span(last.age_ms)))
        }
        (None, Some(_)) if !is_proven && backup.busy.is_none() => (
            "unproven",
            format!("no backup of the log was restored in a drill within {}", span(DRILL_OLD_MS)),
        ),
        _ => return None,
    };
    Some(Item::new(Tone::Warn, word, "Backups", &why, BACKUPS).with_hint(Some("holdfast cluster status")))
}

fn of_change<'a>(change: &ChangeRow) -> Item<'a> {
    let ChangeRow { id, namespace, title, author, approvals, needed, .. } = change;
    let reason = format!("{} asks for your approval ({approvals} of {needed}): {title}", author.name);
    Item::new(Tone::Busy, "in review", namespace.as_str(), &reason, ("Review", &format!("/changes/{id}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn forbidden<T>() -> ApiResult<T> {
        Err(Problem::new(Code::Forbidden, "no").into())
    }

    fn parsed<T: serde::de::DeserializeOwned>(value: Value) -> ApiResult<T> {
        Ok(serde_json::from_value(value).expect("a response"))
    }

    fn overview(apps: ApiResult<Vec<EnvSummary>>) -> Overview {
        Overview {
            apps,
            certificates: Ok(Vec::new()),
            changes: Ok(Vec::new()),
            hosts: forbidden(),
            ready: parsed(json!({ "ready": true, "role": "leader", "epoch": 1, "head": 1, "applied": 1 })),
            cluster: forbidden(),
            recovery: forbidden(),
        }
    }

    fn text(overview: &Overview, url: &str) -> String {
        section(overview, &PageUrl::new(url), Timestamp::from_ms(0)).into_string()
    }

    #[test]
    fn failed_read_is_an_item_and_forbidden_one_is_not() {
        assert!(text(&overview(Ok(Vec::new())), "/").contains("Nothing needs attention"));
        let text = text(&overview(Err(Problem::new(Code::NoQuorum, "<i>old</i>").into())), "/");
        assert!(text.contains("cannot tell") && text.contains("&lt;i&gt;old"), "{text}");
        assert!(!text.contains("Nothing needs attention"), "{text}");
    }

    #[test]
    fn fault_of_all_apps_is_counted_and_hides_no_other() {
        let app = |index: usize| {
            let (kind, target) = if index == 299 { ("deploy", "dep_1") } else { ("volume", "data") };
            let line = json!({ "health": "degraded", "subject": kind, "desired": "well", "actual": "unproven",
                "why": "x".repeat(400) });
            json!({ "app": format!("app-{index}"), "env": "prod", "health": "degraded", "ready": 1, "desired": 1,
                "faults": [{ "kind": kind, "target": target, "line": line }] })
        };
        let overview = overview(parsed((0..300).map(app).collect()));
        let short = text(&overview, "/");
        assert!(
            short.contains("/apps/app-299/prod/deploys/dep_1") && short.contains("Show 294 more"),
            "{short}"
        );
        assert!(short.len() < 5000, "{} bytes", short.len());
        assert_eq!(text(&overview, "/?attention=all").matches("<li>").count(), 300);
    }

    #[test]
    fn wildcard_certificate_is_one_item_with_its_apps() {
        let app = |name: &str| {
            let line = json!({ "health": "down", "subject": "route", "desired": "active", "actual": "closed", "why": "" });
            json!({ "app": name, "env": "prod", "health": "down", "ready": 1, "desired": 1,
                "faults": [{ "kind": "route", "target": format!("{name}.shop.test"), "line": line }] })
        };
        let row = |name: &str| {
            let certificate = json!({ "fingerprint": format!("sha256:{}", "a".repeat(64)), "uploaded": true,
                "names": ["*.shop.test"], "issuer": "CA", "not_before": 0, "not_after": 0 });
            json!({ "name": format!("{name}.shop.test"), "state": "expired", "certificate": certificate })
        };
        let certificates = parsed(json!([row("one"), row("two")]));
        let text = text(&Overview { certificates, ..overview(parsed(json!([app("one"), app("two")]))) }, "/");
        assert_eq!(text.matches("<li>").count(), 1, "{text}");
        assert!([">*.shop.test<", ">one/prod<", ">two/prod<"].iter().all(|it| text.contains(it)), "{text}");
    }

    #[test]
    fn log_backup_is_reported_when_old_or_unproven() {
        let word = |last: u64, drill: u64| {
            let row = |days: u64| json!({ "id": "b", "event": 1, "at": 0, "age_ms": days * 86_400_000 });
            let backup: BackupStatus =
                parsed(json!({ "last": row(last), "drill": row(drill) })).expect("parsed");
            of_log_backup(&backup).map(|item| item.word).unwrap_or_default()
        };
        assert_eq!([word(1, 7), word(3, 7), word(1, 15)], ["", "old backup", "unproven"]);
    }
}
