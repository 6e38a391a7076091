//! Graphs: the tab of an app, and the section of an instance, a host or a volume. The legends are rendered here, and
//! `plots.js` draws the lines.

use super::{
    app::AppPage,
    period::{self, Period},
};
use crate::{
    assets, components,
    page_context::{ApiResult, PageContext, query},
};
use axum::response::Response;
use holdfast_api::{
    graphs::{Graph, GraphLine, GraphSet, GraphUnit},
    routes,
};
use holdfast_types::{ByteSize, InstanceId};
use maud::{Html, html};

/// The values of `?range`, and their titles. The first is the default.
const RANGES: [(&str, &str); 3] = [("hour", "Hour"), ("day", "Day"), ("week", "Week")];

/// What a section is about. `env` is the names of app and environment.
#[derive(Clone, Copy)]
pub(crate) enum Subject<'a> {
    Instance { env: [&'a str; 2], id: InstanceId },
    Host(&'a str),
    Volume { env: [&'a str; 2], name: &'a str },
}

/// `GET /apps/{app}/{env}/graphs`
pub(crate) async fn of_app(app: AppPage) -> Response {
    let page = &app.page;
    let names = app.names();
    let route = page.url.param("route");
    let params = format!("{}&{}", time_params(page), query(&[("route", &route)]));
    let mut graphs = page.get(&routes::ENV_GRAPHS, &names, &params).await;

    // Processes come before tasks, which gives them the colours that they have in logs.
    if let Ok(set) = &mut graphs {
        for graph in &mut set.graphs {
            graph.lines.sort_by_key(|line| {
                !app.status.processes.iter().any(|row| row.process.as_str() == line.name)
            });
        }
    }

    let title = if route.is_empty() { "Usage" } else { "Traffic" };
    app.render("Graphs", Ok(render(page, title, "", "cap", &graphs)))
}

/// The graphs of something on its own page, or why there are none. It begins with an `h2`.
pub(crate) async fn section(page: &PageContext, subject: Subject<'_>) -> Html {
    let range = time_params(page);
    let (operation, path, params, limit) = match subject {
        Subject::Instance { env, id } => {
            (routes::ENV_GRAPHS, env.to_vec(), format!("{range}&instance={id}"), "cap")
        }
        Subject::Host(name) => (routes::NODE_GRAPHS, vec![name], range, "total"),
        Subject::Volume { env: [app, env], name } => {
            (routes::VOLUME_GRAPHS, vec![app, env, name], range, "size")
        }
    };
    let graphs = page.get(&operation, &path, &params).await;
    render(page, "Usage", "#graph-range", limit, &graphs)
}

/// The part of the API's query that says which time the graphs cover.
fn time_params(page: &PageContext) -> String {
    let mut params = format!("range={}", range(page));
    for (name, time) in Period::of(page).ends() {
        params.push_str(&format!("&{name}={}", time.as_ms()));
    }
    params
}

fn range(page: &PageContext) -> &'static str {
    let wanted = page.url.param("range");
    RANGES.into_iter().find(|(name, _)| *name == wanted).unwrap_or(RANGES[0]).0
}

/// `anchor` keeps the graphs in view when the range changes. `limit` is the word for the dashed lines.
fn render(page: &PageContext, title: &str, anchor: &str, limit: &str, graphs: &ApiResult<GraphSet>) -> Html {
    let library = page.include(&assets::PLOTS);

    // A period has a tab of its own, and the other tabs leave it.
    let period_title = Period::of(page).title();
    let url_without_period = page.url.without(&period::PARAMS);
    let mut ranges = Vec::new();
    if let Some(title) = &period_title {
        ranges.push((format!("{}{anchor}", page.url), title.as_str(), true));
    }
    for (name, title) in RANGES {
        let is_open = period_title.is_none() && name == range(page);
        ranges.push((url_without_period.with("range", name) + anchor, title, is_open));
    }

    // The data is an attribute of the wrapper, whose attributes are not compared when the page is updated.
    let data = match graphs {
        Ok(set) if library.is_ok() => serde_json::to_string(set).unwrap_or_default(),
        _ => String::new(),
    };

    html! {
        div .head #graph-range { h2 { (title) } (components::tabs("Time range", ranges)) }
        @if let Err(notice) = &library { (notice) }
        div #graphs data-renewed data-graphs=(data) {
            @match graphs {
                Ok(set) => (cards(page, set, limit, library.is_ok())),
                Err(problem) => (page.problem(problem)),
            }
        }
    }
}

/// Renders a card for each graph, grouped by route, and links to the routes whose graphs are not shown.
fn cards(page: &PageContext, set: &GraphSet, limit: &str, has_plots: bool) -> Html {
    let mut other_routes = Vec::new();
    for route in &set.routes {
        let is_shown = set.graphs.iter().any(|graph| graph.route.as_deref() == Some(route.as_str()));
        if !is_shown {
            other_routes.push(route);
        }
    }

    html! {
        @if let Some(warning) = &set.warning { p .notice.warn { "The graphs are not current: " (warning) "." } }

        @for group in set.graphs.chunk_by(|left, right| left.route == right.route) {
            @if let Some(route) = &group[0].route { h2 { (route) } }
            div .columns.graphs {
                @for graph in group {
                    div .card data-graph=(graph.title) {
                        h3 { (graph.title) " " span .quiet data-time {} }
                        @if graph.lines.is_empty() { p .none { (no_data_text(graph)) } } @else {
                            ul .graph-legend { @for line in &graph.lines { (legend(line, graph.unit, limit)) } }
                            @if has_plots { div .plot {} }
                        }
                    }
                }
            }
        }

        @if !other_routes.is_empty() {
            h2 { "Other routes" }
            p .toolbar { @for route in &other_routes { a .button href=(page.url.with("route", route)) { (route) } } }
        }
        @if !page.url.param("route").is_empty() { p { a href=(page.url.with("route", "")) { "All graphs of this app" } } }

        p .note data-start=(set.start.as_ms()) {
            "A point covers " (components::span(set.step_ms)) ": sizes are the peak in it, all else is the average."
            @if set.graphs.iter().any(|graph| graph.unit == GraphUnit::Cores) { " 100% CPU is one core." }
            @if has_plots && !set.deploys.is_empty() { " Vertical lines are deploys." }
        }
    }
}

fn no_data_text(graph: &Graph) -> &'static str {
    match graph.unit {
        GraphUnit::Seconds => "No responses in this range.",
        _ => "No samples in this range. New ones appear within 20 seconds.",
    }
}

fn legend(line: &GraphLine, unit: GraphUnit, limit: &str) -> Html {
    // The newest point may not be stored yet.
    let current = line.values.iter().rev().take(2).flatten().next();
    let peak = line.values.iter().flatten().copied().fold(0.0, f64::max);
    html! {
        li {
            span .swatch {} (line.name) " "
            strong { (components::or_dash(current.map(|value| format_value(*value, unit)))) } " "
            span .quiet {
                "peak " (format_value(peak, unit))
                @if let Some(value) = line.limits.iter().rev().flatten().next() { " · " (limit) " " (format_value(*value, unit)) }
            }
        }
    }
}

/// As `plots.js` does on axes.
fn format_value(value: f64, unit: GraphUnit) -> String {
    match unit {
        GraphUnit::Bytes => components::size(ByteSize::from_bytes(value as u64)),
        GraphUnit::Cores => format!("{}%", three_digits(value * 100.0)),
        GraphUnit::PerSecond => format!("{}/s", three_digits(value)),
        GraphUnit::Seconds if value < 1.0 => format!("{} ms", three_digits(value * 1000.0)),
        GraphUnit::Seconds => format!("{} s", three_digits(value)),
    }
}

/// Rounds to three significant digits, and to at most five decimal places. Digits before the point are all kept.
fn three_digits(value: f64) -> f64 {
    let decimal_places = (2.0 - value.log10().floor()).clamp(0.0, 5.0);
    let scale = 10_f64.powi(decimal_places as i32);
    (value * scale).round() / scale
}
