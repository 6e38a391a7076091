//! The events of format 2, which are only sent to members that support it.

use crate::{
    codec::decode_golden,
    sim_cluster::{image, manifest, name},
};
use holdfast_domain::{Event, registries::RegistryEvent};
use holdfast_types::{
    EnvId, OrgId, ReleaseId,
    manifest::{Health, HealthKind},
};

/// The events that are only sent to members that support format 2.
pub fn events() -> Vec<Event> {
    let mut declared = Box::new(manifest("shop", "1.5", &[("web", 2, 64)], None));
    declared.deploy.stable = holdfast_types::limits::DEPLOY_MIN_HEALTHY_TIME;
    declared.network.allow_from = ["blog/prod".parse().expect("an environment")].into();
    let web = declared.processes.get_mut(&name("web")).expect("it is there");
    web.stop_signal = Some("SIGRTMIN+3".parse().expect("a signal"));
    web.health = Some(Health { command: vec!["/bin/check".into()], ..Health::new(HealthKind::Exec, None) });
    let release = ReleaseId::from_u128(5);
    let env = EnvId::from_u128(4);
    let image = image("registry.test/shop:1.5");
    let org = OrgId::from_u128(2);
    let registry: std::sync::Arc<str> = "registry.test".into();
    let username = "ci".into();
    let sealed = vec![1, 2, 3].into();
    vec![
        Event::Registry(RegistryEvent::LoggedIn { org, registry: registry.clone(), username, sealed }),
        Event::Registry(RegistryEvent::LoggedOut { org, registry }),
        Event::FormatRaised { format: 2 },
        Event::ReleaseDeclared { release, env, number: 2, manifest: declared, image, content: [8; 32] },
    ]
}

/// The golden file dates from the start of format 2.
#[test]
fn decodes_initial_format_2() {
    assert_eq!(decode_golden("events-v2", &events()), [53, 54, 55].into());
}
