//! The rollout of a release in stages, and which client has which release.

use super::{author, key_link, namespace_link};
use crate::{
    actions::Action,
    components::{self, Column, Tone, badge, head, or_dash, table, time},
    form_fields::{Field, FormData, Kind, number},
    forms::Forms,
    layout::Refresh,
    page_context::{ApiResult, PageContext},
    pages::next_page,
};
use axum::{extract::Path, response::Response};
use holdfast_api::{ClientRow, Page, RolloutAnswer, RolloutRow, StageRow, routes};
use holdfast_types::{NamespacePath, Stages, Timestamp};
use maud::{Html, html};
use serde_json::{Value, json};
use std::cmp::Ordering;

const WHY: Field = Field::new("why", "Reason", Kind::Text);

/// A step of the release and stage that the page shows.
fn step(form: &FormData, act: &str) -> Value {
    let mut body = json!({ "act": act, "release": number(form.get("release")) });
    if act == "promote" {
        body["stage"] = number(form.get("stage"));
    }
    if form.has("why") {
        body["why"] = json!(form.get("why"));
    }
    body
}

pub(crate) static ACTIONS: &[Action] = &[
    Action::new("promote-release", "Continue to the next stage", &routes::CONFIG_ROLLOUT_STEP)
        .command("config rollout promote {namespace}")
        .note("After the last stage, all clients have the release.")
        .body(|form| step(form, "promote")),
    Action::new("finish-release", "Roll out to all clients", &routes::CONFIG_ROLLOUT_STEP)
        .command("config rollout promote {namespace} --all")
        .note("Skips the remaining stages.")
        .body(|form| step(form, "finish")),
    Action::new("resume-release", "Resume the rollout", &routes::CONFIG_ROLLOUT_STEP)
        .command("config rollout resume {namespace}")
        .note("The duration of the present stage starts again.")
        .body(|form| step(form, "resume")),
    Action::new("pause-release", "Pause the rollout", &routes::CONFIG_ROLLOUT_STEP)
        .command("config rollout pause {namespace} --reason {why}")
        .note("Clients that have the release keep it.")
        .fields(&[WHY])
        .body(|form| step(form, "pause")),
    Action::new("abort-release", "Abort the rollout", &routes::CONFIG_ROLLOUT_STEP)
        .command("config rollout abort {namespace} --reason {why}")
        .note("Publishes the previous values as a new release to all clients.")
        .fields(&[WHY])
        .body(|form| step(form, "abort")),
    Action::new("set-stages", "Set the default stages", &routes::CONFIG_STAGES)
        .command("config rollout stages {namespace}")
        .note("For releases without stages. A stage has client names or a percentage, and a duration.")
        .fields(&[
            Field::new(
                "how",
                "Releases go out",
                Kind::Choice(&[
                    ("stages", "in the stages below"),
                    ("once", "to all clients at once"),
                    ("inherit", "as in the parent namespace"),
                ]),
            ),
            Field::new("stages", "Stages, such as canary-1;10%:10m;50%:30m", Kind::Optional),
        ])
        .body(|form| match form.get("how") {
            "inherit" => json!({ "stages": null }),
            "once" => json!({ "stages": "" }),
            _ => json!({ "stages": form.get("stages") }),
        })
        .check(|form| match form.get("how") {
            "stages" => form.get("stages").parse::<Stages>().err().map(|error| error.to_string()),
            _ => None,
        })
        .arguments(|form| {
            vec![match form.get("how") {
                "inherit" => "--inherit".to_owned(),
                // A blank: without an argument the command only shows the stages.
                "once" => " ".to_owned(),
                _ => form.get("stages").to_owned(),
            }]
        }),
];

struct PageData {
    path: NamespacePath,
    status: RolloutAnswer,
    clients: Page<ClientRow>,
    now: Timestamp,
}

/// `GET /config/{namespace}/rollout`
pub(crate) async fn show(page: PageContext, Path(path): Path<String>) -> Response {
    let content = collect(&page, &path).await.map(|data| render_with_forms(&page, &data));
    page.render("Rollout", Refresh::OnEventsAndTimer, content)
}

fn render_with_forms(page: &PageContext, data: &PageData) -> Html {
    let rollout = data.status.rollout.as_ref();
    let mut forms = Forms::default().hidden("namespace", &data.path).value("stages", &data.status.stages);
    if let Some(row) = rollout {
        forms = forms.hidden("release", row.release).hidden("stage", row.stage);
    }

    let actions = ACTIONS.iter().filter(|action| match action.key {
        "set-stages" => true,
        "resume-release" => rollout.is_some_and(|row| row.paused.is_some()),
        "pause-release" => rollout.is_some_and(|row| row.paused.is_none()),
        _ => rollout.is_some(),
    });
    let (main, rare): (Vec<&Action>, Vec<&Action>) = actions
        .partition(|action| matches!(action.key, "promote-release" | "resume-release" | "pause-release"));

    html! {
        (head(html! { "Rollout of " (namespace_link(&data.path)) }, &forms.collapsed(page, main)))
        (render(data))
        (next_page(page, data.clients.next.as_deref()))
        (forms.show(page, rare))
    }
}

async fn collect(page: &PageContext, path: &str) -> ApiResult<PageData> {
    Ok(PageData {
        path: page.get(&routes::NAMESPACE, &[path], "").await?.path,
        status: page.get(&routes::CONFIG_ROLLOUT, &[path], "").await?,
        clients: page.list(&routes::CONFIG_CLIENTS, &[path]).await?,
        now: page.now,
    })
}

/// Renders the rollout of a namespace's configuration, and the release that each of its clients has.
fn render(data: &PageData) -> Html {
    let stages = &data.status.stages;
    let totals = ClientRow::totals(&data.clients.rows);
    html! {
        section .card #rollout data-renewed aria-label="Rollout" {
            @match &data.status.rollout {
                Some(row) => (rollout(row, &data.path, data.now)),
                None => p { "No rollout in progress: all clients get the newest release." },
            }
            p .note {
                "Default: releases go out "
                @if stages.is_empty() { "to all clients at once." } @else { "in stages: " code { (stages) } }
            }
        }

        (table("clients", "Clients", "none: clients are listed if they watch with a name", &data.clients.rows, &[
            ("Client", &|row: &ClientRow| html! { (row.client) }),
            ("Namespace", &|row| namespace_link(&row.namespace)),
            ("Release", &|row| html! { "release " (row.release) }),
            ("Expected", &|row| html! { "release " (row.wanted) }),
            ("Health", &|row| html! {
                @match &row.trouble {
                    Some(why) => { (badge(Tone::Bad, "unhealthy")) " " (why) },
                    None => (badge(Tone::Ok, "healthy")),
                }
            }),
            ("Last report", &|row| html! { (components::span(row.age_ms)) " ago" }),
        ]))
        div #totals data-renewed { @if !totals.is_empty() { p .note { "Total: " (totals.join("; ")) } } }
        (components::command(&format!("holdfast config rollout show {}", data.path)))
    }
}

fn rollout(row: &RolloutRow, path: &NamespacePath, now: Timestamp) -> Html {
    html! {
        dl {
            dt { "Release" }
            dd { strong { "release " (row.release) } ", published by " (author(&row.by)) "; before: release " (row.older) }
            dt { "Stage" } dd { (row.stage) " of " (row.stages.len()) ", since " (time(row.since, now)) }
            dt { "Next stage" }
            dd { @match (&row.paused, row.next) {
                (Some(why), _) => { (badge(Tone::Warn, "paused")) " " (why) }
                (None, Some(at)) => { "if clients are healthy, " (time(at, now)) }
                (None, None) => "manually",
            } }
            dt { "Keys" }
            dd { @for (index, key) in row.keys.iter().enumerate() {
                @if index > 0 { ", " }
                (key_link(path, key.as_str()))
            } }
        }

        (stages_table(row))
    }
}

fn stages_table(rollout: &RolloutRow) -> Html {
    let numbered_stages: Vec<(usize, &StageRow)> = (1..).zip(&rollout.stages).collect();
    let columns: [Column<'_, (usize, &StageRow)>; 5] = [
        ("Stage", &|(number, _)| html! { "stage " (number) }),
        ("Clients", &|(_, stage)| stage_clients(stage)),
        ("Share of all clients", &|(_, stage)| html! { (stage.percent) "%" }),
        ("Duration", &|(_, stage)| match stage.bake {
            Some(duration) => html! { (duration) },
            None => html! { "until continued" },
        }),
        ("State", &|(number, _)| match number.cmp(&usize::from(rollout.stage)) {
            Ordering::Less => badge(Tone::Ok, "done"),
            Ordering::Equal => badge(Tone::Busy, "current"),
            Ordering::Greater => badge(Tone::Idle, "pending"),
        }),
    ];
    table("", "Stages", "none", &numbered_stages, &columns)
}

fn stage_clients(stage: &StageRow) -> Html {
    let names: Vec<&str> = stage.clients.iter().map(|client| client.as_str()).collect();
    if names.is_empty() {
        or_dash(None::<u8>)
    } else {
        html! { (names.join(", ")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pages::action_tests::{action, form};

    #[test]
    fn step_targets_displayed_release_and_stage() {
        let typed =
            form(&[("namespace", "shop/prod"), ("release", "5"), ("stage", "2"), ("why", "it fails")]);
        let promote = action("promote-release");
        let abort = action("abort-release");
        assert_eq!(promote.path(&typed, "main"), "/v1/orgs/main/config/shop%2Fprod/rollout");
        let body = json!({ "act": "promote", "release": 5, "stage": 2, "why": "it fails" });
        assert_eq!(promote.request_body(&typed), body);
        assert_eq!(abort.request_body(&typed), json!({ "act": "abort", "release": 5, "why": "it fails" }));
        assert_eq!(abort.command_line(&typed), "holdfast config rollout abort shop/prod --reason 'it fails'");
    }

    #[test]
    fn default_stages_are_given_inherited_or_none() {
        let set = action("set-stages");
        for (how, stages, body, command) in [
            ("stages", "10%:10m", json!("10%:10m"), "holdfast config rollout stages shop 10%:10m"),
            ("inherit", "10%", Value::Null, "holdfast config rollout stages shop --inherit"),
            ("once", "", json!(""), "holdfast config rollout stages shop ' '"),
        ] {
            let form = form(&[("namespace", "shop"), ("how", how), ("stages", stages)]);
            assert_eq!(set.fault(&form), None, "{how}");
            assert_eq!(set.request_body(&form), json!({ "stages": body }), "{how}");
            assert_eq!(set.command_line(&form), command, "{how}");
        }
        let invalid = form(&[("how", "stages"), ("stages", "200%")]);
        assert!(set.fault(&invalid).is_some() && action("publish-in-stages").fault(&invalid).is_some());
    }

    #[test]
    fn rollout_shows_stage_and_clients() {
        let by = json!({ "id": "tok_1", "name": "<ann>" });
        let stage = |percent: u8, clients: &[&str]| json!({ "clients": clients, "percent": percent });
        let answer = json!({ "stages": "10%:10m", "rollout": { "release": 5, "older": 4, "stage": 2,
            "stages": [stage(0, &["canary"]), stage(10, &[]), stage(50, &[])], "since": 1000, "paused": "<sad>",
            "by": by, "keys": ["db/pool"], "begun": 9 } });
        let client = json!({ "client": "web-7", "namespace": "shop/eu", "release": 4, "wanted": 5, "event": 9,
            "trouble": "<slow>", "age_ms": 3000 });
        let data = PageData {
            path: "shop".parse().expect("a path"),
            status: serde_json::from_value(answer).expect("an answer"),
            clients: serde_json::from_value(json!({ "rows": [client] })).expect("clients"),
            now: Timestamp::from_ms(2000),
        };
        let text = render(&data).into_string();
        for part in [
            "<strong>release 5</strong>",
            "before: release 4",
            "2 of 3",
            "&lt;ann&gt;",
            "&lt;sad&gt;",
            "busy\">current<",
            "/config/shop/values/db%2Fpool",
            "&lt;slow&gt;",
            "3 s ago",
            "Total: release 4 of shop/eu: 1 client",
            "10%:10m",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }
}
