//! The OpenAPI document, generated from the declared operations and the types of `api`.
//!
//! A test keeps `docs/openapi.json` equal.

use crate::permissions::PermissionRoles as _;
use axum::{Json, response::IntoResponse};
use holdfast_api::{
    LogLine, Problem, WebhookMessage,
    operation::{Access, Body, Declared, ResponseForm},
    routes,
};
use schemars::{SchemaGenerator, generate::SchemaSettings};
use serde_json::{Value, json};

/// Where the document keeps the schemas of types.
const SCHEMAS_PATH: &str = "/components/schemas";

/// `GET /v1/openapi.json`
pub async fn show() -> impl IntoResponse {
    Json(openapi())
}

/// Builds the OpenAPI 3.1 document that describes all routes of the API.
pub fn openapi() -> Value {
    let mut settings = SchemaSettings::draft2020_12();
    settings.definitions_path = SCHEMAS_PATH.into();
    let mut types = settings.into_generator();

    // These types are sent only in streams and webhooks. No operation refers to them, so they are added by hand.
    types.subschema_for::<LogLine>();
    types.subschema_for::<WebhookMessage>();

    let mut paths = json!({});
    for row in routes::ALL {
        paths[row.path][row.method.to_ascii_lowercase()] = operation(row, &mut types);
    }

    let apply_transforms = true;
    let schemas = types.take_definitions(apply_transforms);
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Holdfast",
            "description": "Writes take an Idempotency-Key (a new ULID or UUIDv7 for each write) and return a receipt. \
                Errors are RFC 9457 problems; their codes are explained in docs/errors.",
            "version": env!("CARGO_PKG_VERSION"),
        },
        "paths": paths,
        "components": {
            "schemas": schemas,
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
        },
    })
}

/// Builds the OpenAPI object of one operation. The schemas that it refers to are added to `types`.
fn operation(row: &Declared, types: &mut SchemaGenerator) -> Value {
    let audience = match row.access {
        Access::Open => "Open to all.".to_owned(),
        Access::May(permission) => {
            format!("For the roles {}.", permission.holders("and"))
        }
        Access::Node => "For nodes.".to_owned(),
    };
    let mut operation =
        json!({ "summary": row.summary, "description": audience, "operationId": operation_id(row) });

    let parameters = parameters(row);
    if !parameters.is_empty() {
        operation["parameters"] = parameters.into();
    }
    if let Some(body) = row.body {
        let content = match body {
            Body::Bytes => json!({ "application/octet-stream": {} }),
            Body::Json(shape) => json_content(shape.schema(types)),
        };
        operation["requestBody"] = json!({ "content": content, "required": true });
    }

    operation["responses"] = success(row.answer, types);
    operation["responses"]["default"] = json!({
        "description": "An error.",
        "content": { (Problem::MEDIA_TYPE): { "schema": types.subschema_for::<Problem>() } },
    });
    if row.access != Access::Open {
        operation["security"] = json!([{ "token": [] }]);
    }
    operation
}

/// `get_v1_orgs_org_apps`: the method and the path.
fn operation_id(row: &Declared) -> String {
    let words: Vec<&str> =
        row.path.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).collect();
    format!("{}_{}", row.method.to_ascii_lowercase(), words.join("_"))
}

fn parameters(row: &Declared) -> Vec<Value> {
    let in_path = row.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let mut all: Vec<Value> = in_path.map(|name| parameter(name, "path")).collect();
    all.extend(row.query.iter().map(|name| parameter(name, "query")));
    if row.has_verdict {
        let mut key = parameter(routes::IDEMPOTENCY_KEY, "header");
        // A request for a plan changes nothing, so it needs no key.
        key["required"] = (!row.query.contains(&"plan")).into();
        all.extend([key, parameter("if-match", "header")]);
    }
    all
}

fn parameter(name: &str, location: &str) -> Value {
    let json_type = match name {
        "after" | "at_least" | "last" | "limit" | "since" | "tail" | "ask" | "epoch" | "event" | "from"
        | "release" | "size" | "to" | "until" | "version" => "integer",
        "plan" | "poll" | "follow" | "wait" | "inherit" | "open" | "mine" | "failing" => "boolean",
        _ => "string",
    };
    json!({ "name": name, "in": location, "required": location == "path", "schema": { "type": json_type } })
}

/// Builds the `responses` object of an operation, with only its successful response.
fn success(answer: ResponseForm, types: &mut SchemaGenerator) -> Value {
    let content = match answer {
        ResponseForm::Nothing => return json!({ "204": { "description": "Done." } }),
        ResponseForm::Session => {
            return json!({ "101": { "description": "A WebSocket: see docs/guides/exec.md." } });
        }
        ResponseForm::Distribution => {
            return json!({ "2XX": { "description": "See the OCI distribution specification." } });
        }

        ResponseForm::Json(shape) => json_content(shape.schema(types)),
        ResponseForm::Either(done, alternative) => {
            json_content(json!({ "oneOf": [done.schema(types), alternative.schema(types)] }))
        }
        ResponseForm::Page(row) => json_content(json!({
            "type": "object",
            "required": ["rows"],
            "properties": {
                "next": { "type": "string", "description": "The cursor of the next page." },
                "rows": { "type": "array", "items": row.schema(types) },
            },
        })),

        ResponseForm::Stream(page, message, other_message) => {
            // The description below names the message types, so `schema` is called to add them to the document.
            message.schema(types);
            let mut names = vec![message.name()];
            if let Some(other_message) = other_message {
                other_message.schema(types);
                names.push(other_message.name());
            }

            let description = format!("Server-sent events; the data of each is {}.", names.join(" or "));
            let mut content = json_content(page.schema(types));
            content["text/event-stream"] = event_stream(&description);
            content
        }
        ResponseForm::Log => json!({
            "text/plain": {},
            "text/event-stream":
                event_stream("With `follow`: server-sent events; the data of each is the next chunk, in base64."),
        }),
        ResponseForm::Text(media_type) => json!({ (media_type): {} }),
    };

    json!({ "200": { "description": "Done.", "content": content } })
}

fn json_content(schema: Value) -> Value {
    json!({ "application/json": { "schema": schema } })
}

fn event_stream(description: &str) -> Value {
    json!({ "schema": { "type": "string", "description": description } })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn spec_lists_exactly_the_served_paths() {
        let document = openapi();
        let described: BTreeSet<&str> =
            document["paths"].as_object().expect("paths").keys().map(String::as_str).collect();
        let mounted: BTreeSet<&str> = routes::ALL.iter().map(|each| each.path).collect();
        assert_eq!(described, mounted);
    }

    #[test]
    fn every_referenced_schema_is_defined() {
        let json = openapi();
        let mut named = BTreeSet::new();
        collect(&json, &mut named);
        assert!(named.contains("#/components/schemas/Receipt"), "{named:?}");
        for name in named {
            assert!(json.pointer(&name[1..]).is_some(), "{name} is named and not defined");
        }
        assert!(json["openapi"].as_str().expect("a version").starts_with("3.1"));
    }

    fn collect(value: &serde_json::Value, named: &mut BTreeSet<String>) {
        match value {
            serde_json::Value::Object(map) => {
                named.extend(map.get("$ref").and_then(|name| name.as_str()).map(str::to_owned));
                map.values().for_each(|value| collect(value, named));
            }
            serde_json::Value::Array(values) => values.iter().for_each(|value| collect(value, named)),
            _ => {}
        }
    }
}
