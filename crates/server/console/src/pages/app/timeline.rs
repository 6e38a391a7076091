//! A deploy as bars on a time axis: one per instance and task.

use super::AppPage;
use crate::{
    components::{short_id, span},
    page_context::ApiResult,
};
use holdfast_api::{DeployTimeline, PhaseKind, TimelineBar, TimelinePhase, routes};
use holdfast_types::{DeployId, Timestamp};
use maud::{Html, html};

/// Distances between the labels of the axis, in seconds. Their multiples are round numbers in [`span`].
const STEPS_S: [u64; 13] = [1, 2, 5, 10, 20, 60, 120, 300, 600, 1200, 3600, 7200, 21_600];
/// Steps on the axis; more labels do not fit on a phone.
const STEPS_MAX: u64 = 5;
/// The least width of a phase in percent, so that a crash at the very end is seen.
const WIDTH_MIN: f64 = 0.8;

/// The scale of all bars.
#[derive(Clone, Copy)]
struct Axis {
    from: Timestamp,
    step_ms: u64,
    steps: u64,
}

impl Axis {
    fn new(from: Timestamp, to: Timestamp) -> Self {
        const DAY_MS: u64 = 86_400_000;
        let total = to.since(from).as_ms().max(1);
        let step_ms =
            STEPS_S.into_iter().map(|seconds| seconds * 1000).find(|step| step * STEPS_MAX >= total);
        let step_ms = step_ms.unwrap_or_else(|| total.div_ceil(STEPS_MAX * DAY_MS) * DAY_MS);
        Self { from, step_ms, steps: total.div_ceil(step_ms) }
    }

    /// The left edge and the width of a phase, in percent.
    fn extent(self, phase: &TimelinePhase) -> (f64, f64) {
        let left = self.percent(phase.from).min(100.0 - WIDTH_MIN);
        (left, (self.percent(phase.to) - left).max(WIDTH_MIN))
    }

    /// The position of a time on the axis.
    fn percent(self, time: Timestamp) -> f64 {
        time.since(self.from).as_ms() as f64 * 100.0 / (self.step_ms * self.steps) as f64
    }

    fn labels(self) -> Html {
        html! {
            div .time-axis aria-hidden="true" {
                svg height="16" {
                    text x="0" y="12" { "0" }
                    @for step in 1..=self.steps {
                        @let anchor = if step == self.steps { "end" } else { "middle" };
                        text x=(format!("{}%", step * 100 / self.steps)) y="12" text-anchor=(anchor) { (span(step * self.step_ms)) }
                    }
                }
            }
        }
    }
}

/// Reads the timeline of a deploy. The status may be from the leader, which can be ahead of this server.
pub(super) async fn read(app: &AppPage, deploy: DeployId) -> ApiResult<DeployTimeline> {
    let [name, env] = app.names();
    let id = deploy.to_string();
    let query = format!("at_least={}", app.status.event);
    app.page.get(&routes::DEPLOY_TIMELINE, &[name, env, id.as_str()], &query).await
}

/// The bars with their axis and legend.
pub(super) fn render(app: &AppPage, timeline: &DeployTimeline) -> Html {
    if timeline.bars.is_empty() && timeline.is_partial {
        return html! { p .none { "Only the last 50 deploys keep their timelines. The steps of this one are in the events." } };
    }
    if timeline.bars.is_empty() {
        return html! { p .none { "No instance has been started or stopped by this deploy." } };
    }

    let axis = Axis::new(timeline.from, timeline.to);
    let phases = timeline.bars.iter().flat_map(|bar| &bar.phases);
    let shown_kinds: Vec<PhaseKind> = phases.map(|phase| phase.name).collect();
    html! {
        ol .deploy-bars { @for bar in &timeline.bars { (row(app, axis, bar)) } }
        (axis.labels())
        p .phases.note aria-hidden="true" {
            @for kind in PhaseKind::ALL {
                @if shown_kinds.contains(&kind) { span { i class=(class(kind)) {} " " (kind) } }
            }
        }
        @if timeline.is_partial { p .note { "This deploy is too large to show whole. Its later steps are in the events." } }
    }
}

/// The CSS class with the colour of a phase.
const fn class(phase: PhaseKind) -> &'static str {
    match phase {
        PhaseKind::Waiting => "phase-waiting",
        PhaseKind::Pulling => "phase-pulling",
        PhaseKind::Starting => "busy",
        PhaseKind::Running => "phase-running",
        PhaseKind::Ready => "phase-ready",
        PhaseKind::Stable => "ok",
        PhaseKind::Failed => "bad",
        PhaseKind::Draining => "phase-draining",
    }
}

fn phase_text(phase: &TimelinePhase) -> String {
    format!("{} {}", phase.name, span(phase.to.since(phase.from).as_ms()))
}

/// Renders one instance in the timeline of a deploy: its name, and a bar with a segment for each of its phases.
fn row(app: &AppPage, axis: Axis, bar: &TimelineBar) -> Html {
    let last_phase_start = bar.phases.last().map_or(axis.from, |phase| phase.from);
    let logs_url = app.url(format!("/logs?process={}&at={}", bar.process, last_phase_start.as_ms()));
    let phase_texts: Vec<String> = bar.phases.iter().map(phase_text).collect();

    html! {
        li data-instance=(bar.instance) {
            span {
                @if app.page.may(&routes::ENV_LOGS) { a href=(logs_url) { (bar.process) } } @else { (bar.process) }
                " " (short_id(bar.instance)) " "
                span .note {
                    @if bar.is_old { "old, release " (bar.release) ", " } @else if bar.is_task { "task, " }
                    "on " (bar.node)
                }
                span .unseen { ": " (phase_texts.join(", ")) }
            }

            svg height="14" aria-hidden="true" {
                @for phase in &bar.phases {
                    @let (left, width) = axis.extent(phase);
                    rect class=(class(phase.name)) x=(format!("{left:.1}%")) width=(format!("{width:.1}%")) height="14" {
                        title { (phase_text(phase)) }
                    }
                }
            }
            @if let Some(reason) = &bar.reason { p .note { (reason) } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axis_has_round_steps_and_shows_last_instant() {
        let at = Timestamp::from_ms;
        for (ms, step_ms, steps) in
            [(0, 1000, 1), (12_300, 5000, 3), (300_000, 60_000, 5), (600_000_000, 172_800_000, 4)]
        {
            let axis = Axis::new(at(7), at(7 + ms));
            assert_eq!((axis.step_ms, axis.steps), (step_ms, steps), "{ms}");
        }
        let phase = |from, to| TimelinePhase { name: PhaseKind::Failed, from: at(from), to: at(to) };
        let axis = Axis::new(at(0), at(4000));
        assert_eq!(axis.extent(&phase(1000, 3000)), (25.0, 50.0));
        let (left, width) = axis.extent(&phase(4000, 4000));
        assert!(width >= WIDTH_MIN && left + width < 100.01, "{left} {width}");
    }
}
