//! Staged releases of configuration, their clients, and webhooks.

use super::Page;
use holdfast_server_http::ApiState;

/// Writes the metrics of configuration: rollouts, clients and webhooks.
pub(crate) fn figures(http: &ApiState, page: &mut Page) {
    let state = http.core.state();
    let now = http.core.heartbeat_time();

    let rollouts: Vec<_> = state.config.staged.iter().filter_map(|id| state.config.rollout(*id)).collect();
    page.gauge("config_rollouts", "Staged rollouts in progress.", rollouts.len());
    let paused = rollouts.iter().filter(|rollout| rollout.paused.is_some()).count();
    page.gauge("config_rollouts_paused", "Paused rollouts.", paused);

    // Only the leader receives the heartbeats of clients.
    if http.core.leads() {
        let mut clients = 0_usize;
        let mut unhealthy = 0_usize;
        http.core.heartbeats().clients().with_recent(now, |recent| {
            for heartbeat in recent.reports.values().flat_map(|group| group.values()) {
                clients += 1;
                if heartbeat.trouble.is_some() {
                    unhealthy += 1;
                }
            }
        });
        page.gauge("config_clients", "Recently active configuration clients.", clients);
        page.gauge("config_clients_unwell", "Recently active clients that report an error.", unhealthy);
    }

    let webhooks = &state.webhooks.all;
    let suspended = webhooks.values().filter(|webhook| webhook.suspended.is_some()).count();
    page.gauge("webhooks_suspended", "Suspended webhooks, retried infrequently.", suspended);
    let waiting: usize = webhooks.values().map(|webhook| webhook.waiting.len()).sum();
    page.gauge("webhook_events_waiting", "Events waiting for webhook delivery.", waiting);
    let given_up: usize = webhooks.values().map(|webhook| webhook.given_up.len()).sum();
    page.gauge("webhook_events_given_up", "Events whose webhook delivery was abandoned.", given_up);
    let help = "Webhook delivery attempts.";
    page.by("webhook_sent_total", "counter", help, "outcome", http.webhooks.counts());
}
