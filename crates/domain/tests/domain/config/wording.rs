//! A snapshot of the code and the message of refusals. Other tests assert variants and fields.

use super::{key, path};
use holdfast_domain::config::{ConfigRefusal, InvalidValue, Mismatch};
use holdfast_types::EventId;

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/domain/config/wording.txt");

fn examples() -> Vec<ConfigRefusal> {
    let shop = || path("shop");
    let violations = || "port: not an integer".to_owned();
    let mismatches = || {
        vec![Mismatch { key: key("a"), wanted: 2, found: 1 }, Mismatch { key: key("b"), wanted: 1, found: 0 }]
    };
    vec![
        ConfigRefusal::PathTaken(shop()),
        ConfigRefusal::NoParent { path: path("shop/prod"), front: shop() },
        ConfigRefusal::Cycle("shop → shop/prod → shop".into()),
        ConfigRefusal::Inherited { path: shop(), children: "shop/prod".into() },
        ConfigRefusal::Named { path: shop(), env: "blog/prod".into() },
        ConfigRefusal::InvalidValue {
            key: key("port"),
            why: InvalidValue::new("a number", "it has letters"),
        },
        ConfigRefusal::Versions(mismatches()),
        ConfigRefusal::OtherState { what: "port".into(), event: Some(EventId::new(7)) },
        ConfigRefusal::OtherState { what: "port".into(), event: None },
        ConfigRefusal::ReviewOnly { path: shop() },
        ConfigRefusal::Violates { path: shop(), violations: violations() },
        ConfigRefusal::Breaks { violations: violations() },
        ConfigRefusal::BreaksBelow { path: shop(), violations: violations() },
        ConfigRefusal::OtherRevision { seen: 1, now: 2 },
        ConfigRefusal::OtherContent { revision: 2 },
        ConfigRefusal::BaseMoved(mismatches()),
        ConfigRefusal::OwnChange { path: shop() },
        ConfigRefusal::NoMember { path: shop() },
        ConfigRefusal::NotAReviewer { path: shop(), what: "publish", reviewers: "ann, bob".into() },
        ConfigRefusal::NotAWriter { path: shop(), what: "write values", writers: "ann".into() },
        ConfigRefusal::TakesNoPart { path: shop() },
        ConfigRefusal::NotTheAuthor { path: shop() },
        ConfigRefusal::TooFewApprovals { needed: 2, has: 1 },
        ConfigRefusal::GoesOut { path: shop(), release: 2 },
        ConfigRefusal::NothingGoesOut { path: shop() },
        ConfigRefusal::OtherStage { path: shop(), seen: "stage 1".into(), now: "stage 2".into() },
    ]
}

#[test]
fn wording_of_config_refusals() {
    let lines: Vec<String> =
        examples().iter().map(|refusal| format!("{}: {refusal}\n", refusal.code())).collect();
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(GOLDEN, lines.concat()).expect("the snapshot can be written");
    }
    let golden = std::fs::read_to_string(GOLDEN).expect("a snapshot");
    assert_eq!(golden, lines.concat(), "if the change is wanted, set UPDATE_GOLDEN=1");
}
