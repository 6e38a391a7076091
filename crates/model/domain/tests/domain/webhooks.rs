//! Webhooks: queued deliveries, their order, and deliveries that never succeed.

use crate::{
    config::{Fixture, set},
    sim_cluster::{confirmed, name},
};
use holdfast_domain::{
    Actor, Command, Event, Rejection,
    config::{Author, Settings},
    state::Webhook,
    webhooks::{GivenUp, WebhookCommand, WebhookEvent},
};
use holdfast_types::{EventId, NamespaceId, OrgId, WebhookId};

fn create(
    fixture: &mut Fixture,
    hook_name: &str,
    kinds: &[&str],
    below: Option<&str>,
) -> Result<WebhookId, Rejection> {
    let command = WebhookCommand::Create {
        org: fixture.sim.org,
        name: name(hook_name),
        url: "https://chat.example/hook".into(),
        kinds: kinds.iter().map(|kind| (*kind).into()).collect(),
        below: below.map(|path| path.parse().expect("a path")),
    };
    let events = fixture.sim.submit(Command::Webhook(command))?;
    match &events[0] {
        Event::Webhook(WebhookEvent::Created { webhook, .. }) => Ok(*webhook),
        other => panic!("{other:?}"),
    }
}

fn hook(fixture: &Fixture, id: WebhookId) -> &Webhook {
    &fixture.sim.state.webhooks.all[&id]
}

fn waiting(fixture: &Fixture, id: WebhookId) -> Vec<&'static str> {
    let event = |id: &EventId| fixture.sim.log[id.get() as usize - 1].event.kind();
    hook(fixture, id).waiting.iter().map(event).collect()
}

fn serve(fixture: &mut Fixture, webhook: WebhookId, delivered: Vec<EventId>, given_up: Vec<GivenUp>) {
    fixture.sim.ok(Command::Webhook(WebhookCommand::Serve { webhook, delivered, given_up }));
}

#[test]
fn delivers_subscribed_events_in_order_since_creation() {
    let mut fixture = Fixture::new();
    fixture.namespace("early", Settings::default());
    let all = create(&mut fixture, "all", &[], None).expect("created");
    let some =
        create(&mut fixture, "some", &["config.written", "rollout"], Some("shop/eu")).expect("created");
    let [shop, eu, europe] =
        ["shop", "shop/eu", "shop/europe"].map(|path| fixture.namespace(path, Settings::default()));
    for at in [shop, eu, europe] {
        fixture.write(at, &[set("a", "1")]).expect("written");
    }
    assert_eq!(waiting(&fixture, some), ["config.written"]);
    assert_eq!(waiting(&fixture, all), [["namespace.created"; 3], ["config.written"; 3]].concat());
    fixture.delete_namespace(europe, Some(confirmed("over"))).expect("deleted");
    assert_eq!(waiting(&fixture, all).last(), Some(&"namespace.deleted"));
}

#[test]
fn write_triggers_own_org_webhooks_regardless_of_others() {
    let mut fixture = Fixture::new();
    let own = fixture.sim.org;
    // Orgs whose ids sort just before and after this one, with webhook names around its own.
    let orgs = [OrgId::from_u128(own.as_u128() - 1), own, OrgId::from_u128(own.as_u128() + 1)];
    let made = orgs.iter().zip(1..).flat_map(|(org, nth)| {
        ["0", "chat", "zz"].into_iter().zip(1..).map(move |(hook_name, index)| WebhookEvent::Created {
            webhook: WebhookId::from_u128(10 * nth + index),
            org: *org,
            by: Author::Platform,
            name: name(hook_name),
            url: "https://chat.example/hook".into(),
            kinds: vec![],
            below: None,
        })
    });
    for event in made.collect::<Vec<_>>() {
        let made = fixture.sim.envelope(Event::Webhook(event));
        fixture.sim.state.apply(&made);
        fixture.sim.views.apply(&made);
    }
    fixture.namespace("shop", Settings::default());
    let all = fixture.sim.state.webhooks.all.iter();
    let notified: Vec<u128> =
        all.filter(|(_, found)| !found.waiting.is_empty()).map(|(id, _)| id.as_u128()).collect();
    assert_eq!(notified, [21, 22, 23]);
    assert_eq!(fixture.sim.state.webhooks.of(own).count(), 3);
}

/// A webhook with five pending deliveries: the creation of `shop` and four writes to it.
fn with_five_waiting() -> (Fixture, WebhookId, NamespaceId) {
    let mut fixture = Fixture::new();
    let id = create(&mut fixture, "chat", &[], None).expect("created");
    let shop = fixture.namespace("shop", Settings::default());
    for text in ["1", "2", "3", "4"] {
        fixture.write(shop, &[set("a", text)]).expect("written");
    }
    (fixture, id, shop)
}

#[test]
fn delivery_dequeues_and_unresponsive_webhook_is_suspended() {
    let (mut fixture, id, shop) = with_five_waiting();
    let events: Vec<EventId> = hook(&fixture, id).waiting.iter().copied().collect();
    serve(&mut fixture, id, events[..2].to_vec(), vec![]);
    let head = fixture.sim.state.head;
    serve(&mut fixture, id, events[..2].to_vec(), vec![]);
    assert_eq!(fixture.sim.state.head, head, "it is written down once");
    let gone = |event: &EventId| GivenUp { event: *event, tries: 8, why: "no answer".into() };
    serve(&mut fixture, id, vec![], events[2..].iter().map(gone).collect());
    assert_eq!(holdfast_domain::WEBHOOK_SUSPEND_AFTER, 3);
    let found = hook(&fixture, id);
    assert_eq!((found.delivered, found.given_up.len(), found.waiting.len()), (2, 3, 0));
    let why = found.suspended.as_deref().expect("suspended");
    assert_eq!(why, "3 events in a row were not delivered, the last one because no answer");
    fixture.write(shop, &[set("a", "5")]).expect("written");
    fixture.sim.ok(Command::Webhook(WebhookCommand::Retry { webhook: id }));
    let found = hook(&fixture, id);
    assert_eq!(found.suspended, None);
    let again: Vec<EventId> = found.waiting.iter().copied().collect();
    assert_eq!((&again[..3], again.len()), (&events[2..], 4), "the oldest first");
}

#[test]
fn auto_retry_requeues_missed_events_but_not_older_ones() {
    let (mut fixture, id, _) = with_five_waiting();
    let events: Vec<EventId> = hook(&fixture, id).waiting.iter().copied().collect();
    let gone = |event: &EventId| GivenUp { event: *event, tries: 12, why: "no answer".into() };
    serve(&mut fixture, id, vec![], vec![gone(&events[0])]);
    serve(&mut fixture, id, vec![events[1]], vec![]);
    serve(&mut fixture, id, vec![], events[2..].iter().map(gone).collect());
    assert!(hook(&fixture, id).suspended.is_some());

    let retry = Command::Webhook(WebhookCommand::Retry { webhook: id });
    fixture.sim.ok(retry.clone());
    let found = hook(&fixture, id);
    assert_eq!(found.suspended, None);
    assert!(found.waiting.iter().eq(&events[2..]), "{:?}", found.waiting);
    assert!(found.given_up.keys().eq(&events[..1]), "{:?}", found.given_up);
    fixture.sim.submit_as(Actor::Person(fixture.ann), &retry, None, None);
    assert!(hook(&fixture, id).waiting.contains(&events[0]));
}

#[test]
fn only_platform_records_delivery_and_input_is_validated() {
    let mut fixture = Fixture::new();
    let id = create(&mut fixture, "chat", &["change"], None).expect("created");
    assert!(matches!(create(&mut fixture, "chat", &[], None), Err(Rejection::NameTaken { .. })));
    assert!(matches!(create(&mut fixture, "other", &["chang"], None), Err(Rejection::Invalid { .. })));
    fixture.sim.ok(Command::Webhook(WebhookCommand::Test { webhook: id }));
    assert_eq!(waiting(&fixture, id), ["webhook.tested"]);
    let delivered = hook(&fixture, id).waiting.iter().copied().collect();
    let serve = Command::Webhook(WebhookCommand::Serve { webhook: id, delivered, given_up: vec![] });
    fixture.sim.submit_as(Actor::Person(fixture.ann), &serve, None, None);
    assert_eq!(waiting(&fixture, id).len(), 1);
    fixture.sim.ok(Command::Webhook(WebhookCommand::Delete { webhook: id }));
    create(&mut fixture, "chat", &[], None).expect("its name is free");
}
