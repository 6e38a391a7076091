//! Certificates: which one a host is served with, what time does to them, and the stored form of their events.

use crate::{
    codec::{envelopes, is_still_read},
    world::{World, manifest, name},
};
use holdfast_domain::{
    Command, Envelope, Event, Rejection,
    certificates::{Age, Certificate, CertificateCommand, CertificateEvent, is_untidy},
    node_plans::edge_plan,
    routes::ports::closed,
    webhooks::{Channel, ChannelKind, WebhookCommand},
};
use holdfast_types::{
    Digest, DurationMs, HostPattern, OrgId, Timestamp,
    certificate::{Cause, Facts, Failure, Ledger, Renewal, Try},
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

fn print(number: u8) -> Digest {
    Digest::from_sha256([number; 32])
}

fn certificate(number: u8, names: &[&str], from: Timestamp, lifetime: u64) -> Arc<Certificate> {
    let facts = Facts {
        fingerprint: print(number),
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

fn route(world: &mut World, app: &str, host: &str) {
    let mut declared = manifest(app, "1", &[("web", 1, 64)], Some(host));
    declared.routes[0].mode = Some(RouteMode::Http);
    world.apply(declared).expect("applied");
}

fn shop() -> World {
    let mut world = World::new();
    route(&mut world, "shop", SHOP);
    world
}

/// Runs a command; the plan of edges must not change without a new generation.
fn run(world: &mut World, command: CertificateCommand) -> Result<Vec<&'static str>, Rejection> {
    let before = edge_plan(&world.state, "log");
    let events = world.submit(Command::Certificate(command))?;
    let after = edge_plan(&world.state, "log");
    assert!(after == before || after.generation > before.generation, "{events:?}");
    Ok(events.iter().map(Event::kind).collect())
}

pub fn upload(world: &mut World, number: u8, names: &[&str], lifetime: u64) {
    let (org, certificate) = (world.org, certificate(number, names, world.now, lifetime));
    run(world, CertificateCommand::Upload { org, certificate }).expect("uploaded");
}

fn record(world: &mut World, event: CertificateEvent) -> Vec<&'static str> {
    run(world, CertificateCommand::Record(event)).expect("never refused")
}

fn issue(world: &mut World, number: u8, lifetime: u64) {
    let (org, certificate) = (world.org, certificate(number, &[SHOP], world.now, lifetime));
    record(world, CertificateEvent::Issued { org, host: host(SHOP), certificate, renewal: Arc::default() });
}

fn after(world: &mut World, span: DurationMs) -> Vec<&'static str> {
    world.wait(span);
    let kinds = run(world, CertificateCommand::Tidy).expect("never refused");
    if is_untidy(&world.state, world.now) {
        return [kinds, after(world, days(0))].concat();
    }
    kinds
}

fn served(world: &World, name: &str) -> Option<Digest> {
    edge_plan(&world.state, "log").certificates.get(&host(name)).cloned()
}

fn why(world: &World) -> Option<String> {
    closed(&world.state, &world.observed, world.state.routes.values().next().expect("a route"))
}

#[test]
fn an_uploaded_certificate_is_served_while_it_is_valid_and_then_acme_takes_over() {
    let mut world = shop();
    let org = world.org;
    issue(&mut world, 1, 90);
    upload(&mut world, 2, &["*.acme.example"], 30);
    assert_eq!(served(&world, SHOP), Some(print(2)));
    assert!(!world.state.needs_acme(org, &host(SHOP)));
    let renew = CertificateCommand::Renew { org, host: host(SHOP) };
    assert!(run(&mut world, renew.clone()).expect_err("uploaded").to_string().contains("upload a newer one"));

    route(&mut world, "deep", "a.b.acme.example");
    assert_eq!(served(&world, "a.b.acme.example"), None, "a wildcard is one label");
    assert_eq!(after(&mut world, days(30)), ["certificate.expired"]);
    assert_eq!(served(&world, SHOP), Some(print(1)));
    assert_eq!(run(&mut world, renew).expect("wanted again"), ["certificate.requested"]);

    // The clock was wrong.
    world.now = world.now.minus(days(30));
    assert_eq!(after(&mut world, days(0)), ["certificate.valid"]);
    assert_eq!(served(&world, SHOP), Some(print(2)));
}

#[test]
fn an_upload_replaces_earlier_ones_name_by_name_and_is_deleted_as_a_whole() {
    let mut world = shop();
    route(&mut world, "blog", "blog.acme.example");
    upload(&mut world, 3, &["*.acme.example"], 90);
    upload(&mut world, 1, &["blog.acme.example", SHOP], 90);
    upload(&mut world, 2, &[SHOP], 90);
    assert_eq!([SHOP, "blog.acme.example"].map(|name| served(&world, name)), [2, 1].map(|n| Some(print(n))));
    let delete = |world: &World, org| CertificateCommand::Delete {
        org,
        fingerprint: print(1),
        confirmed: world.confirmed(&[]),
    };
    let (foreign, own) = (delete(&world, OrgId::from_u128(99)), delete(&world, world.org));
    assert!(matches!(run(&mut world, foreign), Err(Rejection::NotFound { .. })));
    assert_eq!(run(&mut world, own).expect("deleted"), ["act.confirmed", "certificate.deleted"]);
    assert_eq!(served(&world, "blog.acme.example"), Some(print(3)));
    upload(&mut world, 4, &["*.acme.example"], 90);
    assert_eq!(served(&world, SHOP), Some(print(4)), "a wildcard replaces what it covers");
}

#[test]
fn a_certificate_outlives_its_route_until_it_expires() {
    let mut world = shop();
    let (org, sealed) = (world.org, Some(vec![1].into()));
    issue(&mut world, 1, 6);
    record(&mut world, CertificateEvent::OrderStored { org, host: host(SHOP), sealed });
    world.delete_env(world.env("shop", "prod")).expect("deleted");
    assert_eq!(after(&mut world, days(1)), ["certificate.order_stored"]);
    assert_eq!(served(&world, SHOP), None);
    let late = CertificateEvent::Scheduled { org, host: host(SHOP), renewal: failed("late") };
    assert!(record(&mut world, late).is_empty());

    route(&mut world, "shop", SHOP);
    assert_eq!(served(&world, SHOP), Some(print(1)));
    world.delete_env(world.env("shop", "prod")).expect("deleted");
    assert_eq!(after(&mut world, days(5)), ["certificate.expired", "certificate.dropped"]);
    assert_eq!(world.state.certificates, Default::default());
}

#[test]
fn a_challenge_that_is_not_withdrawn_ends_by_itself() {
    let mut world = shop();
    let (org, key_authorization) = (world.org, Some("token.thumbprint".to_owned()));
    record(&mut world, CertificateEvent::Challenged { org, host: host(SHOP), key_authorization });
    assert!(after(&mut world, DurationMs::from_secs(1)).is_empty());
    assert_eq!(edge_plan(&world.state, "log").challenges[0].key_authorization, "token.thumbprint");
    assert_eq!(after(&mut world, holdfast_domain::CHALLENGE_KEPT), ["certificate.challenge_withdrawn"]);
    assert!(edge_plan(&world.state, "log").challenges.is_empty());
}

#[test]
fn a_route_says_why_it_has_no_valid_certificate_and_channels_are_warned_before() {
    let mut world = shop();
    let (org, channel) = (world.org, Channel { kind: ChannelKind::Slack, target: vec![1].into() });
    let (url, alerts) = ("https://chat.example/…".into(), vec!["certificate.expiring".into()]);
    world.ok(Command::Webhook(WebhookCommand::CreateChannel {
        org,
        name: name("ops"),
        url,
        alerts,
        channel,
    }));
    let alerts = |world: &World| world.state.webhooks.all.values().map(|it| it.waiting.len()).sum::<usize>();
    assert!(why(&world).expect("none yet").contains("being ordered"));
    record(&mut world, CertificateEvent::Scheduled { org, host: host(SHOP), renewal: failed("no address") });
    assert_eq!(why(&world).as_deref(), Some("no certificate yet: no address"));

    issue(&mut world, 1, 6);
    upload(&mut world, 2, &["unused.example"], 6);
    after(&mut world, days(4));
    assert_eq!((why(&world), alerts(&world)), (None, 0), "renewal is just due");
    after(&mut world, days(1));
    assert_eq!((why(&world), alerts(&world)), (None, 1), "only of what is served");
    after(&mut world, days(1));
    world.observed.is_acme_off = true;
    let why = why(&world).expect("expired");
    assert!(why.contains("expired at") && why.contains("--acme-directory off"), "{why}");
    assert_eq!((served(&world, SHOP), alerts(&world)), (Some(print(1)), 2));
}

/// One of each kind.
pub fn events() -> Vec<Event> {
    use CertificateEvent as E;
    let (org, host, at) = (OrgId::from_u128(2), || host(SHOP), Timestamp::from_ms(1_800_000_000_000));
    let (certificate, sealed) = (|| certificate(1, &[SHOP], at, 90), || Some(vec![4, 5].into()));
    let aged = |age| E::Aged { org, fingerprint: print(1), not_after: at, age, serves: Some(host()) };
    let all = [
        E::Uploaded { org, certificate: certificate() },
        E::Deleted { org, fingerprint: print(1) },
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

/// Written when certificates came to format 4.
#[test]
fn what_format_4_wrote_of_certificates_is_still_read() {
    let is_theirs = |envelope: &Envelope| matches!(envelope.event, Event::Certificate(_));
    let began: Vec<Envelope> = envelopes().into_iter().filter(is_theirs).collect();
    assert_eq!(is_still_read("events-v4-certificates", &began), [57].into());
}
