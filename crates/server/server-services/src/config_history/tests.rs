//! The past over a log in memory that was written event by event.

use super::*;
use holdfast_domain::config::{Author, Stage, VersionedEdit};
use holdfast_server_core::fixtures::{ORG, clock, log_with, open_core, put};
use holdfast_types::ChangeId;

const BASE: NamespaceId = NamespaceId::from_u128(1);
const SHOP: NamespaceId = NamespaceId::from_u128(2);

fn key(text: &str) -> ConfigKey {
    text.parse().expect("a key")
}

fn based(name: &str, base: u32, put: Put) -> VersionedEdit {
    VersionedEdit { key: key(name), base, put }
}

fn created(namespace: NamespaceId, path: &str, parent: Option<NamespaceId>) -> ConfigEvent {
    let path = path.parse().expect("a path");
    let org = ORG;
    let settings = Arc::default();
    ConfigEvent::NamespaceCreated { namespace, org, path, parent, description: "".into(), settings }
}

fn set(namespace: NamespaceId, parent: Option<NamespaceId>) -> ConfigEvent {
    ConfigEvent::NamespaceSet { namespace, parent, description: "".into(), settings: Arc::default() }
}

fn written(namespace: NamespaceId, release: u32, edits: Vec<VersionedEdit>) -> ConfigEvent {
    ConfigEvent::Written { namespace, by: Author::Platform, release, edits, note: "".into() }
}

async fn core(events: Vec<ConfigEvent>) -> Core {
    open_core(log_with(events.into_iter().map(Event::Config)).await, clock()).0
}

/// What a key had at each event from the first on; a dash for nothing.
fn through(history: &History, name: &str, events: u64) -> Vec<String> {
    let text = |event| match history.at(SHOP, EventId::new(event)).value(&key(name)).expect("readable") {
        Some(versioned) => {
            let value = versioned.entry.value().expect("it has one");
            let from = if versioned.from == SHOP { "" } else { "base:" };
            format!("{from}{}", String::from_utf8_lossy(value.bytes.as_bytes()))
        }
        None => "-".to_owned(),
    };
    (1..=events).map(text).collect()
}

#[tokio::test]
async fn historical_read_includes_values_inherited_at_the_time() {
    let core = core(vec![
        created(BASE, "base", None),
        written(BASE, 1, vec![based("a", 0, put("one"))]),
        created(SHOP, "shop", Some(BASE)),
        written(SHOP, 1, vec![based("a", 0, put("two")), based("b", 0, put("x"))]),
        written(SHOP, 2, vec![based("a", 1, Put::Delete)]),
        written(SHOP, 3, vec![based("a", 2, Put::Inherit)]),
        written(BASE, 2, vec![based("a", 1, put("three"))]),
        set(SHOP, None),
        written(BASE, 3, vec![based("a", 2, put("four"))]),
        set(SHOP, Some(BASE)),
    ])
    .await;
    let history = History::of(&core);
    assert_eq!(
        through(&history, "a", 10),
        ["-", "-", "base:one", "two", "-", "base:one", "base:three", "-", "-", "base:four"]
    );
}

#[tokio::test]
async fn published_values_are_read_from_change_draft_events() {
    let change = ChangeId::from_u128(7);
    let by = Author::Platform;
    let edits = vec![based("a", 0, put("drafted")), based("b", 0, put("kept"))];
    let core = core(vec![
        created(SHOP, "shop", None),
        ConfigEvent::Drafted { change, namespace: SHOP, by, title: "t".into(), edits },
        ConfigEvent::Edited {
            change,
            namespace: SHOP,
            by,
            title: None,
            edits: vec![based("a", 0, put("edited"))],
            dropped: Vec::new(),
            rebased: Vec::new(),
        },
        ConfigEvent::Submitted {
            change,
            namespace: SHOP,
            by,
            revision: 1,
            hash: [0; 32],
            stage: Stage::Approved,
        },
        ConfigEvent::Published { change, namespace: SHOP, by, release: 1, break_glass: None },
        written(SHOP, 2, vec![based("a", 1, put("later")), based("b", 1, put("later"))]),
    ])
    .await;
    let history = History::of(&core);
    assert_eq!(through(&history, "a", 6), ["-", "-", "-", "-", "edited", "later"]);
    assert_eq!(through(&history, "b", 6), ["-", "-", "-", "-", "kept", "later"]);
    let row = history.at(SHOP, EventId::new(5)).value(&key("b")).expect("readable").expect("there");
    let row = history.row(&row).expect("a value");
    assert_eq!((row.version, row.release, row.event), (1, 1, EventId::new(5)));
    assert_eq!(history.namespace(SHOP).expect("there").releases[0].touched.as_ref(), [key("a"), key("b")]);
}

#[tokio::test]
async fn pages_have_every_key_once_and_in_order() {
    let mut events = vec![created(BASE, "base", None), created(SHOP, "shop", Some(BASE))];
    let name = |nth: u32| format!("k/{nth:03}");
    // Each in an event of its own, far more than one page reads.
    for nth in 0..150 {
        let to = if nth % 2 == 0 { SHOP } else { BASE };
        let release = nth / 2 + 1;
        events.push(written(to, release, vec![based(&name(nth), 0, put(&format!("old {nth}")))]));
    }
    events.push(written(SHOP, 76, vec![based("j", 0, put("of another prefix"))]));
    let then = EventId::new(events.len() as u64);
    for nth in (0..150).step_by(2) {
        events.push(written(SHOP, 77 + nth / 2, vec![based(&name(nth), 1, put("new"))]));
    }
    let core = core(events).await;
    let history = History::of(&core);
    let mut seen = Vec::new();
    let mut pages = 0;
    loop {
        let after = seen.last().map(|versioned: &VersionedValue| versioned.key.clone());
        let (page, more) = history.at(SHOP, then).values("k/", after.as_ref(), 100).expect("readable");
        assert!(page.len() <= 100);
        seen.extend(page);
        pages += 1;
        if !more {
            break;
        }
    }
    assert!(pages > 1, "one page reads a bounded number of events");
    let text = |versioned: &VersionedValue| {
        let value = versioned.entry.value().expect("a value");
        (versioned.key.to_string(), String::from_utf8_lossy(value.bytes.as_bytes()).into_owned())
    };
    let wanted: Vec<_> = (0..150).map(|nth| (name(nth), format!("old {nth}"))).collect();
    assert_eq!(seen.iter().map(text).collect::<Vec<_>>(), wanted);
}
