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
    /// Counts the failure of an instance against its deploy. If the instance was never ready, this also lengthens the
    /// delay before its environment starts another one.
    pub(crate) fn count_failure(
        &mut self,
        envelope: &Envelope,
        id: InstanceId,
        reason: Reason,
        detail: &str,
    ) {
        let Some(instance) = self.instances.get(&id).cloned() else { return };
        let had_lost_health = matches!(instance.reason, Some((Reason::HealthLost, _)));
        // An instance that is still unhealthy was already counted when it first stopped responding.
        let is_already_counted =
            instance.state == InstanceState::Booting && had_lost_health && reason == Reason::HealthLost;

        if let Some(deploy) = self.deploys.get_mut(&instance.deploy) {
            let deploy = Arc::make_mut(deploy);
            let has_just_ended =
                deploy.ended.is_some_and(|end| envelope.at < end.plus(DEPLOY_CRASH_REPORT_WINDOW));

            // Failures during a deploy can make it fail. Failures shortly after its success are only reported.
            let counter = match deploy.state {
                DeployState::Succeeded if has_just_ended => Some(&mut deploy.crashes),
                DeployState::Succeeded | DeployState::Failed => None,
                _ => Some(&mut deploy.failures),
            };
            if !is_already_counted && let Some(counter) = counter {
                *counter = counter.saturating_add(1);
                let process = instance.process.clone();
                deploy.last_failure =
                    Some(Failure { instance: id, process, reason, detail: detail.to_owned() });
            }
        }

        // Back off only if the environment would start another instance of the same deploy. That is its target deploy
        // or, while the target waits for a task, the deploy that still serves.
        let target_deploy = self.envs.get(&instance.env).and_then(|env| env.target());
        let serving_deploy =
            self.serving_meanwhile(instance.env, &instance.process).map(|(deploy, _)| deploy);
        let is_wanted = target_deploy == Some(instance.deploy) || serving_deploy == Some(instance.deploy);
        let is_starting = instance.is_live() && !instance.was_ready;
        if is_wanted && is_starting {
            self.with_env(instance.env, envelope, |env| {
                env.failed_in_a_row = env.failed_in_a_row.saturating_add(1);
                env.last_failed = envelope.at;
            });
        }
    }
}
