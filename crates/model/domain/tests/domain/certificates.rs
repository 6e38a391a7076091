//! Certificates: selection for a host, expiry, and the storage encoding of their events.

use crate::sim_cluster::{SimCluster, confirmed, kinds, manifest, name};
use holdfast_domain::{
    Command, Event, Rejection, Subject,
    certificates::{Age, Certificate, CertificateCommand, CertificateEvent, NO_ORG, needs_cleanup},
    node_plans::edge_plan,
    plan::closed_routes::closed,
    webhooks::{Channel, ChannelKind, WebhookCommand},
};
use holdfast_golden::assert_wording;
use holdfast_types::{
    Digest, DurationMs, HostPattern, OrgId, Timestamp,
    certificate::{Cause, Facts, Failure, Ledger, Renewal, Try},
    env_fault::{ClosureCause, EnvFault},
    manifest::RouteMode,
};
use std::sync::Arc;

const SHOP: &str = "shop.acme.example";

fn days(count: u64) -> DurationMs {
    DurationMs::from_secs(count * 86_400)
}

fn host(text: &str) -> HostPattern {
    text.parse().expect("a host")
}

fn fingerprint(number: u8) -> Digest {
    Digest::from_sha256([number; 32])
}

pub fn certificate(number: u8, names: &[&str], from: Timestamp, lifetime: u64) -> Arc<Certificate> {
    let facts = Facts {
        fingerprint: fingerprint(number),
        names: names.iter().map(|name| host(name)).collect(),
        issuer: "Test CA".into(),
        not_before: from,
        not_after: from.plus(days(lifetime)),
        renewal_id: None,
    };
    Arc::new(Certificate { facts, chain: "PEM".into(), sealed: vec![1, 2, 3].into() })
}

fn failed(message: &str) -> Arc<Renewal> {
    let failure = Some(Failure { cause: Cause::Dns, message: message.into() });
    let last_try = Some(Try { at: Timestamp::from_ms(7), directory: "https://ca.test/dir".into(), failure });
    Arc::new(Renewal { last_try, failures: 1, ..Renewal::default() })
}

fn route(sim: &mut SimCluster, app: &str, host: &str) {
    let mut declared = manifest(app, "1", &[("web", 1, 64)], Some(host));
    declared.routes[0].mode = Some(RouteMode::Http);
    sim.apply(declared).expect("applied");
}

fn shop() -> SimCluster {
    let mut sim = SimCluster::new();
    route(&mut sim, "shop", SHOP);
    sim
}

/// Runs a command; the plan of edges must not change without a new generation.
fn run(sim: &mut SimCluster, command: CertificateCommand) -> Result<Vec<&'static str>, Rejection> {
    let before = edge_plan(&sim.state, "log");
    let events = sim.submit(Command::Certificate(command))?;
    let after = edge_plan(&sim.state, "log");
    assert!(after == before || after.generation > before.generation, "{events:?}");
    Ok(kinds(&events))
}

pub fn upload(sim: &mut SimCluster, number: u8, names: &[&str], lifetime: u64) {
    let org = sim.org;
    let certificate = certificate(number, names, sim.now, lifetime);
    run(sim, CertificateCommand::Upload { org, certificate }).expect("uploaded");
}

fn record(sim: &mut SimCluster, event: CertificateEvent) -> Vec<&'static str> {
    run(sim, CertificateCommand::Record(event)).expect("never refused")
}

fn issue(sim: &mut SimCluster, number: u8, lifetime: u64) {
    let org = sim.org;
    let certificate = certificate(number, &[SHOP], sim.now, lifetime);
    record(sim, CertificateEvent::Issued { org, host: host(SHOP), certificate, renewal: Arc::default() });
}

fn after(sim: &mut SimCluster, span: DurationMs) -> Vec<&'static str> {
    sim.wait(span);
    let emitted = run(sim, CertificateCommand::Tidy).expect("never refused");
    if needs_cleanup(&sim.state, sim.now) {
        return [emitted, after(sim, days(0))].concat();
    }
    emitted
}

fn served(sim: &SimCluster, name: &str) -> Option<Digest> {
    edge_plan(&sim.state, "log").certificates.get(&host(name)).cloned()
}

fn why(sim: &SimCluster) -> Option<String> {
    closed(&sim.state, &sim.observed, sim.state.routes.values().next().expect("a route"))
}

#[test]
fn uploaded_certificate_is_served_until_expiry_then_acme() {
    let mut sim = shop();
    let org = sim.org;
    issue(&mut sim, 1, 90);
    upload(&mut sim, 2, &["*.acme.example"], 30);
    assert_eq!(served(&sim, SHOP), Some(fingerprint(2)));
    assert!(!sim.state.needs_acme(org, &host(SHOP)));
    let renew = CertificateCommand::Renew { org, host: host(SHOP) };
    assert_refused!(run(&mut sim, renew.clone()), "renewal of an upload");

    route(&mut sim, "deep", "a.b.acme.example");
    assert_eq!(served(&sim, "a.b.acme.example"), None, "a wildcard is one label");
    assert_eq!(after(&mut sim, days(30)), ["certificate.expired"]);
    assert_eq!(served(&sim, SHOP), Some(fingerprint(1)));
    assert_eq!(run(&mut sim, renew).expect("wanted again"), ["certificate.requested"]);

    // The clock was wrong.
    sim.now = sim.now.minus(days(30));
    assert_eq!(after(&mut sim, days(0)), ["certificate.valid"]);
    assert_eq!(served(&sim, SHOP), Some(fingerprint(2)));
}

#[test]
fn upload_replaces_per_name_and_is_deleted_whole() {
    let mut sim = shop();
    route(&mut sim, "blog", "blog.acme.example");
    upload(&mut sim, 3, &["*.acme.example"], 90);
    upload(&mut sim, 1, &["blog.acme.example", SHOP], 90);
    upload(&mut sim, 2, &[SHOP], 90);
    assert_eq!(served(&sim, SHOP), Some(fingerprint(2)));
    assert_eq!(served(&sim, "blog.acme.example"), Some(fingerprint(1)));
    let delete =
        |org| CertificateCommand::Delete { org, fingerprint: fingerprint(1), confirmed: confirmed("") };
    let foreign = delete(OrgId::from_u128(99));
    let own = delete(sim.org);
    assert!(matches!(run(&mut sim, foreign), Err(Rejection::NotFound { .. })));
    assert_eq!(run(&mut sim, own).expect("deleted"), ["action.confirmed", "certificate.deleted"]);
    assert_eq!(served(&sim, "blog.acme.example"), Some(fingerprint(3)));
    upload(&mut sim, 4, &["*.acme.example"], 90);
    assert_eq!(served(&sim, SHOP), Some(fingerprint(4)), "a wildcard replaces what it covers");
}

#[test]
fn a_certificate_outlives_its_route_until_it_expires() {
    let mut sim = shop();
    let org = sim.org;
    let sealed = Some(vec![1].into());
    issue(&mut sim, 1, 6);
    record(&mut sim, CertificateEvent::OrderStored { org, host: host(SHOP), sealed });
    sim.delete_env(sim.env("shop", "prod")).expect("deleted");
    assert_eq!(after(&mut sim, days(1)), ["certificate.order_stored"]);
    assert_eq!(served(&sim, SHOP), None);
    let late = CertificateEvent::Scheduled { org, host: host(SHOP), renewal: failed("late") };
    assert!(record(&mut sim, late).is_empty());

    route(&mut sim, "shop", SHOP);
    assert_eq!(served(&sim, SHOP), Some(fingerprint(1)));
    sim.delete_env(sim.env("shop", "prod")).expect("deleted");
    assert_eq!(after(&mut sim, days(5)), ["certificate.expired", "certificate.dropped"]);
    assert_eq!(sim.state.certificates, Default::default());
}

#[test]
fn unwithdrawn_challenge_expires() {
    let mut sim = shop();
    let org = sim.org;
    let key_authorization = Some("token.thumbprint".to_owned());
    record(&mut sim, CertificateEvent::Challenged { org, host: host(SHOP), key_authorization });
    assert!(after(&mut sim, DurationMs::from_secs(1)).is_empty());
    assert_eq!(edge_plan(&sim.state, "log").challenges[0].key_authorization, "token.thumbprint");
    assert_eq!(after(&mut sim, holdfast_domain::CHALLENGE_TTL), ["certificate.challenge_withdrawn"]);
    assert!(edge_plan(&sim.state, "log").challenges.is_empty());
}

#[test]
fn route_explains_missing_certificate_and_alerts_early() {
    let mut sim = shop();
    // Before an upgrade is finalised there are no incidents, and the event is the alert.
    sim.state.format = 1;
    let org = sim.org;
    let channel = Channel { kind: ChannelKind::Slack, target: vec![1].into() };
    let url = "https://chat.example/…".into();
    let alerts = vec!["certificate.expiring".into()];
    sim.ok(Command::Webhook(WebhookCommand::CreateChannel {
        org,
        name: name("ops"),
        url,
        alerts,
        channel,
        app: None,
    }));
    let alerts = |sim: &SimCluster| sim.state.webhooks.all.values().map(|it| it.waiting.len()).sum::<usize>();
    let lines = sim.explain(sim.env("shop", "prod"));
    let cause = lines.iter().find_map(|line| match &line.fault {
        EnvFault::RouteClosed { causes, .. } => Some(causes[0].cause),
        _ => None,
    });
    assert_eq!(cause, Some(ClosureCause::CertificateOrdered), "{lines:?}");
    record(&mut sim, CertificateEvent::Scheduled { org, host: host(SHOP), renewal: failed("no address") });
    assert_eq!(why(&sim).as_deref(), Some("no certificate yet: no address"));

    issue(&mut sim, 1, 6);
    upload(&mut sim, 2, &["unused.example"], 6);
    after(&mut sim, days(4));
    assert_eq!((why(&sim), alerts(&sim)), (None, 0), "renewal is just due");
    after(&mut sim, days(1));
    assert_eq!((why(&sim), alerts(&sim)), (None, 1), "only of what is served");
    after(&mut sim, days(1));
    sim.observed.is_acme_off = true;
    let why = why(&sim).expect("expired");
    assert_wording!("expired without ACME", why);
    assert_eq!((served(&sim, SHOP), alerts(&sim)), (Some(fingerprint(1)), 2));
}

fn name_console(sim: &mut SimCluster, name: Option<&str>) -> Vec<&'static str> {
    record(sim, CertificateEvent::ConsoleNamed { host: name.map(host) })
}

#[test]
fn edges_get_no_certificate_for_the_consoles_name() {
    let mut sim = shop();
    issue(&mut sim, 1, 90);
    assert_eq!(name_console(&mut sim, Some(SHOP)), ["certificate.console_named"]);
    assert!(name_console(&mut sim, Some(SHOP)).is_empty());
    assert!(sim.state.needs_acme(NO_ORG, &host(SHOP)) && !sim.state.needs_acme(sim.org, &host(SHOP)));
    assert_eq!(served(&sim, SHOP), None, "the route had the name before");

    let certificate = certificate(2, &[SHOP], sim.now, 90);
    let issued =
        CertificateEvent::Issued { org: NO_ORG, host: host(SHOP), certificate, renewal: Arc::default() };
    assert_eq!(issued.subject(), Subject::Cluster);
    assert_eq!(record(&mut sim, issued), ["certificate.issued"]);
    let in_use: Vec<_> =
        sim.state.certificates_in_use().map(|(.., found)| found.facts().fingerprint.clone()).collect();
    assert_eq!(in_use, [fingerprint(2)]);
    assert_eq!(sim.state.served_certificates().count(), 0);

    name_console(&mut sim, None);
    assert_eq!(served(&sim, SHOP), Some(fingerprint(1)), "the route gets its own again");
}

/// The events of the console's name.
pub fn events_of_console() -> Vec<Event> {
    vec![Event::Certificate(CertificateEvent::ConsoleNamed { host: Some(host("console.example")) })]
}

/// One of each kind.
pub fn events() -> Vec<Event> {
    use CertificateEvent as E;
    let org = OrgId::from_u128(2);
    let host = || host(SHOP);
    let at = Timestamp::from_ms(1_800_000_000_000);
    let certificate = || certificate(1, &[SHOP], at, 90);
    let sealed = || Some(vec![4, 5].into());
    let aged = |age| E::Aged { org, fingerprint: fingerprint(1), not_after: at, age, serves: Some(host()) };
    let all = [
        E::Uploaded { org, certificate: certificate() },
        E::Deleted { org, fingerprint: fingerprint(1) },
        E::Requested { org, host: host() },
        E::Issued { org, host: host(), certificate: certificate(), renewal: Arc::default() },
        E::Scheduled { org, host: host(), renewal: Arc::default() },
        E::Scheduled { org, host: host(), renewal: failed("no address") },
        E::OrderStored { org, host: host(), sealed: sealed() },
        E::Challenged { org, host: host(), key_authorization: Some("token.thumbprint".into()) },
        E::Challenged { org, host: host(), key_authorization: None },
        aged(Age::Valid),
        aged(Age::Expiring),
        aged(Age::Expired),
        E::Dropped { org, host: host() },
        E::AccountStored { directory: "https://ca.test/dir".into(), sealed: sealed() },
        E::LimitsUsed { spent: Ledger([("orders".to_owned(), at)].into()) },
    ];
    all.map(Event::Certificate).into()
}
