//! Values: batch and single writes, conditional writes, and reads in every format.

use super::{
    SHOP, call, create_namespace, create_namespace_with, good, key, main_org, path, server_with, set,
    set_typed, staged, text, write,
};
use crate::http_api::test_server::*;
use holdfast_api::{
    Client, Code, EditBody, ExplainQuery, LayerEffect, NamespaceSettings, Outcome, Page, PutBody,
    SearchQuery, ValueBody, ValueQuery, ValueRow, ValuesQuery, operation::PathParams, routes,
};
use holdfast_golden::assert_wording;
use holdfast_types::{ValueKind, limits};
use serde_json::json;
use std::collections::BTreeSet;
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
};

#[tokio::test]
async fn multi_key_compare_and_set_is_atomic() {
    let api = server_with(&["shop"]).await;
    let receipt = write(&api, "shop", vec![set("a", "1"), set("b", 1)]).await.expect("written");
    let namespace = api.owner().read(routes::NAMESPACE, SHOP).await.expect("a namespace");
    assert_eq!(receipt.result.namespace, Some(namespace.id));
    assert_eq!((receipt.result.config_release, receipt.result.change), (Some(1), None));
    let expecting = |at, expect| EditBody { expect: Some(expect), ..set(at, json!("2")) };
    let conflict = refusal(write(&api, "shop", vec![expecting("a", 1), expecting("b", 3)]).await);
    assert_eq!((conflict.code, conflict.outcome), (Code::VersionConflict, Outcome::NotExecuted));
    assert_eq!(conflict.detail.matches(char::is_numeric).collect::<String>(), "13", "{conflict:?}");
    assert_wording!("version conflict", conflict.detail);
    let query = ValuesQuery::default();
    let rows = api.owner().values(SHOP, &query).await.expect("values");
    assert_eq!(rows.iter().map(|row| row.version).collect::<Vec<_>>(), [1, 1], "nothing of it was written");
    write(&api, "shop", vec![expecting("a", 1), expecting("b", 1)]).await.expect("both");
    let wrong = set_typed("a", ValueKind::Number, "twelve");
    let wrong = refusal(write(&api, "shop", vec![set("b", "9"), wrong]).await);
    assert_eq!((wrong.code, wrong.path.as_deref()), (Code::InvalidValue, Some("edits.a")), "{wrong:?}");
}

#[tokio::test]
async fn single_value_round_trips_unchanged() {
    let api = server_with(&["shop"]).await;
    let at = "/shop/values/db%2Furl";
    let put = call(&api, "PUT", at).header("content-type", "text/plain").body("postgres://db");
    let first = good(put).await.headers()["etag"].clone();
    let row = api
        .owner()
        .read_with(routes::VALUE, &[&main_org(), &path("shop"), &key("db/url")], &ValueQuery::default())
        .await;
    let row = row.expect("a value");
    assert_eq!((row.kind, row.value, row.version), (ValueKind::String, json!("postgres://db"), 1));
    assert_eq!(first, format!("\"{}\"", row.event));
    let raw = good(call(&api, "GET", at).header("accept", "text/plain")).await;
    assert_eq!(raw.headers()["etag"], first);
    assert_eq!(raw.headers()["content-type"], "text/plain; charset=utf-8");
    assert_eq!(raw.text().await.expect("text"), "postgres://db");
    let same = call(&api, "GET", at).header("if-none-match", &first).fetch().await;
    assert_eq!((same.status().as_u16(), &same.headers()["etag"]), (304, &first));
    assert!(same.bytes().await.expect("a body").is_empty());
    let head = good(call(&api, "HEAD", at)).await;
    assert_eq!(head.headers()["etag"], first);
    // A conditional write needs the current ETag.
    let json = json!({ "value": { "port": 1 }, "description": "where it is" });
    let put = |condition: &'static str, tag: &reqwest::header::HeaderValue| {
        call(&api, "PUT", at).header(condition, tag).json(&json)
    };
    let any = "*".parse().expect("a header");
    let (status, there) = problem(put("if-none-match", &any)).await;
    assert_eq!((status, there.code), (412, Code::PreconditionFailed), "{there:?}");
    let second = good(put("if-match", &first)).await.headers()["etag"].clone();
    let (status, late) = problem(put("if-match", &first)).await;
    assert_eq!((status, late.code, late.outcome), (412, Code::PreconditionFailed, Outcome::NotExecuted));
    let (_, late) = problem(call(&api, "DELETE", at).header("if-match", &first)).await;
    assert_eq!(late.code, Code::PreconditionFailed);
    good(call(&api, "DELETE", at).header("if-match", &second)).await;
    let (status, gone) = problem(call(&api, "GET", at)).await;
    assert_eq!((status, gone.code), (404, Code::NotFound));
    let bytes = call(&api, "PUT", "/shop/values/logo").header("content-type", "image/png").body(vec![0, 255]);
    good(bytes).await;
    let raw = good(call(&api, "GET", "/shop/values/logo?format=raw")).await;
    assert_eq!(raw.headers()["content-type"], "application/octet-stream");
    assert_eq!(&raw.bytes().await.expect("bytes")[..], [0, 255]);
    let (status, none) = problem(call(&api, "GET", "/shop/values/logo").header("accept", "text/plain")).await;
    assert_eq!((status, none.code), (406, Code::NotAcceptable), "{none:?}");
}

#[tokio::test]
async fn rejects_integer_that_loses_precision_and_names_key() {
    let api = server_with(&["shop"]).await;
    let long = "123456789012345678901";
    let edits = |value: &str| {
        format!(
            r#"{{"edits": [{{"key": "a", "put": {{"set": {{"value": 1}}}}}},
            {{"key": "b", "put": {{"set": {{"value": {value}}}}}}}], "title": "t"}}"#
        )
    };
    let send = |method, at, body: String| {
        call(&api, method, at).header("content-type", "application/json").body(body)
    };
    for (method, at, body, key) in [
        ("POST", "/shop/values", edits(long).replace(r#", "title": "t""#, ""), "edits.b"),
        ("POST", "/shop/changes", edits(&format!(r#"{{"deep": [{long}]}}"#)), "b"),
        ("PUT", "/shop/values/c", format!(r#"{{"value": -{long}}}"#), "edits.c"),
    ] {
        let (status, refused) = problem(send(method, at, body)).await;
        assert_eq!((status, refused.code), (422, Code::InvalidValue), "{at}: {refused:?}");
        assert_eq!(refused.path.as_deref(), Some(key), "{refused:?}");
    }
    good(send("PUT", "/shop/values/c", format!(r#"{{"value": "{long}"}}"#))).await;
    good(send("PUT", "/shop/values/d", r#"{"value": 18446744073709551615}"#.to_owned())).await;
    let raw = async |at: &str| text(call(&api, "GET", at)).await;
    assert_eq!(raw("/shop/values/c?format=raw").await, long);
    assert_eq!(raw("/shop/values/d?format=raw").await, u64::MAX.to_string());
}

#[tokio::test]
async fn rejects_oversized_write_without_data_loss() {
    let api = server_with(&["shop"]).await;
    write(&api, "shop", vec![set("a", "kept")]).await.expect("written");
    let head = api.head();
    let put = |size: usize| {
        call(&api, "PUT", "/shop/values/a").header("content-type", "text/plain").body("x".repeat(size))
    };
    let (status, large) = problem(put(2 << 20)).await;
    assert_eq!(
        (status, large.code, large.outcome),
        (422, Code::InvalidValue, Outcome::NotExecuted),
        "{large:?}"
    );
    assert!(large.detail.contains("1 MiB") && large.detail.contains("2097152"), "{large:?}");
    assert_wording!("value too large", large.detail);
    let (status, larger) = problem(put((2 << 20) + 1)).await;
    assert_eq!((status, larger.code), (413, Code::BodyTooLarge));
    let two = vec![set("b", "small"), set("a", json!("x".repeat(limits::CONFIG_VALUE_BYTES + 1)))];
    assert_eq!(code(write(&api, "shop", two).await), Code::InvalidValue);
    assert_eq!(api.head(), head, "nothing was written for any of them");
    good(put(limits::CONFIG_VALUE_BYTES)).await;
    let read = good(call(&api, "GET", "/shop/values/a?format=raw")).await.bytes().await.expect("bytes");
    assert_eq!(read.len(), limits::CONFIG_VALUE_BYTES);
}

#[tokio::test]
async fn a_namespace_is_read_as_one_document() {
    let api = server_with(&["shop", "shop/prod"]).await;
    write(&api, "shop", vec![set("db/pool", 5), set("debug", true)]).await.expect("written");
    write(&api, "shop/prod", vec![set("debug", false)]).await.expect("written");
    let at = "/shop%2Fprod/values";
    let json = text(call(&api, "GET", &format!("{at}?format=json"))).await;
    let json: serde_json::Value = serde_json::from_str(&json).expect("JSON");
    assert_eq!(json, json!({ "db": { "pool": 5 }, "debug": false }));
    let rows = good(call(&api, "GET", at)).await.headers().clone();
    assert_eq!(rows["vary"], "accept");
    for (accept, wanted) in [
        ("application/yaml", "db:\n  pool: 5\ndebug: false\n"),
        ("application/toml", "debug = false\n\n[db]\npool = 5\n"),
        ("text/plain", "DB_POOL=5\nDEBUG=false\n"),
    ] {
        // The ETag of one representation does not match another.
        let request = call(&api, "GET", at).header("accept", accept).header("if-none-match", &rows["etag"]);
        let answer = good(request).await;
        assert_eq!(answer.headers()["vary"], "accept");
        assert!(answer.headers()["content-type"].to_str().expect("text").starts_with(accept));
        let tag = answer.headers()["etag"].clone();
        assert_eq!(answer.text().await.expect("text"), wanted);
        let again = call(&api, "GET", at).header("accept", accept).header("if-none-match", tag);
        assert_eq!(again.fetch().await.status().as_u16(), 304);
    }
    let (status, none) = problem(call(&api, "GET", at).header("accept", "text/csv")).await;
    assert_eq!((status, none.code), (406, Code::NotAcceptable));
    assert!(none.hint.is_some_and(|hint| hint.contains("dotenv")));
    // A write to a parent is visible in inheriting namespaces, even to a request with the old ETag.
    let tag = good(call(&api, "GET", at)).await.headers()["etag"].clone();
    write(&api, "shop", vec![set("db.pool", 6)]).await.expect("written");
    good(call(&api, "GET", at).header("if-none-match", tag)).await;
    let (status, twice) = problem(call(&api, "GET", &format!("{at}?format=dotenv"))).await;
    assert_eq!((status, twice.code), (406, Code::NotAcceptable));
    assert!(twice.detail.contains("db/pool"), "{twice:?}");
    assert_wording!("two keys for one variable", twice.detail);
}

#[tokio::test]
async fn values_are_found_by_prefix_tag_and_text_page_by_page() {
    let api = server_with(&["shop", "shop/prod"]).await;
    let all: Vec<EditBody> =
        (0..40).map(|nth| set(&format!("k{nth:02}"), json!(format!("Text {nth}")))).collect();
    write(&api, "shop", all).await.expect("written");
    let tags = Some(vec!["hot".parse().expect("a name")]);
    let tagged = ValueBody { kind: None, value: json!("x"), description: Some("for Tests".into()), tags };
    let tagged = EditBody { key: key("k05"), put: PutBody::Set(tagged), expect: None };
    let hidden = EditBody { key: key("k07"), put: PutBody::Delete, expect: None };
    write(&api, "shop/prod", vec![tagged, hidden]).await.expect("written");
    let owner = api.owner();
    let org = main_org();
    let prod = path("shop/prod");
    let of = async |query: ValuesQuery| {
        let rows = owner.values(&[&org, &prod], &query).await.expect("values");
        rows.into_iter().map(|row| row.key.to_string()).collect::<Vec<_>>()
    };
    let some = |text: &str| Some(text.to_owned());
    for limit in [1, 7, 39, 500] {
        let found = of(ValuesQuery { limit: Some(limit), ..ValuesQuery::default() }).await;
        assert_eq!((found.len(), found.iter().collect::<BTreeSet<_>>().len()), (39, 39));
        assert!(found.is_sorted() && !found.contains(&"k07".to_owned()));
    }
    assert_eq!(
        of(ValuesQuery { prefix: some("k0"), limit: Some(2), ..ValuesQuery::default() }).await.len(),
        9
    );
    assert_eq!(of(ValuesQuery { tag: some("hot"), ..ValuesQuery::default() }).await, ["k05"]);
    assert_eq!(of(ValuesQuery { search: some("text 3"), ..ValuesQuery::default() }).await.len(), 11);
    assert_eq!(of(ValuesQuery { search: some("for tests"), ..ValuesQuery::default() }).await, ["k05"]);
    let (status, wrong) = problem(call(&api, "GET", "/shop/values?cursor=a%2F%2Fb")).await;
    assert_eq!((status, wrong.code), (400, Code::InvalidRequest));
    let explain = async |at: &str| {
        owner
            .rows_with(routes::VALUE_EXPLAIN, &[&org, &prod, &key(at)], &ExplainQuery::default())
            .await
            .expect("layers")
    };
    let layers = explain("k05").await;
    let layer_states: Vec<_> = layers.iter().map(|row| (row.namespace.to_string(), row.effect)).collect();
    assert_eq!(
        layer_states,
        [("shop/prod".to_owned(), LayerEffect::Holds), ("shop".to_owned(), LayerEffect::Shadowed)]
    );
    assert_eq!(explain("k07").await[0].effect, LayerEffect::Deletes);
}

#[tokio::test]
async fn large_search_paginates_to_last_match() {
    let api = server_with(&["shop"]).await;
    for nth in 0..10 {
        let put = call(&api, "PUT", &format!("/shop/values/k{nth}"));
        good(put.header("content-type", "text/plain").body("x".repeat(limits::CONFIG_VALUE_BYTES))).await;
    }
    write(&api, "shop", vec![set("last", "needle")]).await.expect("written");
    let page = text(call(&api, "GET", "/shop/values?search=needle")).await;
    let page: Page<ValueRow> = serde_json::from_str(&page).expect("a page");
    assert!(page.rows.is_empty() && page.next.is_some(), "{page:?}");
    let query = ValuesQuery { search: Some("needle".into()), ..ValuesQuery::default() };
    let found = api.owner().values(SHOP, &query).await.expect("values");
    assert_eq!(found.len(), 1);
    let everywhere = api.bare("GET", "/v1/orgs/main/values?search=needle").bearer_auth(OWNER);
    let page: Page<ValueRow> = serde_json::from_str(&text(everywhere).await).expect("a page");
    assert!(page.rows.is_empty() && page.next.is_some(), "{page:?}");
    let query = SearchQuery { search: Some("needle".into()), ..SearchQuery::default() };
    assert_eq!(api.owner().rows_with(routes::ALL_VALUES, MAIN_ORG, &query).await.expect("values"), found);
    let whole = api.owner().values(SHOP, &ValuesQuery::default()).await;
    assert_eq!(whole.expect("values").len(), 11);
    let (status, large) = problem(call(&api, "GET", "/shop/values?format=yaml")).await;
    assert_eq!((status, large.code), (429, Code::TooMany), "{large:?}");
}

#[tokio::test]
async fn cross_namespace_search_finds_values_where_defined() {
    let api = server_with(&["shop", "shop-two", "shop/prod"]).await;
    let tags = Some(vec!["hot".parse().expect("a name")]);
    let tagged = ValueBody { kind: None, value: json!("info"), description: Some("How much".into()), tags };
    let tagged = EditBody { key: key("log/level"), put: PutBody::Set(tagged), expect: None };
    let first = vec![set("db/pool", 10), set("motd", "The pool is open"), tagged];
    write(&api, "shop", first).await.expect("written");
    write(&api, "shop/prod", vec![set("db/pool", 20)]).await.expect("written");
    write(&api, "shop-two", vec![set("level", "debug")]).await.expect("written");
    let owner = api.owner();
    let org = main_org();
    let of = async |query: SearchQuery| {
        let rows = owner.rows_with(routes::ALL_VALUES, MAIN_ORG, &query).await.expect("values");
        rows.into_iter().map(|row| format!("{} {}", row.from, row.key)).collect::<Vec<_>>()
    };
    let some = |text: &str| Some(text.to_owned());
    for limit in [None, Some(1), Some(2)] {
        let found = of(SearchQuery { search: some("POOL"), limit, ..SearchQuery::default() }).await;
        assert_eq!(found, ["shop db/pool", "shop motd", "shop/prod db/pool"], "{limit:?}");
    }
    let of_text = async |text| of(SearchQuery { search: some(text), ..SearchQuery::default() }).await;
    assert_eq!(of_text("level").await, ["shop log/level", "shop-two level"]);
    assert_eq!(of_text("how MUCH").await, ["shop log/level"]);
    assert_eq!(of(SearchQuery { tag: some("hot"), ..SearchQuery::default() }).await, ["shop log/level"]);

    // Search finds a staged value only once the rollout has finished.
    let request = staged(vec![set("level", "trace")], "canary");
    api.write(routes::CONFIG_ROLLOUT_WRITE, &[&org, &path("shop-two")], &request).await.expect("a rollout");
    assert_eq!((of_text("trace").await.len(), of_text("debug").await.len()), (0, 1));
    let wrong = api.bare("GET", "/v1/orgs/main/values?cursor=shop").bearer_auth(OWNER);
    let (status, wrong) = problem(wrong).await;
    assert_eq!((status, wrong.code), (400, Code::InvalidRequest), "{wrong:?}");
}

#[tokio::test]
async fn retried_write_returns_receipt_and_runs_once() {
    let api = server_with(&["shop"]).await;
    let id = api.id();
    let url = "/v1/orgs/main/config/shop/values/a";
    let put = || api.bare("PUT", url).bearer_auth(OWNER).request_id(id).header("content-type", "text/plain");
    let first = text(put().body("{1")).await;
    assert_eq!(text(put().body("{1")).await, first);
    let (_, other) = problem(put().body("{2")).await;
    assert_eq!(other.code, Code::RequestIdReused);
    let reviewed = NamespaceSettings { approvals: Some(1), ..NamespaceSettings::default() };
    create_namespace_with(&api, "safe", reviewed).await;
    let refused = refusal(write(&api, "safe", vec![set("a", "1")]).await);
    assert_eq!(refused.code, Code::ReviewRequired, "the namespace requires review");
}

#[tokio::test]
async fn pagination_is_consistent_under_concurrent_writes() {
    let api = server_with(&["shop", "shop/prod"]).await;
    let both = |value: u32| vec![set("a", json!(value)), set("b", json!(value))];
    for at in ["shop", "shop/prod"] {
        write(&api, at, both(0)).await.expect("written");
    }
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = pinned_url(listener.local_addr().expect("bound"));
    // Each page is one connection.
    let between = async {
        for value in 1..=1000 {
            let (mut reader, _) = listener.accept().await.expect("a reader");
            let mut server = TcpStream::connect(api.address).await.expect("it listens");
            let _passed = copy_bidirectional(&mut reader, &mut server).await;
            write(&api, "shop/prod", both(value)).await.expect("written");
        }
    };
    let client = Client::new(&url, Some(OWNER.to_owned())).expect("a client");
    let of: PathParams<'_> = &[&main_org(), &path("shop/prod")];
    let query = ValuesQuery { limit: Some(1), ..ValuesQuery::default() };
    let rows = tokio::select! {
        rows = client.values(of, &query) => rows.expect("two pages"),
        () = between => panic!("it goes on for ever"),
    };
    let rows: Vec<_> = rows.into_iter().map(|row| (row.value, row.shadows)).collect();
    assert_eq!(rows, [(json!(0), Some(path("shop"))), (json!(0), Some(path("shop")))]);
}

#[tokio::test]
async fn pagination_completes_while_history_is_stalled() {
    let api = TestServer::without_history().await;
    create_namespace(&api, "shop").await;
    let all = (0..3).map(|nth| set(&format!("key/{nth}"), json!(nth))).collect();
    write(&api, "shop", all).await.expect("written");
    let query = ValuesQuery { limit: Some(1), prefix: Some("key/".into()), ..ValuesQuery::default() };
    let rows = api.owner().values(SHOP, &query).await.expect("three pages");
    assert_eq!(rows.into_iter().map(|row| row.value).collect::<Vec<_>>(), [json!(0), json!(1), json!(2)]);
    // A historical read fails rather than return data older than the requested event.
    for at in ["/shop/values?event=", "/shop/values/key%2F0?event="] {
        let (status, refused) = problem(call(&api, "GET", &format!("{at}{}", api.core.state().head))).await;
        assert_eq!((status, refused.code), (503, Code::Unavailable), "{at}: {refused:?}");
        assert!(refused.hint.is_some_and(|hint| hint.contains("holdfast views rebuild config")), "{at}");
    }
}
