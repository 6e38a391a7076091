//! Counts the failures of instances against their deploy, and reports crashes soon after it has succeeded.

use crate::{
    event::Envelope,
    state::{DeployState, Failure, InstanceState, State},
};
use holdfast_types::{DurationMs, InstanceId, plan::Reason};
use std::sync::Arc;

/// How long after a successful deploy its result reports crashing instances.
const DEPLOY_CRASH_REPORT_WINDOW: DurationMs = DurationMs::from_secs(600);

impl State {
    /// A failing instance counts against its deploy until the deploy has succeeded, even if it was stable; otherwise a
    /// release that dies after a while would replace all serving instances. A new one also increases the backoff. A
    /// crash soon after the success is part of the deploy's result.
    pub(crate) fn count_failure(
        &mut self,
        envelope: &Envelope,
        id: InstanceId,
        reason: Reason,
        detail: &str,
    ) {
        let Some(instance) = self.instances.get(&id).cloned() else { return };
        let lost = instance.reason.as_ref().is_some_and(|(reason, _)| *reason == Reason::HealthLost);
        // The instance was already counted when it stopped responding.
        let counted = instance.state == InstanceState::Booting && lost && reason == Reason::HealthLost;
        if let Some(deploy) = self.deploys.get_mut(&instance.deploy) {
            let deploy = Arc::make_mut(deploy);
            let watched = deploy.ended.is_some_and(|end| envelope.at < end.plus(DEPLOY_CRASH_REPORT_WINDOW));
            let count = match deploy.state {
                DeployState::Succeeded if watched => Some(&mut deploy.crashes),
                DeployState::Succeeded | DeployState::Failed => None,
                _ => Some(&mut deploy.failures),
            };
            if let Some(count) = count.filter(|_| !counted) {
                *count = count.saturating_add(1);
                let process = instance.process.clone();
                deploy.last_failure =
                    Some(Failure { instance: id, process, reason, detail: detail.to_owned() });
            }
        }
        let target = self.envs.get(&instance.env).and_then(|env| env.target());
        let serving = self.serving_meanwhile(instance.env, &instance.process).map(|(deploy, _)| deploy);
        if !instance.was_ready && instance.is_live() && [target, serving].contains(&Some(instance.deploy)) {
            self.with_env(instance.env, envelope, |env| {
                env.failed_in_a_row = env.failed_in_a_row.saturating_add(1);
                env.last_failed = envelope.at;
            });
        }
    }
}
