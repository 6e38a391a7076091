//! Notification channels: queued alerts, validation, and the storage encoding of their event.

use crate::sim_cluster::{SimCluster, manifest, name};
use holdfast_domain::{
    BackupNote, Command, DeployCommand, DeployFailure, Event, NodeCommand, NodeHealth, Rejection,
    config::Author,
    webhooks::{Channel, ChannelKind, WebhookCommand, WebhookEvent},
};
use holdfast_types::{BackupStep, DeployId, OrgId, WebhookId};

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
    };
    match &sim.submit(Command::Webhook(command))?[0] {
        Event::Webhook(WebhookEvent::ChannelCreated { webhook, .. }) => Ok(*webhook),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_channel_gets_the_alerts_that_it_was_created_for() {
    let mut sim = SimCluster::new();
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
