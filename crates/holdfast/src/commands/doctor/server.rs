//! Checks of the server, and of the cluster as it sees it.

use super::{Finding, edges};
use crate::{context::Context, output::span};
use holdfast_api::{
    BackupStatus, BackupStoreRow, CertificateRow, CertificateState, ClientError, ClusterStatus, Code,
    Durability, NodeRow, RecoveryStatus, RouteRow, ViewRow, Whoami, routes,
};
use holdfast_rt::Clock as _;
use holdfast_types::{DurationMs, Timestamp, limits, microvm::Support, plan::CONNECTIONS_LIMITED};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

/// The maximum clock difference: leases are measured in seconds.
const CLOCK_SKEW_MAX: DurationMs = DurationMs::from_secs(2);
/// Shows whether the clock is synchronized.
const SET_CLOCK: &str = "timedatectl set-ntp true, on the machine whose clock is wrong";
/// A token that expires sooner needs attention; one with a short lifetime only in the last quarter of it.
const TOKEN_EXPIRY_WARNING: DurationMs = DurationMs::from_secs(7 * 24 * 3600);
/// The maximum age of a backup: two default intervals.
const BACKUP_AGE_MAX: DurationMs = DurationMs::from_secs(2 * 24 * 3600);
const STATUS: &str = "holdfast cluster status";

pub(super) async fn check(context: &Context, resolver: Option<SocketAddr>) -> Vec<Finding> {
    let client = &context.client;
    let began = holdfast_rt::SystemClock.now();
    let version = client.read(routes::VERSION, &[]).await;
    // That request may have gone on to another server.
    let server = client.server();
    let version = match version {
        Ok(version) => version,
        Err(error) => {
            let next = "holdfast status --server URL";
            return vec![Finding::attention("server", format!("{server}: {error}"), next)];
        }
    };
    let ended = holdfast_rt::SystemClock.now();
    let mut findings = vec![Finding::ok("server", format!("{server} answers, Holdfast {}", version.version))];
    findings.extend(version.at.map(|at| clock(at, began, ended)));
    let ready = client.read(routes::HEALTH_READY, &[]).await;
    let problem = ready.as_ref().map_or_else(|error| Some(error.to_string()), |ready| ready.reason.clone());
    findings.push(match (problem, ready) {
        (None, Ok(ready)) => Finding::ok("ready", format!("accepts writes, at event {}", ready.head)),
        (problem, _) => Finding::attention("ready", problem.unwrap_or_default(), STATUS),
    });
    // The clock of the times in its answers.
    let now = version.at.unwrap_or(ended);
    match client.read(routes::WHOAMI, &[]).await {
        Ok(who) => findings.push(token(&who, now)),
        Err(error) => {
            findings.push(Finding::attention("token", error.to_string(), "export HOLDFAST_TOKEN=…"));
            return findings;
        }
    }
    let cluster = client.read(routes::CLUSTER, &[]).await;
    findings.extend(permitted("members", cluster, |status| members(&status)));
    findings.extend(permitted("recovery", client.read(routes::BACKUPS, &[]).await, recovery));
    let rows = client.rows(routes::NODES, &[]).await;
    findings.extend(permitted("nodes", rows, |rows| {
        [nodes(&rows), links(&rows), firewalls(&rows), microvms(&rows)].concat()
    }));
    findings.extend(permitted("views", client.rows(routes::VIEWS, &[]).await, |rows| views(&rows)));
    match client.rows(routes::ROUTES, &[&context.org]).await {
        Err(error) if error.code() == Some(Code::NotFound) => {
            findings.push(Finding::skipped(
                "routes",
                format!("you have no org {}; name one with --org", context.org),
            ));
            return findings;
        }
        rows => findings.extend(permitted("routes", rows, |rows| app_routes(&rows))),
    }
    let rows = client.rows(routes::CERTIFICATES, &[&context.org]).await;
    findings.extend(permitted("certificates", rows, |rows| certificates(&rows, now)));
    match client.read(routes::BACKUP_STORE, &[&context.org]).await {
        Err(error) if error.code() == Some(Code::NotFound) => {}
        store => findings.extend(permitted("volumes", store, backup_store)),
    }
    findings.extend(edges::check(context, resolver).await);
    findings
}

/// Checks an answer, unless the token has no permission for it.
fn permitted<T>(
    check: &'static str,
    answer: Result<T, ClientError>,
    findings: impl FnOnce(T) -> Vec<Finding>,
) -> Vec<Finding> {
    match answer {
        Ok(answer) => findings(answer),
        Err(error) if error.code() == Some(Code::Forbidden) => {
            vec![Finding::skipped(check, "this token has no permission for this check")]
        }
        Err(error) => vec![Finding::attention(check, error.to_string(), STATUS)],
    }
}

/// Compares the clocks; the server's was read between `began` and `ended`.
fn clock(server: Timestamp, began: Timestamp, ended: Timestamp) -> Finding {
    let behind = server.since(ended);
    let ahead = began.since(server);
    if behind.max(ahead) <= CLOCK_SKEW_MAX {
        return Finding::ok("clock", "agrees with the server's");
    }
    let (by, how) = if behind > ahead { (behind, "behind") } else { (ahead, "ahead of") };
    let what = format!("this machine's clock is {} {how} the server's", span(by.roughly()));
    Finding::attention("clock", what, SET_CLOCK)
}

fn token(who: &Whoami, now: Timestamp) -> Finding {
    let role = serde_json::to_value(who.role).ok();
    let role = role.as_ref().and_then(|role| role.as_str()).unwrap_or("no role");
    let what = format!("{}, {role}", who.principal);
    let life = |end: Timestamp| {
        who.token.map_or(TOKEN_EXPIRY_WARNING.as_ms() * 4, |id| end.since(id.time()).as_ms())
    };
    let soon =
        |end: &Timestamp| *end < now.plus(DurationMs::from_ms(life(*end) / 4).min(TOKEN_EXPIRY_WARNING));
    let Some(end) = who.expires.filter(soon) else { return Finding::ok("token", what) };
    let next = match &who.member {
        Some(name) => format!("holdfast login {name} --replace"),
        None => {
            // A role on the cluster beside one on an org is the default, which needs no flags.
            let is_default = who.roles.iter().any(|row| row.on == holdfast_types::RoleScope::Cluster)
                && who.roles.len() > 1;
            let first = who.roles.iter().find(|row| row.role == who.role).filter(|_| !is_default);
            let flags = first.map(|row| format!(" {}", row.on.flags())).unwrap_or_default();
            format!("holdfast tokens create NAME --role {role}{flags}")
        }
    };
    Finding::attention("token", format!("{what}; it expires in {}", span(end.since(now))), next)
}

fn members(status: &ClusterStatus) -> Vec<Finding> {
    let mut findings = Vec::new();
    let leader = status.members.iter().find(|row| row.leads);
    if leader.is_none() || !status.quorum {
        let what = if status.database.is_some() {
            "no server can write"
        } else {
            "there is no leader with a quorum"
        };
        findings.push(Finding::attention("members", what, STATUS));
    }
    for row in &status.members {
        let is_off = row.clock_ahead_ms.is_some_and(|ms| ms.unsigned_abs() > limits::CLOCK_SKEW_MAX.as_ms());
        let (what, next) = match &row.trouble {
            Some(trouble) => (format!(": {trouble}"), if is_off { SET_CLOCK } else { STATUS }),
            None if row.short_of_space => (" is short of disk space".to_owned(), STATUS),
            None if row.fenced => (" is fenced".to_owned(), STATUS),
            None if row.api.is_empty() && status.members.len() > 1 => (
                " announces no address, so nodes and command lines cannot fail over to it".to_owned(),
                "restart that server with --listen 0.0.0.0:7070",
            ),
            None => continue,
        };
        findings.push(Finding::attention("members", format!("{}{what}", row.name), next));
    }
    if !status.apart.is_empty() {
        let what = format!("{} nodes hold plans of another log", status.apart.len());
        let next = "holdfast cluster adopt --reason \"…\" --explain";
        findings.push(Finding::attention("members", what, next));
    }
    if let (Some(leader), true) = (leader, findings.is_empty()) {
        let count = status.members.len();
        let epoch = status.epoch;
        findings.push(Finding::ok("members", format!("{count}, {} leads in epoch {epoch}", leader.name)));
    }
    if let Some(database) = &status.database {
        let what = format!("{}: {}", database.url, database.durability.describe());
        let next = "set synchronous_standby_names, or declare why not: holdfast cluster init --log-standby provider|none";
        let is_open = matches!(database.durability, Durability::Unprotected | Durability::Unknown);
        findings.push(Finding::judge("database", is_open, what, next));
    }
    findings.push(backups(status.backup.as_ref()));
    findings
}

fn backups(status: Option<&BackupStatus>) -> Finding {
    let Some(status) = status else {
        let next = "holdfast backups enable s3://BUCKET/PREFIX";
        return Finding::attention("backups", "there are none", next);
    };
    if let Some(failure) = status.failures.iter().find(|failure| failure.goes_on) {
        return Finding::attention("backups", format!("{} fails: {}", failure.step, failure.why), STATUS);
    }
    let next = "holdfast cluster backup";
    let Some(last) = &status.last else { return Finding::attention("backups", "there is none yet", next) };
    let age = DurationMs::from_ms(last.age_ms);
    let what = format!("the last one has event {} and is {} old", last.event, span(age));
    Finding::judge("backups", age > BACKUP_AGE_MAX, what, next)
}

fn recovery(status: RecoveryStatus) -> Vec<Finding> {
    let cost = crate::commands::backups::cost(&status);
    let mut problems = status.problems.into_iter();
    let Some(first) = problems.next() else { return vec![Finding::ok("recovery", cost)] };
    let first = Finding::attention("recovery", format!("{}; {cost}", first.what), first.hint);
    [first].into_iter().chain(problems.map(|it| Finding::attention("recovery", it.what, it.hint))).collect()
}

fn backup_store(store: BackupStoreRow) -> Vec<Finding> {
    if store.problems.is_empty() {
        return vec![Finding::ok("volumes", format!("{} backups in {}", store.backups, store.url))];
    }
    store.problems.into_iter().map(|it| Finding::attention("volumes", it.what, it.hint)).collect()
}

fn certificates(rows: &[CertificateRow], now: Timestamp) -> Vec<Finding> {
    let finding = |row: &CertificateRow| {
        let left = row.certificate.as_ref().map(|found| span(found.not_after.since(now).roughly()));
        let what = match row.state {
            CertificateState::Missing => "has no certificate".to_owned(),
            CertificateState::Expired => "has a certificate that has expired".to_owned(),
            CertificateState::Expiring => format!("has a certificate that expires in {}", left?),
            CertificateState::Valid if row.error.is_some() => format!("is not renewed, with {} left", left?),
            CertificateState::Valid | CertificateState::Unused => return None,
        };
        let why = row.error.as_ref().map(|error| format!(": {error}")).unwrap_or_default();
        Some(Finding::attention("certificates", format!("{} {what}{why}", row.name), "holdfast certs"))
    };
    let findings: Vec<Finding> = rows.iter().filter_map(finding).collect();
    if findings.is_empty() && !rows.is_empty() {
        vec![Finding::ok("certificates", format!("{} names, none expires soon", rows.len()))]
    } else {
        findings
    }
}

/// What `holdfast nodes` notes.
fn nodes(rows: &[NodeRow]) -> Vec<Finding> {
    let unknown = rows.iter().find_map(|row| row.unknown.as_ref());
    let mut findings = Vec::from_iter(unknown.map(|why| Finding::attention("nodes", why, STATUS)));
    for row in rows {
        let pressure = row.pressure.map(|reason| format!("it takes no new instances: {reason}"));
        findings.extend(
            row.fault().into_iter().chain(pressure).map(|what| {
                Finding::attention("nodes", format!("{}: {what}", row.name), "holdfast nodes list")
            }),
        );
        let unknown = row.unknown_volumes.iter();
        findings.extend(unknown.map(|what| Finding::attention("nodes", what, "holdfast volumes list")));
    }
    if rows.is_empty() {
        findings.push(Finding::attention("nodes", "there are none", "holdfast nodes join-token"));
    } else if findings.is_empty() {
        let ready = rows.iter().filter(|row| row.is_ready()).count();
        findings.push(Finding::ok("nodes", format!("{}, all online, {ready} ready", rows.len())));
    }
    findings
}

/// The overlay. What a node that is offline has reported is outdated.
fn links(rows: &[NodeRow]) -> Vec<Finding> {
    let online = rows.iter().filter(|row| !row.is_offline());
    let failed = online.clone().filter_map(|row| {
        let what = format!("{} has no overlay: {}", row.name, row.overlay_error.as_ref()?);
        Some(Finding::attention("overlay", what, "holdfast nodes list"))
    });
    let all: Vec<_> = online.flat_map(|row| row.links.iter().map(move |link| (&row.name, link))).collect();
    let down = all.iter().filter_map(|(from, link)| {
        let what = format!("{from} to {}: {}", link.peer, link.error.as_ref()?);
        Some(Finding::attention("overlay", what, "holdfast nodes list"))
    });
    let findings: Vec<Finding> = failed.chain(down).collect();
    if findings.is_empty() && !all.is_empty() {
        vec![Finding::ok("overlay", format!("{} links between hosts, all up", all.len()))]
    } else {
        findings
    }
}

/// Connections of instances that the firewalls of nodes have refused.
fn firewalls(rows: &[NodeRow]) -> Vec<Finding> {
    let finding = |row: &NodeRow, what: &str| {
        let next = if what.contains(CONNECTIONS_LIMITED) {
            "sysctl net.netfilter.nf_conntrack_max, on that node"
        } else {
            "holdfast agent --allow-service ADDRESS:PORT, on that node, if the app needs it"
        };
        Finding::attention("firewall", format!("{}: {what}", row.name), next)
    };
    let all = rows.iter().flat_map(|row| row.refused_connections.iter().map(move |what| (row, what)));
    all.map(|(row, what)| finding(row, what)).collect()
}

/// Which nodes can run microVMs, with one finding for those that say the same. Most clusters need none.
fn microvms(rows: &[NodeRow]) -> Vec<Finding> {
    let mut groups = BTreeMap::<String, Vec<&NodeRow>>::new();
    for (text, row) in rows.iter().filter_map(|row| Some((row.microvms_text()?, row))) {
        groups.entry(text).or_default().push(row);
    }
    let finding = |(text, rows): (String, Vec<&NodeRow>)| {
        let more = if rows.len() > 1 { format!(" and {} more", rows.len() - 1) } else { String::new() };
        let what = format!("{}{more}: {text}", rows[0].name);
        match rows[0].microvms {
            Some(Support::Kvm) => Finding::ok("microvms", what),
            Some(Support::Emulated) => Finding::attention(
                "microvms",
                format!("{what}, which is slow and promises no isolation"),
                "holdfast agent without --emulate-microvms, on a host with KVM",
            ),
            _ => Finding::skipped("microvms", what),
        }
    };
    groups.into_iter().map(finding).collect()
}

/// The routes of one org.
fn app_routes(rows: &[RouteRow]) -> Vec<Finding> {
    // All HTTP routes have the same problem if an edge has one.
    let closed: BTreeSet<&String> = rows.iter().filter_map(|row| row.why.as_ref()).collect();
    // What names no node is about a certificate, and is reported with those.
    let closed = closed.into_iter().filter(|why| why.starts_with("port ") || why.contains(" node "));
    let next = "ss -ltnp, or the edge's log, on that node";
    let closed = closed.map(|why| Finding::attention("routes", why, next));
    let covering = rows.iter().filter_map(|row| {
        let what = format!("{} of {}/{}: {}", row.label(), row.app, row.env, row.warning.as_ref()?);
        let next = "holdfast apply, with mode = \"http\" on this route or a certificate for its host alone";
        Some(Finding::attention("routes", what, next))
    });
    let mut findings: Vec<Finding> = closed.chain(covering).collect();
    if findings.is_empty() {
        findings.push(Finding::ok("routes", format!("{} in this org", rows.len())));
    }
    findings
}

fn views(rows: &[ViewRow]) -> Vec<Finding> {
    let quarantined = rows.iter().filter_map(|row| Some((&row.name, row.quarantined.as_ref()?)));
    let mut findings: Vec<Finding> = quarantined
        .map(|(name, why)| {
            let next = format!("holdfast views rebuild {name}");
            Finding::attention("views", format!("{name} is quarantined: {why}"), next)
        })
        .collect();
    if findings.is_empty() {
        let behind = rows.iter().map(|row| row.behind).max().unwrap_or(0);
        findings.push(Finding::ok("views", format!("{}, at most {behind} events behind", rows.len())));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::{super::Verdict, *};

    #[test]
    fn clock_skew_check_allows_for_round_trip_time() {
        let at = Timestamp::from_ms;
        let verdict = |server| clock(at(server), at(100_000), at(103_000)).verdict;
        assert_eq!(verdict(101_000), Verdict::Ok);
        assert_eq!(verdict(98_500), Verdict::Ok);
        assert_eq!(verdict(97_000), Verdict::Attention);
        assert_eq!(verdict(106_000), Verdict::Attention);
        assert!(clock(at(200_000), at(100_000), at(100_001)).what.contains("behind"));
    }

    #[test]
    fn warns_when_token_nears_expiry() {
        let hour = 3_600_000;
        let made = 1_000_000_000;
        let verdict = |life: u64, after: u64| {
            let who = Whoami {
                principal: "ann".into(),
                member: Some("ann".parse().expect("a name")),
                role: holdfast_api::TokenRole::Viewer,
                roles: Vec::new(),
                org: None,
                token: Some(holdfast_types::TokenId::from_parts(Timestamp::from_ms(made), 1)),
                expires: Some(Timestamp::from_ms(made + life)),
                cluster: String::new(),
            };
            let found = token(&who, Timestamp::from_ms(made + after));
            assert!(
                found.verdict == Verdict::Ok || found.next.as_deref() == Some("holdfast login ann --replace")
            );
            found.verdict
        };
        assert_eq!(verdict(12 * hour, hour), Verdict::Ok);
        assert_eq!(verdict(12 * hour, 10 * hour), Verdict::Attention);
        assert_eq!(verdict(90 * 24 * hour, 80 * 24 * hour), Verdict::Ok);
        assert_eq!(verdict(90 * 24 * hour, 84 * 24 * hour), Verdict::Attention);
    }

    #[test]
    fn warns_about_failing_or_stale_backups() {
        let made = |age_ms| holdfast_api::BackupRow {
            id: "b".into(),
            event: holdfast_types::EventId::new(7),
            at: Timestamp::ZERO,
            age_ms,
        };
        let status = BackupStatus { last: Some(made(1000)), ..BackupStatus::default() };
        assert_eq!(backups(Some(&status)).verdict, Verdict::Ok);
        let old = BackupStatus { last: Some(made(BACKUP_AGE_MAX.as_ms() + 1)), ..BackupStatus::default() };
        assert_eq!(backups(Some(&old)).verdict, Verdict::Attention);
        let failure = holdfast_api::BackupFailure {
            step: holdfast_types::BackupStep::Archive,
            why: "no space".into(),
            at: Timestamp::ZERO,
            goes_on: true,
        };
        let failing = BackupStatus { failures: vec![failure], ..status };
        assert!(backups(Some(&failing)).what.contains("no space"));
        assert_eq!(backups(None).verdict, Verdict::Attention);
    }
}
