//! Webhooks: what waits for them, in which order, and what becomes of what never arrives.

use crate::{
    config::{Desk, set},
    sim_cluster::name,
};
use holdfast_domain::{
    Actor, Command, Envelope, Event, Rejection,
    config::{ConfigCommand, Settings, Who},
    state::Webhook,
    webhooks::{GivenUp, WebhookCommand, WebhookEvent},
};
use holdfast_types::{Epoch, EventId, OrgId, WebhookId};

fn create(
    desk: &mut Desk,
    called: &str,
    kinds: &[&str],
    below: Option<&str>,
) -> Result<WebhookId, Rejection> {
    let command = WebhookCommand::Create {
        org: desk.sim.org,
        name: name(called),
        url: "https://chat.example/hook".into(),
        kinds: kinds.iter().map(|kind| (*kind).into()).collect(),
        below: below.map(|path| path.parse().expect("a path")),
    };
    let events = desk.sim.submit(Command::Webhook(command))?;
    match &events[0] {
        Event::Webhook(WebhookEvent::Created { webhook, .. }) => Ok(*webhook),
        other => panic!("{other:?}"),
    }
}

fn hook(desk: &Desk, id: WebhookId) -> &Webhook {
    &desk.sim.state.webhooks.all[&id]
}

fn waiting(desk: &Desk, id: WebhookId) -> Vec<&'static str> {
    let event = |id: &EventId| desk.sim.log[id.get() as usize - 1].event.kind();
    hook(desk, id).waiting.iter().map(event).collect()
}

fn serve(desk: &mut Desk, webhook: WebhookId, delivered: Vec<EventId>, given_up: Vec<GivenUp>) {
    desk.sim.ok(Command::Webhook(WebhookCommand::Serve { webhook, delivered, given_up }));
}

#[test]
fn delivers_subscribed_events_in_order_since_creation() {
    let mut desk = Desk::new();
    desk.namespace("early", Settings::default());
    let all = create(&mut desk, "all", &[], None).expect("made");
    let some = create(&mut desk, "some", &["config.written", "rollout"], Some("shop/eu")).expect("made");
    let [shop, eu, europe] =
        ["shop", "shop/eu", "shop/europe"].map(|path| desk.namespace(path, Settings::default()));
    for at in [shop, eu, europe] {
        desk.write(at, &[set("a", "1")]).expect("written");
    }
    assert_eq!(waiting(&desk, some), ["config.written"]);
    let of_all = waiting(&desk, all);
    assert_eq!(
        of_all,
        [
            "namespace.created",
            "namespace.created",
            "namespace.created",
            "config.written",
            "config.written",
            "config.written"
        ]
    );
    let by = desk.ann;
    let content = holdfast_domain::Content::of_namespace(&desk.sim.state, europe);
    let confirmed = Some(crate::config::confirmed("over"));
    desk.says(by, ConfigCommand::DeleteNamespace { namespace: europe, shown: content, confirmed })
        .expect("deleted");
    assert_eq!(waiting(&desk, all).last(), Some(&"namespace.deleted"));
}

#[test]
fn write_triggers_own_org_webhooks_regardless_of_others() {
    let mut desk = Desk::new();
    let own = desk.sim.org;
    // One org in front of it and one behind it, with names around those of its own.
    let orgs = [OrgId::from_u128(own.as_u128() - 1), own, OrgId::from_u128(own.as_u128() + 1)];
    let made = orgs.iter().zip(1..).flat_map(|(org, nth)| {
        ["0", "chat", "zz"].into_iter().zip(1..).map(move |(called, place)| WebhookEvent::Created {
            webhook: WebhookId::from_u128(10 * nth + place),
            org: *org,
            by: Who::Platform,
            name: name(called),
            url: "https://chat.example/hook".into(),
            kinds: vec![],
            below: None,
        })
    });
    for event in made.collect::<Vec<_>>() {
        let (id, at) = (desk.sim.state.head.next(), desk.sim.now);
        let (epoch, actor, event) = (Epoch::new(1), Actor::System, Event::Webhook(event));
        let made = Envelope { id, epoch, at, actor, request: None, cause: None, sequence: 1, event };
        desk.sim.state.apply(&made);
        desk.sim.views.apply(&made);
    }
    desk.namespace("shop", Settings::default());
    let all = desk.sim.state.webhooks.all.iter();
    let heard: Vec<u128> =
        all.filter(|(_, found)| !found.waiting.is_empty()).map(|(id, _)| id.as_u128()).collect();
    assert_eq!(heard, [21, 22, 23]);
    assert_eq!(desk.sim.state.webhooks.of(own).count(), 3);
}

#[test]
fn delivery_dequeues_and_unresponsive_webhook_is_suspended() {
    let mut desk = Desk::new();
    let id = create(&mut desk, "chat", &[], None).expect("made");
    let shop = desk.namespace("shop", Settings::default());
    for text in ["1", "2", "3", "4"] {
        desk.write(shop, &[set("a", text)]).expect("written");
    }
    let events: Vec<EventId> = hook(&desk, id).waiting.iter().copied().collect();
    serve(&mut desk, id, events[..2].to_vec(), vec![]);
    let head = desk.sim.state.head;
    serve(&mut desk, id, events[..2].to_vec(), vec![]);
    assert_eq!(desk.sim.state.head, head, "it is written down once");
    let gone = |event: &EventId| GivenUp { event: *event, tries: 8, why: "no answer".into() };
    serve(&mut desk, id, vec![], events[2..].iter().map(gone).collect());
    assert_eq!(holdfast_domain::WEBHOOK_SUSPEND_AFTER, 3);
    let found = hook(&desk, id);
    assert_eq!((found.delivered, found.given_up.len(), found.waiting.len()), (2, 3, 0));
    let why = found.suspended.as_deref().expect("suspended");
    assert_eq!(why, "3 events in a row were not delivered, the last one because no answer");
    desk.write(shop, &[set("a", "5")]).expect("written");
    desk.sim.ok(Command::Webhook(WebhookCommand::Retry { webhook: id }));
    let found = hook(&desk, id);
    assert_eq!(found.suspended, None);
    let again: Vec<EventId> = found.waiting.iter().copied().collect();
    assert_eq!((&again[..3], again.len()), (&events[2..], 4), "the oldest first");
}

#[test]
fn auto_retry_requeues_missed_events_but_not_older_ones() {
    let mut desk = Desk::new();
    let id = create(&mut desk, "chat", &[], None).expect("made");
    let shop = desk.namespace("shop", Settings::default());
    for text in ["1", "2", "3", "4"] {
        desk.write(shop, &[set("a", text)]).expect("written");
    }
    let events: Vec<EventId> = hook(&desk, id).waiting.iter().copied().collect();
    let gone = |event: &EventId| GivenUp { event: *event, tries: 12, why: "no answer".into() };
    serve(&mut desk, id, vec![], vec![gone(&events[0])]);
    serve(&mut desk, id, vec![events[1]], vec![]);
    serve(&mut desk, id, vec![], events[2..].iter().map(gone).collect());
    assert!(hook(&desk, id).suspended.is_some());

    let retry = Command::Webhook(WebhookCommand::Retry { webhook: id });
    desk.sim.ok(retry.clone());
    let found = hook(&desk, id);
    assert_eq!(found.suspended, None);
    assert!(found.waiting.iter().eq(&events[2..]), "{:?}", found.waiting);
    assert!(found.given_up.keys().eq(&events[..1]), "{:?}", found.given_up);
    let ann = desk.ann;
    desk.sim.submit_as(Actor::Person(ann), &retry, None, None);
    assert!(hook(&desk, id).waiting.contains(&events[0]));
}

#[test]
fn only_platform_records_delivery_and_input_is_validated() {
    let mut desk = Desk::new();
    let id = create(&mut desk, "chat", &["change"], None).expect("made");
    assert!(matches!(create(&mut desk, "chat", &[], None), Err(Rejection::NameTaken { .. })));
    assert!(matches!(create(&mut desk, "other", &["chang"], None), Err(Rejection::Invalid { .. })));
    desk.sim.ok(Command::Webhook(WebhookCommand::Test { webhook: id }));
    assert_eq!(waiting(&desk, id), ["webhook.tested"]);
    let delivered = hook(&desk, id).waiting.iter().copied().collect();
    let serve = Command::Webhook(WebhookCommand::Serve { webhook: id, delivered, given_up: vec![] });
    let ann = desk.ann;
    desk.sim.submit_as(Actor::Person(ann), &serve, None, None);
    assert_eq!(waiting(&desk, id).len(), 1);
    desk.sim.ok(Command::Webhook(WebhookCommand::Delete { webhook: id }));
    create(&mut desk, "chat", &[], None).expect("its name is free");
}
