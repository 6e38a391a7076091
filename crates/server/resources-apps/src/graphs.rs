//! Graphs of environments, instances, volumes and hosts.

use crate::volumes::VolumeRef;
use holdfast_api::{
    Code,
    graphs::{DeployMark, Graph, GraphLine, GraphQuery, GraphRange, GraphSet, GraphUnit},
};
use holdfast_domain::state::DeployState;
use holdfast_os::metrics::BUCKETS;
use holdfast_server_http::{Read, Result, lookup::EnvironmentRef, missing, refused};
use holdfast_server_storage::graphs::{Key, Row, Selection, Series, Table};
use holdfast_types::{EnvId, NodeId, RouteId, Timestamp, manifest::RouteMode};

/// Routes that have graphs in the response for a whole environment.
const ROUTES_MAX: usize = 4;
/// Deploys in one response.
const DEPLOYS_MAX: usize = 200;

/// `GET …/envs/{env}/graphs`
pub(crate) async fn of_env(read: Read<GraphQuery>, env: EnvironmentRef) -> Result<GraphSet> {
    if let Some(id) = read.query.instance {
        let key = Key { owner: env.id.as_u128(), series: Series::Instance(id) };
        let table = load(&read, Selection::One(key)).await?;
        return Ok(graph_set(&read, &table, usage(&table), Some(env.id)));
    }

    let mut routes = routes(&read, env.id);
    let names: Vec<String> = routes.iter().map(|route| route.name.clone()).collect();
    if let Some(name) = &read.query.route {
        routes.retain(|route| route.name == *name);
        if routes.is_empty() {
            return Err(missing(format_args!("route {name}")));
        }
    }
    routes.truncate(ROUTES_MAX);

    let ids: Vec<RouteId> = routes.iter().map(|route| route.id).collect();
    let table = load(&read, Selection::Env(env.id, ids)).await?;
    let mut graphs = if read.query.route.is_none() { usage(&table) } else { Vec::new() };
    graphs.extend(routes.iter().flat_map(|route| traffic(&table, route)));
    Ok(GraphSet { routes: names, ..graph_set(&read, &table, graphs, Some(env.id)) })
}

/// `GET …/volumes/{volume}/graphs`
pub(crate) async fn of_volume(read: Read<GraphQuery>, volume: VolumeRef) -> Result<GraphSet> {
    let key = Key { owner: volume.record.env.as_u128(), series: Series::Volume(volume.id) };
    let table = load(&read, Selection::One(key)).await?;
    let lines = table.series.values().map(|rows| size_line("used", rows)).collect();
    let graph = Graph { title: "Disk".to_owned(), route: None, unit: GraphUnit::Bytes, lines };
    Ok(graph_set(&read, &table, vec![graph], Some(volume.env.id)))
}

/// `GET /v1/nodes/{node}/graphs`
pub(crate) async fn of_node(read: Read<GraphQuery>, node: NodeId) -> Result<GraphSet> {
    let table = load(&read, Selection::One(Key { owner: node.as_u128(), series: Series::Host })).await?;
    Ok(graph_set(&read, &table, usage(&table), None))
}

struct NamedRoute {
    name: String,
    id: RouteId,
    mode: RouteMode,
}

/// By name, redirects last.
fn routes(read: &Read<GraphQuery>, env: EnvId) -> Vec<NamedRoute> {
    let mut all: Vec<_> = read.state.routes_of(env).collect();
    all.sort_by_cached_key(|(_, route)| (route.process.is_none(), route.matches.to_string()));
    all.into_iter()
        .map(|(id, route)| NamedRoute { name: route.matches.to_string(), id, mode: route.matches.mode() })
        .collect()
}

async fn load(read: &Read<GraphQuery>, selection: Selection) -> Result<Table> {
    let _turn = read.http.graph_turns.take(&read.caller, &read.state).await?;
    let now = read.http.core.now();
    let period = period(&read.query, now);
    let range = period.as_ref().map_or(read.query.range, |period| GraphRange::reaching(period.start, now));

    let table = read.http.graphs.with_store(move |store| store.read(&selection, range, now)).await;
    let mut table = table
        .map_err(|error| refused(Code::Unavailable, format!("the server cannot read its graphs: {error}")))?;
    if let Some(period) = period {
        table.crop(period.start, period.end);
    }
    Ok(table)
}

/// The period that a query asks for instead of a range that ends now.
fn period(query: &GraphQuery, now: Timestamp) -> Option<std::ops::Range<Timestamp>> {
    if let Some(since) = query.since {
        return Some(since..query.until.unwrap_or(now));
    }
    let until = query.until?;
    let length = holdfast_types::DurationMs::from_ms(query.range.points() * query.range.step_ms());
    Some(until.minus(length)..until)
}

fn graph_set(read: &Read<GraphQuery>, table: &Table, graphs: Vec<Graph>, env: Option<EnvId>) -> GraphSet {
    GraphSet {
        start: table.start,
        step_ms: table.step_ms,
        graphs,
        deploys: env.map(|env| deploys(read, env, table)).unwrap_or_default(),
        routes: Vec::new(),
        warning: read.http.graphs.warning(),
    }
}

fn deploys(read: &Read<GraphQuery>, env: EnvId, table: &Table) -> Vec<DeployMark> {
    let history = read.http.core.with_views(|views| views.deploys().clone());
    let newest = history.envs.get(&env).into_iter().flatten().rev();
    let marks = newest.filter_map(|id| {
        let deploy = history.deploys.get(id)?;
        Some(DeployMark {
            at: deploy.steps.first()?.mark.at,
            release: read.state.release_number(env, deploy.release).map_or(0, u64::from),
            is_failed: deploy.state == DeployState::Failed,
        })
    });

    // The newest step is not in a table yet, but its deploys are marked.
    let period = table.start..table.end.plus(holdfast_types::DurationMs::from_ms(table.step_ms));
    let mut marks: Vec<DeployMark> =
        marks.filter(|mark| period.contains(&mark.at)).take(DEPLOYS_MAX).collect();
    marks.reverse();
    marks
}

/// Memory and CPU, with a line for each process, or for the one instance or host.
fn usage(table: &Table) -> Vec<Graph> {
    let mut memory = Vec::new();
    let mut cpu = Vec::new();
    for (series, rows) in &table.series {
        let name = match series {
            Series::Process(name) => name.as_str(),
            Series::Host | Series::Instance(_) => "used",
            Series::Need(_) | Series::Route(_) | Series::Volume(_) => continue,
        };
        memory.push(size_line(name, rows));
        let limits = if *series == Series::Host { values(rows, |row| Some(row.mean(1))) } else { Vec::new() };
        cpu.push(GraphLine { limits, ..mean_line(name, rows, 0) });
    }
    vec![
        Graph { title: "Memory".to_owned(), route: None, unit: GraphUnit::Bytes, lines: memory },
        Graph { title: "CPU".to_owned(), route: None, unit: GraphUnit::Cores, lines: cpu },
    ]
}

/// Makes the graphs of a route. Its rows have all traffic in column 0, errors in column 1, and then latency buckets.
fn traffic(table: &Table, route: &NamedRoute) -> Vec<Graph> {
    let rows = table.series.get(&Series::Route(route.id)).map(Vec::as_slice).unwrap_or_default();
    if route.mode != RouteMode::Http {
        return vec![
            route_graph(route, "Connections", GraphUnit::PerSecond, vec![mean_line("new", rows, 0)]),
            route_graph(route, "Errors", GraphUnit::PerSecond, vec![mean_line("refused", rows, 1)]),
        ];
    }

    let mut latencies = Vec::new();
    for (name, part) in [("p50", 0.5), ("p95", 0.95), ("p99", 0.99)] {
        latencies.push(line(name, rows, |row| quantile(row.sums.get(2..)?, part)));
    }
    vec![
        route_graph(route, "Requests", GraphUnit::PerSecond, vec![mean_line("all", rows, 0)]),
        route_graph(route, "Errors", GraphUnit::PerSecond, vec![mean_line("5xx", rows, 1)]),
        route_graph(route, "Latency", GraphUnit::Seconds, latencies),
    ]
}

/// Makes a graph of the lines that have any value.
fn route_graph(route: &NamedRoute, title: &str, unit: GraphUnit, mut lines: Vec<GraphLine>) -> Graph {
    lines.retain(|line| line.values.iter().any(Option::is_some));
    Graph { title: title.to_owned(), route: Some(route.name.clone()), unit, lines }
}

fn mean_line(name: &str, rows: &[Option<Row>], column: usize) -> GraphLine {
    line(name, rows, |row| Some(row.mean(column)))
}

fn size_line(name: &str, rows: &[Option<Row>]) -> GraphLine {
    let limits = values(rows, |row| Some(row.peaks[1] as f64));
    GraphLine { limits, ..line(name, rows, |row| Some(row.peaks[0] as f64)) }
}

fn line(name: &str, rows: &[Option<Row>], value: impl Fn(&Row) -> Option<f64>) -> GraphLine {
    GraphLine { name: name.to_owned(), values: values(rows, value), limits: Vec::new() }
}

/// Rounded, because the digits would be most of the response.
fn values(rows: &[Option<Row>], value: impl Fn(&Row) -> Option<f64>) -> Vec<Option<f64>> {
    rows.iter().map(|row| Some((value(row.as_ref()?)? * 1e5).round() / 1e5)).collect()
}

/// Interpolates within a bucket, as Prometheus's `histogram_quantile` does. None without responses.
fn quantile(counts: &[u64], part: f64) -> Option<f64> {
    let mut rank = part * counts.iter().map(|count| *count as f64).sum::<f64>();
    let mut lower = 0.0;
    for (index, count) in counts.iter().map(|count| *count as f64).enumerate() {
        let upper = BUCKETS.get(index).copied().unwrap_or(lower);
        if count > 0.0 && rank <= count {
            return Some(lower + (upper - lower) * rank / count);
        }
        rank -= count;
        lower = upper;
    }
    None
}
