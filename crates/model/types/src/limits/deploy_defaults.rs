//! When a deploy succeeds or fails, unless its manifest says otherwise.

use crate::DurationMs;

/// How long new instances must stay healthy before a deploy relies on them, unless the manifest says otherwise.
pub const DEPLOY_MIN_HEALTHY_TIME: DurationMs = DurationMs::from_secs(10);
/// How long a deploy may take before it fails, unless the manifest says otherwise.
pub const DEPLOY_DEADLINE: DurationMs = DurationMs::from_secs(300);
/// How often instances of a deploy may fail before the deploy does.
pub const DEPLOY_ATTEMPTS: u32 = 3;
/// How long a deploy or a wake waits for a dependency in `needs_only_started` that runs and is not ready. Most are ready by then,
/// so their dependents do not use up the attempts of the deploy.
pub const STARTED_DEPENDENCY_WAIT: DurationMs = DurationMs::from_secs(20);
