//! Notification channels: queued alerts, validation, and the storage encoding of their event.

use crate::sim_cluster::{SimCluster, manifest, name};
use holdfast_domain::{
    BackupNote, Command, DeployCommand, DeployFailure, Event, NodeCommand, NodeHealth, Rejection,
    config::Author,
    webhooks::{Channel, ChannelApp, ChannelKind, WebhookCommand, WebhookEvent},
};
use holdfast_types::{AppId, BackupStep, DeployId, OrgId, WebhookId};

fn slack() -> Channel {
    Channel { kind: ChannelKind::Slack, target: vec![1, 2, 3].into() }
}

fn create(sim: &mut SimCluster, channel_name: &str, alerts: &[&str]) -> Result<WebhookId, Rejection> {
    let command = WebhookCommand::CreateChannel {
        org: sim.org,
        name: name(channel_name),
        url: "https://hooks.slack.example/…".into(),
        alerts: alerts.iter().map(|alert| (*alert).into()).collect(),
        channel: slack(),
        app: None,
    };
    match &sim.submit(Command::Webhook(command))?[0] {
        Event::Webhook(WebhookEvent::ChannelCreated { webhook, .. }) => Ok(*webhook),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_channel_gets_the_alerts_that_it_was_created_for() {
    let mut sim = SimCluster::new();
    // Before an upgrade is finalised there are no incidents, and the event is the alert.
    sim.state.format = 1;
    let node = sim.add_agent("one", 512);
    let all = create(&mut sim, "ops", &["deploy.failed", "backup.failed", "node.offline"]).expect("created");
    let backups = create(&mut sim, "backups", &["backup.failed"]).expect("created");

    sim.apply(manifest("shop", "1.5", &[("web", 1, 64)], None)).expect("applied");
    let deploy: DeployId = *sim.state.deploys.keys().next().expect("a deploy");
    let failure = DeployFailure::Deadline { waiting: "an instance".into() };
    sim.ok(Command::Deploy(DeployCommand::Fail { deploy, failure }));
    sim.ok(Command::Node(NodeCommand::SetHealth { node, health: NodeHealth::Offline }));
    sim.ok(Command::Node(NodeCommand::SetHealth { node, health: NodeHealth::Reachable }));
    sim.ok(Command::Backup(BackupNote::Failed { step: BackupStep::Backup, why: "gone".into() }));

    let waiting = |id: WebhookId| -> Vec<&str> {
        let kind = |event: &holdfast_types::EventId| sim.log[event.get() as usize - 1].event.kind();
        sim.state.webhooks.all[&id].waiting.iter().map(kind).collect()
    };
    assert_eq!(waiting(all), ["deploy.failed", "node.health_changed", "backup.failed"]);
    assert_eq!(waiting(backups), ["backup.failed"]);
}

#[test]
fn a_channel_gets_a_raised_alert_once() {
    use holdfast_domain::{Alert, SchedulerCommand};
    let mut sim = SimCluster::new();
    // Before an upgrade is finalised there are no incidents, and the event is the alert.
    sim.state.format = 1;
    let channel = create(&mut sim, "ops", &["drain.stuck"]).expect("created");
    for alert in [Alert::DrainStuck, Alert::DrainStuck, Alert::Suspicion] {
        sim.ok(Command::Scheduler(SchedulerCommand::Raise { alert, text: "why".into() }));
    }
    assert_eq!(sim.state.webhooks.all[&channel].waiting.len(), 1);
}

#[test]
fn rejects_unsupported_alerts_and_duplicate_names() {
    let mut sim = SimCluster::new();
    assert!(matches!(create(&mut sim, "ops", &["deploy.succeeded"]), Err(Rejection::Invalid { .. })));
    assert!(matches!(create(&mut sim, "ops", &[]), Err(Rejection::Invalid { .. })));
    let channel = create(&mut sim, "ops", &["node.offline"]).expect("created");
    let again = create(&mut sim, "ops", &["node.offline"]);
    assert!(matches!(again, Err(Rejection::NameTaken { what: "notification channel", .. })));

    let confirmed = sim.confirmed(&[]);
    let events = sim.ok(Command::Webhook(WebhookCommand::DeleteChannel { webhook: channel, confirmed }));
    assert!(
        matches!(&events[0], Event::ActionConfirmed { act, target, .. } if act == "channels delete" && target == "ops")
    );
    assert!(sim.state.webhooks.all.is_empty());
}

fn create_for_shop(sim: &mut SimCluster) -> Result<Vec<Event>, Rejection> {
    sim.submit(Command::Webhook(WebhookCommand::CreateChannel {
        org: sim.org,
        name: name("team"),
        url: "https://hooks.slack.example/…".into(),
        alerts: vec!["deploy.failed".into()],
        channel: slack(),
        app: Some(name("shop")),
    }))
}

fn create_heartbeat(sim: &mut SimCluster, channel_name: &str) -> Result<Vec<Event>, Rejection> {
    sim.submit(Command::Webhook(WebhookCommand::CreateHeartbeat {
        org: sim.org,
        name: name(channel_name),
        url: "https://hc.example/…".into(),
        target: vec![1].into(),
    }))
}

#[test]
fn channel_of_an_app_follows_the_name_of_that_app() {
    let mut sim = SimCluster::new();
    sim.add_agent("one", 512);
    let shop = || manifest("shop", "1.5", &[("web", 1, 64)], None);
    assert!(create_for_shop(&mut sim).is_err(), "the app must exist");

    sim.apply(shop()).expect("applied");
    create_for_shop(&mut sim).expect("created");
    let key = (sim.org, name("shop"));
    let channel = sim.state.webhooks.channels[&(sim.org, name("team"))];
    let first = sim.state.app_names[&key];
    assert_eq!(sim.state.webhooks.all[&channel].app(), Some(first));

    sim.delete_app(first).expect("deleted");
    sim.apply(manifest("blog", "1.5", &[("web", 1, 64)], None)).expect("applied");
    assert_eq!(sim.state.webhooks.all[&channel].app(), Some(first), "it does not widen to other apps");

    sim.apply(shop()).expect("applied");
    let second = sim.state.app_names[&key];
    assert_ne!(first, second);
    assert_eq!(sim.state.webhooks.all[&channel].app(), Some(second));
}

#[test]
fn one_event_proves_a_commit_for_all_heartbeats() {
    let mut sim = SimCluster::new();
    let prove = Command::Webhook(WebhookCommand::ProveCommit);
    assert!(sim.submit(prove.clone()).is_err(), "nothing is written without a heartbeat");

    for channel_name in ["a", "b", "c", "d"] {
        create_heartbeat(&mut sim, channel_name).expect("created");
    }
    assert!(create_heartbeat(&mut sim, "e").is_err(), "an org has at most four");
    assert_eq!(sim.ok(prove).len(), 1);

    let (webhook, _) = sim.state.webhooks.heartbeats().next().expect("a heartbeat");
    sim.ok(Command::Webhook(WebhookCommand::Test { webhook }));
    assert!(sim.state.webhooks.all[&webhook].waiting.is_empty(), "a ping is never queued");
}

#[test]
fn only_a_signed_channel_has_a_key() {
    let mut sim = SimCluster::new();
    let webhook = create(&mut sim, "ops", &["node.offline"]).expect("created");
    let refused = sim.submit(Command::Webhook(WebhookCommand::ChangeKey { webhook }));
    assert!(matches!(refused, Err(Rejection::Invalid { .. })));
}

#[test]
fn new_kinds_and_limits_wait_for_version_1_1() {
    assert!(events().iter().all(|event| event.feature().is_none()));
    assert!(events_of_1_1().iter().all(|event| event.feature().is_some()));
}

/// The events of channels that version 1.0 cannot read.
pub fn events_of_1_1() -> Vec<Event> {
    let webhook = WebhookId::from_u128(30);
    let app = ChannelApp { name: name("shop"), id: AppId::from_u128(3) };
    let mut events =
        vec![WebhookEvent::ChannelLimited { webhook, app }, WebhookEvent::CommitProven { webhook }];
    for kind in [ChannelKind::Email, ChannelKind::Ntfy, ChannelKind::Heartbeat] {
        events.push(WebhookEvent::ChannelCreated {
            webhook,
            org: OrgId::from_u128(2),
            by: Author::Platform,
            name: name("ops"),
            url: "https://a.example/…".into(),
            alerts: Vec::new(),
            channel: Channel { kind, ..slack() },
        });
    }
    events.into_iter().map(Event::Webhook).collect()
}

/// The events of channels.
pub fn events() -> Vec<Event> {
    let created = WebhookEvent::ChannelCreated {
        webhook: WebhookId::from_u128(30),
        org: OrgId::from_u128(2),
        by: Author::Platform,
        name: name("ops"),
        url: "https://hooks.slack.example/…".into(),
        alerts: vec!["node.offline".into()],
        channel: slack(),
    };
    vec![Event::Webhook(created)]
}
