//! Notification channels: which alerts wait for them, what is refused, and the stored form of their event.

use crate::{
    codec::{envelopes, is_still_read},
    world::{World, image, manifest, name},
};
use holdfast_domain::{
    BackupNote, BackupStep, Command, DeployCommand, DeployFailure, Envelope, Event, NodeCommand, NodeHealth,
    Rejection,
    config::Who,
    webhooks::{Channel, ChannelKind, WebhookCommand, WebhookEvent},
};
use holdfast_types::{ByteSize, DeployId, OrgId, WebhookId, plan::NodeRole};

fn slack() -> Channel {
    Channel { kind: ChannelKind::Slack, target: vec![1, 2, 3].into() }
}

fn create(world: &mut World, called: &str, alerts: &[&str]) -> Result<WebhookId, Rejection> {
    let command = WebhookCommand::CreateChannel {
        org: world.org,
        name: name(called),
        url: "https://hooks.slack.example/…".into(),
        alerts: alerts.iter().map(|alert| (*alert).into()).collect(),
        channel: slack(),
    };
    match &world.submit(Command::Webhook(command))?[0] {
        Event::Webhook(WebhookEvent::ChannelCreated { webhook, .. }) => Ok(*webhook),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_channel_gets_the_alerts_that_it_was_created_for() {
    let mut world = World::new();
    let node = world.node("one", &[NodeRole::Agent], ByteSize::from_mib(512));
    let all =
        create(&mut world, "ops", &["deploy.failed", "backup.failed", "node.offline"]).expect("created");
    let backups = create(&mut world, "backups", &["backup.failed"]).expect("created");

    world.ok(Command::Deploy(DeployCommand::Apply {
        org: world.org,
        env: name("prod"),
        manifest: Box::new(manifest("shop", "1.5", &[("web", 1, 64)], None)),
        image: image("registry.test/shop:1.5"),
        ports: Default::default(),
    }));
    let deploy: DeployId = *world.state.deploys.keys().next().expect("a deploy");
    let failure = DeployFailure::Deadline { waiting: "an instance".into() };
    world.ok(Command::Deploy(DeployCommand::Fail { deploy, failure }));
    world.ok(Command::Node(NodeCommand::SetHealth { node, health: NodeHealth::Offline }));
    world.ok(Command::Node(NodeCommand::SetHealth { node, health: NodeHealth::Reachable }));
    world.ok(Command::Backup(BackupNote::Failed { step: BackupStep::Backup, why: "gone".into() }));

    let waiting = |id: WebhookId| -> Vec<&str> {
        let kind = |event: &holdfast_types::EventId| world.log[event.get() as usize - 1].event.kind();
        world.state.webhooks.all[&id].waiting.iter().map(kind).collect()
    };
    assert_eq!(waiting(all), ["deploy.failed", "node.health_changed", "backup.failed"]);
    assert_eq!(waiting(backups), ["backup.failed"]);
}

#[test]
fn a_channel_gets_a_raised_alert_once() {
    use holdfast_domain::{Alert, SchedulerCommand};
    let mut world = World::new();
    let channel = create(&mut world, "ops", &["drain.stuck"]).expect("created");
    for alert in [Alert::DrainStuck, Alert::DrainStuck, Alert::Suspicion] {
        world.ok(Command::Scheduler(SchedulerCommand::Raise { alert, text: "why".into() }));
    }
    assert_eq!(world.state.webhooks.all[&channel].waiting.len(), 1);
}

#[test]
fn what_a_channel_cannot_report_and_names_in_use_are_refused() {
    let mut world = World::new();
    assert!(matches!(create(&mut world, "ops", &["deploy.succeeded"]), Err(Rejection::Invalid { .. })));
    assert!(matches!(create(&mut world, "ops", &[]), Err(Rejection::Invalid { .. })));
    let channel = create(&mut world, "ops", &["node.offline"]).expect("created");
    let again = create(&mut world, "ops", &["node.offline"]);
    assert!(matches!(again, Err(Rejection::NameTaken { what: "notification channel", .. })));
    world.state.format = 2;
    assert_eq!(create(&mut world, "other", &["node.offline"]), Err(Rejection::NotUpgraded));

    let confirmed = world.confirmed(&[]);
    let events = world.ok(Command::Webhook(WebhookCommand::DeleteChannel { webhook: channel, confirmed }));
    assert!(
        matches!(&events[0], Event::ActConfirmed { act, target, .. } if act == "channels delete" && target == "ops")
    );
    assert!(world.state.webhooks.all.is_empty());
}

/// What only members that read format 3 are sent.
pub fn events() -> Vec<Event> {
    let created = WebhookEvent::ChannelCreated {
        webhook: WebhookId::from_u128(30),
        org: OrgId::from_u128(2),
        by: Who::Platform,
        name: name("ops"),
        url: "https://hooks.slack.example/…".into(),
        alerts: vec!["node.offline".into()],
        channel: slack(),
    };
    vec![Event::Webhook(created)]
}

/// Written when format 3 began.
#[test]
fn what_format_3_began_with_is_still_read() {
    let theirs = events();
    let began: Vec<Envelope> =
        envelopes().into_iter().filter(|envelope| theirs.contains(&envelope.event)).collect();
    assert_eq!(began.len(), theirs.len());
    is_still_read("events-v3", &began);
}
