//! The operations in `docs/reference/api.md` are generated from the OpenAPI document that the server serves.

use crate::http_api::test_server::*;
use holdfast_api::routes;
use serde_json::Value;
use std::{fs, path::Path};

/// The page is written by hand up to this line.
const MARKER: &str = "<!-- The rest of this page is generated. UPDATE_GOLDEN=1 writes it again. -->\n";

/// Headings, each with fragments of the paths that belong below it. The last heading that fits a path wins.
const SECTIONS: [(&str, &[&str]); 11] = [
    ("Orgs", &["/v1/orgs", "/v1/quotas", "/v1/microvms"]),
    ("Apps and deploys", &["/apps", "/apply", "/instances"]),
    ("Tasks", &["/tasks", "/runs", "/schedules"]),
    ("Variables and secrets", &["/secrets", "/master-key"]),
    ("Routes and certificates", &["/route", "/certificates", "/dns", "/domain"]),
    ("Volumes and backups", &["/volumes", "/backup"]),
    ("Images and registries", &["/images", "/registries", "/v2/"]),
    ("Configuration", &["/config", "/changes", "/values", "/webhooks"]),
    ("Users and tokens", &["/members", "/tokens", "/whoami", "/login", "/logout"]),
    ("Nodes and servers", &["/v1/nodes", "/v1/cluster", "/v1/join-tokens"]),
    ("Calls that only nodes make", &["/v1/node/", "/v1/enrol"]),
];
const OTHERS: &str = "Other operations";

#[tokio::test]
async fn api_reference_lists_the_served_operations() {
    let api = TestServer::start().await;
    let document: Value = api.bare("GET", routes::OPENAPI.path()).fetch_json().await;
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference/api.md");
    let old = fs::read_to_string(&path).expect("the page");
    let (prose, _) = old.split_once(MARKER).expect("the marker");

    let mut page = format!("{prose}{MARKER}");
    for heading in SECTIONS.iter().map(|(heading, _)| *heading).chain([OTHERS]) {
        page += &format!("\n## {heading}\n");
        for row in routes::ALL.iter().filter(|row| heading_of(row.path) == heading) {
            let operation = &document["paths"][row.path][row.method.to_ascii_lowercase()];
            page += &format!("\n`{} {}`\\\n{}\n", row.method, row.path, describe(operation));
        }
    }
    holdfast_golden::assert_file(&path, &page);
}

fn heading_of(path: &str) -> &'static str {
    let section = SECTIONS.iter().rfind(|(_, parts)| parts.iter().any(|part| path.contains(*part)));
    section.map_or(OTHERS, |(heading, _)| *heading)
}

/// What an operation does, what it takes and what it returns.
fn describe(operation: &Value) -> String {
    let parameters = operation["parameters"].as_array().into_iter().flatten();
    let query: Vec<&str> = parameters
        .filter(|parameter| parameter["in"] == "query")
        .filter_map(|parameter| parameter["name"].as_str())
        .collect();
    let mut text = format!("{}.", operation["summary"].as_str().expect("a summary"));
    if !query.is_empty() {
        text += &format!(" Query: `{}`.", query.join("`, `"));
    }
    for (label, message) in
        [("Body", &operation["requestBody"]), ("Response", &operation["responses"]["200"])]
    {
        if let Some(name) = type_name(&message["content"]["application/json"]["schema"]) {
            text += &format!(" {label}: {name}.");
        }
    }
    text
}

/// The name of a schema in the OpenAPI document, if it has one.
fn type_name(schema: &Value) -> Option<String> {
    if let Some(alternatives) = schema["oneOf"].as_array() {
        let names: Option<Vec<String>> = alternatives.iter().map(type_name).collect();
        return Some(names?.join(" or "));
    }
    if let Some(row) = schema.pointer("/properties/rows/items") {
        return Some(format!("a page of {}", type_name(row)?));
    }
    let (_, name) = schema["$ref"].as_str()?.rsplit_once('/')?;
    Some(format!("`{name}`"))
}
