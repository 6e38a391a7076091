//! The picture of an app.
//!
//! ```text
//!   routes ──▶ processes and tasks ──▶ volumes
//!                  ◀╌╯ depends_on
//! ```
//! Boxes are HTML of one height, so the lines between the columns can be computed. A phone shows no lines: each box also
//! names what it leads to.

use super::AppPage;
use crate::{
    components::{self, Tone, badge},
    pages::volumes,
};
use holdfast_api::{InstanceRow, ProcessStatus, RouteRow, TaskRow, TaskTrigger, VolumeRow, routes};
use holdfast_types::{Name, manifest::RouteMode};
use maud::{Html, html};

/// The height of a box with its gap, in the units of the lines; see `.app-map` in the stylesheet.
const ROW: usize = 80;
/// The middle of a box, from its top.
const MIDDLE: usize = 36;
/// Blocks in the box of a process, the worst first. Its text has all numbers.
const BLOCKS_MAX: usize = 24;

/// A box in an outer column.
struct OuterBox {
    /// The rows of the processes and tasks that the box is joined to.
    connected_rows: Vec<usize>,
    content: Html,
}

/// Renders the diagram of an app in three columns: routes, processes and tasks, and volumes.
///
/// `instances` must list all instances of the app, or be empty. If it is empty, the diagram shows no memory usage.
pub(super) fn render(app: &AppPage, tasks: &[TaskRow], instances: &[InstanceRow]) -> Html {
    let status = &app.status;

    // The middle column has the processes with a route, then the other processes, and then the tasks.
    let (routed, unrouted): (Vec<&ProcessStatus>, Vec<&ProcessStatus>) =
        status.processes.iter().partition(|process| has_route(app, &process.process));
    let processes = [routed, unrouted].concat();
    let mut workloads: Vec<&Name> = processes.iter().map(|process| &process.process).collect();
    workloads.extend(tasks.iter().map(|task| &task.name));

    let route_boxes = status.routes.iter().map(|route| OuterBox {
        connected_rows: rows_of(&workloads, &route.process),
        content: route_box(app, route),
    });
    let volume_boxes = status.volumes.iter().map(|volume| OuterBox {
        connected_rows: rows_of(&workloads, mounting_workloads(volume)),
        content: volume_box(app, volume),
    });
    let left_column = align_with_workloads(route_boxes.collect());
    let right_column = align_with_workloads(volume_boxes.collect());

    let row_count = workloads.len().max(left_column.len()).max(right_column.len()).max(1);
    let view_box = format!("0 0 64 {}", row_count * ROW);

    html! {
        div .app-map {
            (column("Routes", &left_column))
            svg viewBox=(view_box) aria-hidden="true" {
                @for (box_row, workload_row) in connections(&left_column) { (connecting_line(box_row, workload_row)) }
            }

            div {
                h3 { "Processes" @if !tasks.is_empty() { " and tasks" } }
                @if workloads.is_empty() { p .none { "None" } }
                @for process in &processes { (process_box(app, process, instances)) }
                @for task in tasks { (task_box(app, task)) }
            }

            svg viewBox=(view_box) aria-hidden="true" {
                @for (box_row, workload_row) in connections(&right_column) { (connecting_line(workload_row, box_row)) }
                (dependency_arrows(app, &workloads))
            }
            (column("Volumes", &right_column))
        }
    }
}

fn has_route(app: &AppPage, process: &Name) -> bool {
    app.status.routes.iter().any(|route| route.process.as_ref() == Some(process))
}

/// The row of a process or task in the middle column.
fn row_of(workloads: &[&Name], name: &Name) -> Option<usize> {
    workloads.iter().position(|workload| *workload == name)
}

fn rows_of<'a>(workloads: &[&Name], names: impl IntoIterator<Item = &'a Name>) -> Vec<usize> {
    names.into_iter().filter_map(|name| row_of(workloads, name)).collect()
}

fn dependency_arrows(app: &AppPage, workloads: &[&Name]) -> Html {
    html! {
        @for (name, dependencies) in &app.status.depends_on {
            @if let Some(from) = row_of(workloads, name) {
                @for to in rows_of(workloads, dependencies) { (arrow(from, to)) }
            }
        }
    }
}

/// Puts each box beside the first one that it is joined to, or as little below as possible. Other rows stay vacant.
fn align_with_workloads(mut boxes: Vec<OuterBox>) -> Vec<Option<OuterBox>> {
    boxes.sort_by_key(|outer_box| outer_box.first_connected_row().unwrap_or(usize::MAX));
    let mut rows = Vec::new();
    for outer_box in boxes {
        let row = rows.len().max(outer_box.first_connected_row().unwrap_or(0));
        rows.resize_with(row, || None);
        rows.push(Some(outer_box));
    }
    rows
}

impl OuterBox {
    fn first_connected_row(&self) -> Option<usize> {
        self.connected_rows.iter().min().copied()
    }
}

/// Returns the two ends of each line: the row of a box in this column, and the row of a process or task.
fn connections(column: &[Option<OuterBox>]) -> Vec<(usize, usize)> {
    let mut joints = Vec::new();
    for (box_row, outer_box) in column.iter().enumerate() {
        let Some(outer_box) = outer_box else { continue };
        for &workload_row in &outer_box.connected_rows {
            joints.push((box_row, workload_row));
        }
    }
    joints
}

fn column(title: &str, rows: &[Option<OuterBox>]) -> Html {
    html! {
        div {
            h3 { (title) }
            @if rows.is_empty() { p .none { "None" } }
            @for row in rows { @if let Some(outer_box) = row { (outer_box.content) } @else { div .vacant {} } }
        }
    }
}

fn connecting_line(left: usize, right: usize) -> Html {
    let left = left * ROW + MIDDLE;
    let right = right * ROW + MIDDLE;
    html! { path d=(format!("M0 {left}C32 {left} 32 {right} 64 {right}")) {} }
}

/// An arrow from a box to one that it depends on. Longer ones swing wider, so that they can be told apart.
fn arrow(from: usize, to: usize) -> Html {
    let reach = (24 + 8 * from.abs_diff(to)).min(76);
    let from = from * ROW + MIDDLE + 18;
    let to = to * ROW + MIDDLE - 18;
    html! {
        path .needs d=(format!("M0 {from}C{reach} {from} {reach} {to} 2 {to}")) {}
        path .tip d=(format!("M2 {to}m6 -4l-6 4l6 4")) {}
    }
}

/// A box: a name with a badge, a line of facts, and a line on what it leads to.
fn linked_box(url: &str, tone: Tone, (name, state): (&str, &str), facts: &Html, relation: &str) -> Html {
    html! {
        a href=(url) class=(tone.class()) {
            span { strong title=(name) { (name) } " " (badge(tone, state)) }
            @if !crate::components::is_empty(facts) { span { (facts) } }
            @if !relation.is_empty() { span { span .quiet title=(relation) { (relation) } } }
        }
    }
}

fn route_box(app: &AppPage, route: &RouteRow) -> Html {
    let state = route.state_label();
    let name = &if route.mode == RouteMode::Http { route.address() } else { route.label() };
    linked_box(
        &app.url("/settings#routes"),
        Tone::of_state(state),
        (name, state.word),
        &Html::default(),
        &format!("to {}", route.target()),
    )
}

/// Renders the box of a process in the diagram, with a coloured block for each instance and their memory usage.
fn process_box(app: &AppPage, process: &ProcessStatus, instances: &[InstanceRow]) -> Html {
    let &ProcessStatus { desired, ready, starting, draining, failing, .. } = process;
    let name = &process.process;
    let missing = desired.saturating_sub(ready + starting + failing);
    let unready_groups = [
        (failing, Tone::Bad, "failing"),
        (starting, Tone::Busy, "starting"),
        (draining, Tone::Warn, "draining"),
        (missing, Tone::Idle, "missing"),
    ];

    // Instances that are not ready come first, so that they remain visible if there are too many blocks to show.
    let mut blocks = Vec::new();
    let mut figures = Vec::new();
    for (count, tone, label) in unready_groups {
        if count > 0 {
            blocks.extend(std::iter::repeat_n(tone, count as usize).take(BLOCKS_MAX));
            figures.push(format!("{count} {label}"));
        }
    }
    blocks.extend(std::iter::repeat_n(Tone::Ok, ready as usize).take(BLOCKS_MAX));
    blocks.truncate(BLOCKS_MAX);
    figures.extend(memory_usage_text(name, instances));

    let facts = html! {
        span .replicas aria-hidden="true" { @for tone in blocks { i class=(tone.class()) {} } }
        span .quiet { (figures.join(" · ")) }
    };
    let url = if app.page.may(&routes::ENV_LOGS) {
        app.url(format!("/logs?process={name}"))
    } else {
        "#instances".to_owned()
    };
    let readiness = format!("{ready}/{desired} ready");
    let dependencies = dependency_text(app, name);
    linked_box(&url, process_tone(process), (name.as_str(), &readiness), &facts, &dependencies)
}

fn process_tone(process: &ProcessStatus) -> Tone {
    let &ProcessStatus { desired, ready, starting, draining, failing, .. } = process;
    if failing > 0 {
        Tone::Bad
    } else if starting + draining > 0 {
        Tone::Busy
    } else if desired == 0 && ready == 0 {
        Tone::Idle
    } else if ready < desired {
        Tone::Warn
    } else {
        Tone::Ok
    }
}

/// The memory that the instances of a process use together, with their limit; none if no instance has reported any.
fn memory_usage_text(process: &Name, instances: &[InstanceRow]) -> Option<String> {
    let mut used = 0;
    let mut limit = 0;
    for instance in instances {
        if instance.process == *process
            && let Some(usage) = instance.usage
        {
            used += usage.memory_bytes;
            limit += usage.memory_limit_bytes;
        }
    }
    if limit > 0 { Some(components::size_of_limit(used, limit)) } else { None }
}

fn task_box(app: &AppPage, task: &TaskRow) -> Html {
    let state = task.last.as_ref().map_or_else(|| "not run yet".to_owned(), |run| run.state.to_string());
    let trigger = match &task.trigger {
        TaskTrigger::Deploy => "runs before a release serves".to_owned(),
        TaskTrigger::Request => "runs on request".to_owned(),
        schedule @ TaskTrigger::Schedule { .. } => schedule.to_string(),
    };
    let facts = html! { span .quiet { "task · " (trigger) } };
    linked_box(
        &app.url("/tasks"),
        task.last.as_ref().map_or(Tone::Idle, |run| Tone::of_state(run.state)),
        (task.name.as_str(), &state),
        &facts,
        &dependency_text(app, &task.name),
    )
}

fn dependency_text(app: &AppPage, name: &Name) -> String {
    app.status.depends_on.get(name).map(|others| format!("depends on {}", listed(others))).unwrap_or_default()
}

fn volume_box(app: &AppPage, volume: &VolumeRow) -> Html {
    let tone = volumes::tone(volume);
    let state = if tone == Tone::Warn { "has a problem" } else { volume.state.as_str() };
    let facts = html! {
        span .quiet {
            (volume.usage().unwrap_or_else(|| components::size(volume.size))) " on " (volume.node)
        }
        @for text in volume.database_summary(app.page.now).into_iter().flatten() { span .quiet { (text) } }
    };
    let users = listed(mounting_workloads(volume));
    let relation = if users.is_empty() { users } else { format!("mounted by {users}") };
    linked_box(
        &app.url(format!("/volumes/{}", volume.id)),
        tone,
        (volume.name.as_str(), state),
        &facts,
        &relation,
    )
}

/// The processes and tasks that mount a volume.
fn mounting_workloads(volume: &VolumeRow) -> Vec<&Name> {
    let Some(attachment) = &volume.attachment else { return Vec::new() };
    let mut users: Vec<&Name> = attachment.mounts.iter().map(|mount| &mount.process).collect();
    users.push(&attachment.process);
    users.sort();
    users.dedup();
    users
}

fn listed<'a>(names: impl IntoIterator<Item = &'a Name>) -> String {
    names.into_iter().map(Name::as_str).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boxes_stand_beside_what_they_are_joined_to() {
        let boxes = [vec![], vec![3, 4], vec![0], vec![0]]
            .map(|connected_rows| OuterBox { connected_rows, content: Html::default() });
        let rows = align_with_workloads(boxes.into());
        assert_eq!(connections(&rows), [(0, 0), (1, 0), (3, 3), (3, 4)]);
        assert!(rows[2].is_none() && rows[4].is_some(), "a redirect comes last");
    }
}
