//! Logs and tasks in the console, with an agent that the test plays.

use crate::http_api::{
    console::Visitor,
    logs::{agent_messages, log_request},
    scopes::secret_on,
    test_server::*,
};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use holdfast_api::{LogLine, LogRow, LogStream, TokenRole, routes};
use holdfast_golden::{assert_wording, element_text};
use holdfast_types::{InstanceId, Timestamp};
use reqwest::StatusCode;
use serde_json::json;
use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

const LOGS: &str = "/apps/shop/prod/logs";
const TASKS: &str = "/apps/shop/prod/tasks";
const REMOVED: InstanceId = InstanceId::from_u128(77);

/// Plays the agent of the first node, which also has the log of [`REMOVED`]. Returns the number of its requests.
async fn agent(api: &TestServer) -> Arc<AtomicUsize> {
    let mut messages = agent_messages(api).await;
    let node = Arc::new(api.node(NODE_ONE));
    let requests = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&requests);
    tokio::spawn(async move {
        loop {
            let request = log_request(&mut messages).await;
            count.fetch_add(1, Ordering::Relaxed);
            let select = request.select.clone().expect("a selection");
            let mut lines =
                vec![(1000, LogStream::Stdout, "\x1b[32m<b>first"), (3000, LogStream::Stdout, "third")];
            if request.instance == REMOVED {
                lines = vec![(2000, LogStream::Stderr, "second")];
            } else if request.follow {
                lines.push((3000, LogStream::Stdout, "fourth"));
            }
            lines.retain(|(ms, ..)| select.since.is_none_or(|since| *ms >= since.as_ms()));
            lines.retain(|(ms, ..)| select.until.is_none_or(|until| *ms < until.as_ms()));
            let mut text = String::new();
            for (ms, stream, line) in lines {
                text.push_str(&format!(
                    "{}\n",
                    json!(LogLine::of(ms * 1_000_000, stream, line.as_bytes(), true))
                ));
            }
            if select.list {
                text = json!([removed(select.env)]).to_string();
            }
            let idle = stream::pending::<Bytes>().take(usize::from(request.follow));
            let node = Arc::clone(&node);
            let body = stream::iter([Bytes::from(text)]).chain(idle);
            tokio::spawn(async move { node.answer_logs(request.ask, body).await });
        }
    });
    requests
}

fn removed(env: holdfast_types::EnvId) -> LogRow {
    LogRow {
        instance: REMOVED,
        env,
        process: name("migrate"),
        release: Some(1),
        node: None,
        began: Timestamp::from_ms(1500),
        runs: 1,
        running: false,
        gone: true,
        is_one_off: false,
        ended: Some(Timestamp::from_ms(2500)),
        how: Some(holdfast_api::LogEnding::Failed("exit status 3".to_owned())),
        last_request: None,
    }
}

/// The texts of the lines in a page or a stream.
fn lines(html: &str) -> Vec<&str> {
    html.split("</b> <span>").skip(1).filter_map(|rest| rest.split("</span>").next()).collect()
}

#[tokio::test]
async fn logs_are_merged_filtered_and_linked_to_a_moment() {
    let api = TestServer::with_shop().await;
    api.place(ONE).await;
    api.place(TWO).await;
    let requests = agent(&api).await;
    let visitor = Visitor::new(&api, VIEWER).await;
    let page = visitor.page(LOGS).await;
    assert_eq!(lines(&page), ["&lt;b&gt;first", "second", "third"]);
    assert!(page.contains("title=\"stderr\""), "{page}");
    assert_wording!("silent host", element_text(&page, &["notice warn", "host two"]));
    assert_wording!("disconnected node", element_text(&page, &["notice warn", "node two"]));
    assert!(page.contains(&format!("href=\"{LOGS}?at=2000#moment\"")), "{page}");
    assert_eq!(lines(&visitor.page(&format!("{LOGS}?q=IR&process=web")).await).len(), 2);
    assert_eq!(lines(&visitor.page(&format!("{LOGS}?process=migrate")).await), ["second"]);
    assert_eq!(lines(&visitor.page(&format!("{LOGS}?since=1500&until=3000")).await), ["second"]);
    assert_eq!(lines(&visitor.page(&format!("{LOGS}?since=2600&until=3001&at=10")).await), ["third"]);
    let page = visitor.page(&format!("{LOGS}?at=1500")).await;
    let (before, after) = page.split_once("id=\"moment\"").expect("a marked line");
    assert_eq!((lines(before).len(), lines(after)), (1, vec!["second", "third"]));
    let file = visitor.page(&format!("{LOGS}?download=true")).await;
    assert!(file.starts_with("# incomplete") && file.contains("stderr | second\n"), "{file}");
    let page = visitor.page(&format!("/apps/shop/prod/instances/{REMOVED}")).await;
    assert!(page.contains("exit status 3") && lines(&page) == ["second"], "{page}");
    let count = requests.load(Ordering::Relaxed);
    assert_eq!(visitor.get_unattended(LOGS).await.status(), StatusCode::OK);
    assert_eq!(requests.load(Ordering::Relaxed), count, "renewing the header reads no log");
}

#[tokio::test]
async fn log_stream_repeats_nothing_and_ends_with_its_token() {
    let api = TestServer::with_shop().await;
    api.place(ONE).await;
    agent(&api).await;
    let token = api.create_token(TokenRole::Viewer).await;
    let visitor = Visitor::new(&api, &token.secret).await;
    let mut stream = visitor.get_unattended(&format!("{LOGS}?follow=true")).await;
    let mut text = String::new();
    while !text.contains("fourth</span>") {
        let chunk = soon("a line", stream.chunk()).await.expect("bytes").expect("an open stream");
        text.push_str(&String::from_utf8_lossy(&chunk));
    }
    assert_eq!(lines(&text), ["&lt;b&gt;first", "second", "third", "fourth"]);
    api.revoke(token.id).await;
    soon("the end", stream.bytes()).await.expect("a clean end");
    api.until_streams(0).await;
}

#[tokio::test]
async fn task_is_run_and_stopped_and_hidden_from_other_envs() {
    let api = TestServer::with_shop().await;
    let instance = api.place(ONE).await;
    let visitor = Visitor::new(&api, OWNER).await;
    assert!(visitor.page(TASKS).await.contains("[tasks.report]"), "how to declare one");
    let mut request = shop(IMAGE);
    let task = serde_json::from_value(json!({ "command": ["report"], "memory": "64Mi" })).expect("a task");
    request.manifest.tasks.insert(name("report"), task);
    api.write(routes::APPLY, MAIN_ORG, &request).await.expect("applied");
    let fields = [("app", "shop"), ("env", "prod"), ("name", "report"), ("from_page", TASKS)];
    let page = visitor.submit(TASKS, "run-task", &fields).await;
    let run = api.owner().read(routes::RUNS, SHOP_PROD).await.expect("runs").rows[0].id.to_string();
    let path = format!("/apps/shop/prod/runs/{run}");
    assert!(page.contains(&path), "{page}");
    assert_wording!("started run", element_text(&page, &["id=\"done\"", "<strong>"]));
    let fields = [("app", "shop"), ("env", "prod"), ("run", run.as_str()), ("from_page", path.as_str())];
    let page = visitor.submit(&path, "stop-run", &fields).await;
    assert!(page.contains("data-state=\"failed\"") && !page.contains("/do/stop-run"), "{page}");

    request.env = name("staging");
    request.manifest.routes.clear();
    api.write(routes::APPLY, MAIN_ORG, &request).await.expect("applied");
    let other =
        Visitor::new(&api, &secret_on(&api, TokenRole::Developer, &["env:main/shop/staging"]).await).await;
    for path in [
        LOGS.to_owned(),
        format!("{LOGS}?download=true"),
        TASKS.to_owned(),
        path,
        format!("/apps/shop/staging/runs/{run}"),
        format!("/instances/{instance}/log"),
    ] {
        assert!(other.get(&path).await.status().is_client_error(), "{path}");
    }
    assert!(other.get_unattended(&format!("{LOGS}?follow=true")).await.status().is_client_error());
    let page = other.get(&format!("/apps/shop/staging/instances/{instance}")).await;
    assert!(!page.status().is_success(), "an instance of another environment");
}
