//! Black-box tests of the domain: transcripts of every lifecycle, a simulated cluster that the planners have
//! to converge, the storage encoding of events, and idempotent requests.
#![allow(clippy::disallowed_methods, reason = "tests read and rewrite their golden files")]

/// Asserts that a command is refused with a rejection that matches the pattern.
macro_rules! assert_rejected {
    ($result:expr, $pattern:pat $(if $guard:expr)? $(,)?) => {{
        let rejection = $result.expect_err("refused");
        assert!(matches!(rejection, $pattern $(if $guard)?), "{rejection:?}");
    }};
}

/// Asserts the wording of a rejection whose cause has no variant of its own, and the values that it names.
/// Prefer `assert_rejected!`.
macro_rules! assert_refused {
    ($result:expr, $label:expr $(, $value:expr)* $(,)?) => {{
        let message = $result.expect_err("refused").to_string();
        holdfast_golden::assert_wording!($label, message);
        $(assert!(message.contains($value), "{message}");)*
    }};
}

mod adoption;
mod allowances;
mod answers;
mod backups;
mod certificates;
mod channels;
mod clock_correction;
mod codec;
mod config;
mod copies;
mod credential_origins;
mod deletion;
mod dependencies;
mod ended_rights;
mod front_door;
mod generated_hosts;
mod git;
mod host_addresses;
mod host_owners;
mod http_routes;
mod images;
mod incidents;
mod internals;
mod kept_images;
mod kept_restrictions;
mod members;
mod memory_caps;
mod microvms;
mod network;
mod network_grants;
mod node_access;
mod node_loss;
mod overlay;
mod placement;
mod planning;
mod ports;
mod previews;
mod properties;
mod pushed_images;
mod quotas;
mod recovery_model;
mod registries;
mod requests;
mod retention;
mod roles;
mod runs;
mod secrets;
mod services;
mod sim_cluster;
mod split_data;
mod stops;
mod transcripts;
mod undelete;
mod upgrades;
mod users;
mod verdict;
mod views;
mod volume_deploys;
mod volumes;
mod webhooks;
mod wording;
