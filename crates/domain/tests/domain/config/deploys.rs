//! Configuration that manifests name: there before a deploy, and read by the nodes that run it only.

use super::Desk;
use crate::world::manifest;
use holdfast_domain::{
    Content, Rejection,
    config::{ConfigCommand, Settings},
    node_plans,
};
use holdfast_types::{ByteSize, NamespacePath, manifest::Manifest, plan::NodeRole};

fn named(paths: &[&str]) -> Manifest {
    let mut manifest = manifest("shop", "1", &[("web", 1, 64)], None);
    manifest.config.namespaces = paths.iter().map(|path| path.parse().expect("a path")).collect();
    manifest
}

#[test]
fn a_deploy_whose_namespace_does_not_exist_is_refused_with_its_place() {
    let mut desk = Desk::new();
    desk.namespace("shop", Settings::default());
    let refused = desk.world.apply(named(&["shop", "shop/prod"])).expect_err("one is missing");
    let text = refused.to_string();
    assert!(matches!(refused, Rejection::Manifest(_)), "{refused:?}");
    assert!(text.starts_with("config.namespaces[1]: there is no namespace shop/prod"), "{text}");
    desk.namespace("shop/prod", Settings::default());
    desk.world.apply(named(&["shop", "shop/prod"])).expect("both are there");
    let twice = desk.world.apply(named(&["shop", "shop"])).expect_err("twice");
    assert!(twice.to_string().contains("each once"), "{twice}");
}

#[test]
fn a_namespace_stays_for_as_long_as_an_app_has_it() {
    let mut desk = Desk::new();
    let [used, other] = ["used", "other"].map(|path| desk.namespace(path, Settings::default()));
    desk.world.apply(named(&["used"])).expect("applied");
    let mut delete = |namespace| {
        let shown = Content::of_namespace(&desk.world.state, namespace);
        desk.says(desk.ann, ConfigCommand::DeleteNamespace { namespace, shown, confirmed: None })
    };
    let refused = delete(used).expect_err("an app has it").to_string();
    assert!(refused.starts_with("the manifest of shop/prod uses used"), "{refused}");
    delete(other).expect("nobody has it");
}

#[test]
fn a_node_reads_what_its_plan_names_and_nothing_else() {
    let mut desk = Desk::new();
    for path in ["shop", "shop/prod", "other"] {
        desk.namespace(path, Settings::default());
    }
    let [one, two] =
        ["one", "two"].map(|node| desk.world.node(node, &[NodeRole::Agent], ByteSize::from_mib(1024)));
    desk.world.lease_all();
    desk.world.apply(named(&["shop/prod"])).expect("applied");
    while desk.world.plan() > 0 {}
    let (state, org) = (&desk.world.state, desk.world.org);
    let plans = [one, two].map(|node| node_plans::node_plan(state, "test", node).expect("a plan"));
    let (with, without) = if plans[0].instances.is_empty() { (two, one) } else { (one, two) };
    let [there, above, other]: [NamespacePath; 3] =
        ["shop/prod", "shop", "other"].map(|path| path.parse().expect("a path"));
    let planned = plans.iter().flat_map(|plan| plan.instances.values());
    let specs: Vec<_> = planned.map(|planned| planned.spec.config.clone()).collect();
    assert_eq!(specs, [vec![there.clone()]]);
    assert!(node_plans::names_config(state, with, org, &there));
    assert!(!node_plans::names_config(state, without, org, &there), "nothing of it is placed there");
    assert!(!node_plans::names_config(state, with, org, &above), "what it inherits from comes with it");
    assert!(!node_plans::names_config(state, with, org, &other));
}
