//! A snapshot of the code and the message of refusals. Other tests assert variants and fields.

use crate::{
    config::{key, path},
    sim_cluster::name,
};
use holdfast_domain::{
    Rejection,
    config::{ConfigRefusal, InvalidValue, Mismatch},
    images::ImageRefusal,
    microvms::MicrovmRefusal,
    previews::PreviewRefusal,
    quotas::QuotaRefusal,
    runs::RunRefusal,
    secrets::SecretRefusal,
    volumes::VolumeRefusal,
};
use holdfast_types::{ByteSize, DurationMs, EventId, InstanceId, quota::Resource};

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/domain/wording.txt");

fn of_configuration() -> Vec<ConfigRefusal> {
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

fn of_volumes() -> Vec<VolumeRefusal> {
    let mib = ByteSize::from_mib;
    vec![
        VolumeRefusal::Size { size: mib(1) },
        VolumeRefusal::Smaller { volume: "data".into(), size: mib(64), used: Some(mib(10)), wanted: mib(32) },
        VolumeRefusal::NoRoom { node: name("one"), room: mib(60), wanted: mib(100) },
        VolumeRefusal::NoNode { wanted: mib(2000), why: "one has no room".into() },
        VolumeRefusal::NoStore,
        VolumeRefusal::Unproven { volume: "data".into(), instead: "verify one".into() },
        VolumeRefusal::Remaining {
            what: "node one".into(),
            volumes: "shop/prod/data".into(),
            instead: "delete them".into(),
        },
    ]
}

fn of_quotas() -> Vec<QuotaRefusal> {
    let holder = || "org acme".to_owned();
    let resource = Resource::Memory;
    vec![
        QuotaRefusal::Exceeded {
            holder: holder(),
            resource,
            limit: 256 << 20,
            used: 192 << 20,
            needed: 320 << 20,
        },
        QuotaRefusal::StillHeld { holder: holder(), resource, limit: 256 << 20, held: 768 << 20 },
        QuotaRefusal::Previews { holder: holder(), resource, share: 64 << 20, needed: 128 << 20 },
        QuotaRefusal::Share { pool: "ports", holder: "this app", held: 12, size: 18 },
        QuotaRefusal::NotOperator { of: "the cluster" },
    ]
}

fn of_apps() -> Vec<Rejection> {
    let run = InstanceId::from_u128(1);
    let required = vec!["API_KEY".parse().expect("a key")];
    vec![
        Rejection::NotFound { what: "app shop".into() },
        Rejection::NameTaken { what: "volume", name: name("data") },
        Rejection::RouteTaken { route: "shop.example".into() },
        Rejection::Unconfirmed { what: "shop/prod".into() },
        Rejection::NoMemory {
            node: "one".into(),
            free: ByteSize::from_mib(64),
            wanted: ByteSize::from_mib(128),
        },
        Rejection::NoSpareHost { process: "web".into(), why: "node two is full".into() },
        ImageRefusal::Removed { reference: "shop:1".into() }.into(),
        ImageRefusal::TagTaken { tag: "latest".into(), scopes: "shop".into() }.into(),
        MicrovmRefusal::NotOperator("trust a volume").into(),
        PreviewRefusal::Reserved.into(),
        PreviewRefusal::Grant.into(),
        PreviewRefusal::Image("shop:1".into()).into(),
        PreviewRefusal::Lifetime(DurationMs::from_secs(0)).into(),
        RunRefusal::NoCommand { name: name("web") }.into(),
        RunRefusal::VolumesUndecided { process: name("web") }.into(),
        RunRefusal::SeveralReplicas { process: name("web"), replicas: 2 }.into(),
        RunRefusal::StillPending { task: name("report") }.into(),
        RunRefusal::Overlap { task: name("report"), run }.into(),
        RunRefusal::Unconfirmed { task: name("migrate"), run }.into(),
        RunRefusal::Unmigrated { task: name("migrate"), release: 2 }.into(),
        SecretRefusal::Required { env: "shop/prod".into(), release: 1, names: required }.into(),
    ]
}

#[test]
fn wording_of_rejections() {
    let examples = (of_configuration().into_iter().map(Rejection::from))
        .chain(of_volumes().into_iter().map(Rejection::from))
        .chain(of_quotas().into_iter().map(Rejection::from))
        .chain(of_apps());
    let lines: Vec<String> = examples.map(|refusal| format!("{}: {refusal}\n", refusal.code())).collect();
    holdfast_golden::assert_file(GOLDEN, &lines.concat());
}
