//! The first page: environments with their verdicts, the server, nodes and the last events.

use super::env_link;
use crate::{
    components::{self, or_dash, table},
    layout::Refresh,
    page_context::{ApiResult, PageContext},
};
use axum::response::Response;
use holdfast_api::{ClusterStatus, Code, EnvStatus, EventPage, NodeRow, Page, Ready, routes};
use holdfast_types::{EventId, Timestamp};
use maud::{Markup, html};
use std::collections::BTreeMap;

/// Environments that are shown.
const ENVIRONMENTS: usize = 24;
/// Events that are shown.
const EVENTS: u64 = 12;

struct Overview {
    now: Timestamp,
    environments: Vec<EnvStatus>,
    /// How many environments are not shown.
    others: usize,
    ready: ApiResult<Ready>,
    cluster: ApiResult<ClusterStatus>,
    nodes: ApiResult<Page<NodeRow>>,
    events: ApiResult<EventPage>,
}

/// `GET /`
pub(crate) async fn show(page: PageContext) -> Response {
    let content = collect(&page).await.map(|overview| render(&overview));
    page.render("Overview", Refresh::OnEventsAndTimer, content)
}

async fn collect(page: &PageContext) -> ApiResult<Overview> {
    let apps = page.get(&routes::APPS, &[], "").await?;
    let envs = apps.rows.iter().flat_map(|app| app.envs.iter().map(|env| (app.name.as_str(), env.as_str())));
    let all: Vec<_> = envs.collect();
    let mut environments = Vec::new();
    for (app, env) in all.iter().take(ENVIRONMENTS) {
        match page.get(&routes::ENV, &[app, env], "").await {
            Ok(status) => environments.push(status),
            // It was deleted since the list was read.
            Err(problem) if problem.code == Code::NotFound => {}
            Err(problem) => return Err(problem),
        }
    }
    let after = page.freshness().event.map_or(0, EventId::get).saturating_sub(EVENTS);
    Ok(Overview {
        now: page.now,
        others: all.len().saturating_sub(ENVIRONMENTS),
        environments,
        ready: page.get(&routes::HEALTH_READY, &[], "").await,
        cluster: page.get(&routes::CLUSTER, &[], "").await,
        nodes: page.get(&routes::NODES, &[], "").await,
        events: page.get(&routes::EVENTS, &[], &format!("after={after}")).await,
    })
}

fn render(overview: &Overview) -> Markup {
    let unavailable = |what: &str, why: &str| html! { p { (what) " not available: " (why) } };
    html! {
        h1 { "Overview" }
        (environments(&overview.environments))
        @if overview.others > 0 { p { (overview.others) " more: " a href="/apps" { "all apps" } } }
        div .columns {
            section #server data-renewed aria-labelledby="server-heading" {
                h2 #server-heading { "Server" }
                @match &overview.ready {
                    Ok(ready) => (server(ready)),
                    Err(problem) => p { "Does not accept writes: " (problem.detail) },
                }
                @match &overview.cluster {
                    Ok(status) => (cluster(status)),
                    Err(problem) if problem.code == Code::Forbidden => {},
                    Err(problem) => (unavailable("Cluster", &problem.detail)),
                }
            }
            section #machines data-renewed aria-labelledby="machines-heading" {
                h2 #machines-heading { "Nodes" }
                @match &overview.nodes {
                    Ok(page) => (nodes(&page.rows)),
                    Err(problem) if problem.code == Code::Forbidden => p { "Shown to those with a role on the cluster." },
                    Err(problem) => (unavailable("Nodes", &problem.detail)),
                }
            }
        }
        @match &overview.events {
            Ok(page) => {
                (super::events::events_table("last", "Latest events", &page.events, overview.now))
                p { a href="/events" { "All events" } }
            }
            Err(problem) => (unavailable("Events", &problem.detail)),
        }
    }
}

fn environments(environments: &[EnvStatus]) -> Markup {
    let sum = |env: &EnvStatus, count: fn(&holdfast_api::ProcessStatus) -> u32| {
        env.processes.iter().map(count).sum::<u32>()
    };
    table(
        "environments",
        "Environments",
        "none yet. Create one with: holdfast apply",
        environments,
        &[
            ("Environment", &|env| env_link(env.app.as_str(), env.env.as_str())),
            ("Health", &|env| html! { (env.verdict.health) }),
            ("Release", &|env| or_dash(env.release.as_ref().map(|release| release.number))),
            ("Desired", &|env| html! { (sum(env, |process| process.desired)) }),
            ("Ready", &|env| html! { (sum(env, |process| process.ready)) }),
            ("Routed", &|env| {
                html! {
                    @if env.routes.is_empty() { "no route" } @else { (sum(env, |process| process.routed)) }
                }
            }),
            ("Last deploy", &|env| match &env.deploy {
                Some(deploy) => html! {
                    a href={ "/apps/" (env.app) "/" (env.env) "/deploys/" (deploy.id) } { (deploy.state) }
                },
                None => or_dash(None::<u8>),
            }),
            ("Reasons", &|env| html! { @for why in &env.why { div { (why) } } }),
        ],
    )
}

fn server(ready: &Ready) -> Markup {
    html! {
        dl {
            dt { "Accepts writes" } dd { @if ready.ready { "yes" } @else { "no" } }
            dt { "Role" } dd { (ready.role) }
            dt { "Epoch" } dd { (ready.epoch) }
            dt { "Last event" } dd { (ready.head) ", applied up to " (ready.applied) }
            @if let Some(reason) = &ready.reason { dt { "Problem" } dd { (reason) } }
        }
    }
}

fn cluster(status: &ClusterStatus) -> Markup {
    let unhealthy = status.members.iter().filter(|member| member.trouble.is_some()).count();
    let backup = status.backup.as_ref().and_then(|backup| backup.last.as_ref());
    html! {
        p {
            a href="/cluster" { "Cluster" } ": " (status.members.len()) " members, " (unhealthy) " unhealthy, "
            @match (status.database.is_some(), status.quorum) {
                (false, true) => "quorum",
                (false, false) => "no quorum",
                (true, true) => "log on PostgreSQL",
                (true, false) => "the database cannot be used",
            }
            @match backup {
                Some(last) => { ", last backup " (components::span(last.age_ms)) " old" }
                None => ", no backup yet"
            }
        }
    }
}

fn nodes(nodes: &[NodeRow]) -> Markup {
    let mut states = BTreeMap::new();
    nodes.iter().for_each(|node| *states.entry(&node.state).or_insert(0) += 1);
    html! {
        @if nodes.is_empty() {
            p { "None yet. Create a join token with: " code { "holdfast nodes join-token" } }
        } @else {
            dl { @for (state, count) in states { dt { (state) } dd { (count) } } }
            p { a href="/nodes" { "All nodes" } }
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use holdfast_api::Problem;
    use serde_json::json;

    /// A status as the API sends it.
    pub(in super::super) fn status() -> EnvStatus {
        serde_json::from_value(json!({
            "id": holdfast_types::EnvId::from_u128(1), "org": "main", "app": "shop", "env": "prod",
            "release": { "id": holdfast_types::ReleaseId::from_u128(1), "number": 3,
                "image": { "reference": "r/shop:1", "digest": format!("sha256:{}", "a".repeat(64)) },
                "created": 1000, "state": "promoted", "current": true },
            "deploy": null,
            "processes": [{ "process": "web", "desired": 3, "placed": 3, "ready": 2, "current": 2, "starting": 1,
                "draining": 0, "failing": 0, "routed": 2, "why": "<b>one starts</b>" }],
            "routes": [], "converged": false, "why": ["web: wanted 3, is 2: <b>one starts</b>"], "event": 7,
            "verdict": { "health": "degraded", "summary": "<i>one</i> way", "lines": [
                { "subject": "web", "desired": "3", "actual": "2", "why": "<u>", "since_event": 5 }] }
        }))
        .unwrap_or_else(|error| panic!("{error}"))
    }

    #[test]
    fn differences_show_reason_escaped() {
        let forbidden = || Box::new(Problem::new(Code::Forbidden, "<i>no</i>"));
        let overview = Overview {
            now: Timestamp::from_ms(5000),
            environments: vec![status()],
            others: 2,
            ready: Err(Problem::new(Code::NoQuorum, "no majority <i>").into()),
            cluster: Err(forbidden()),
            nodes: Err(forbidden()),
            events: Err(forbidden()),
        };
        let text = render(&overview).into_string();
        for part in [
            "shop/prod",
            "web: wanted 3, is 2: &lt;b&gt;one starts&lt;/b&gt;",
            "degraded",
            "2 more",
            "Does not accept writes: no majority &lt;i&gt;",
            "no route",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(!text.contains("<b>") && !text.contains("<i>"), "{text}");
    }
}
