//! The OpenAPI document, generated from the declared operations and the types of `api`.
//!
//! A test keeps `docs/openapi.json` equal.

use crate::permissions::PermissionRoles as _;
use axum::{Json, response::IntoResponse};
use holdfast_api::{
    operation::{Access, Answer, Body, Declared, Shape},
    routes,
};
use utoipa::{
    OpenApi,
    openapi::{
        Components, Content, ContentBuilder, HttpMethod, ObjectBuilder, PathItem, Paths, Ref, RefOr,
        Required, Response, ResponseBuilder, Schema,
        path::{Operation, OperationBuilder, ParameterBuilder, ParameterIn},
        request_body::RequestBodyBuilder,
        schema::{ArrayBuilder, OneOfBuilder, SchemaType, Type},
        security::{HttpAuthScheme, HttpBuilder, SecurityRequirement, SecurityScheme},
    },
};

/// Types that no operation declares.
#[derive(OpenApi)]
#[openapi(components(schemas(
    holdfast_api::LogLine,
    holdfast_api::Problem,
    holdfast_api::SecretText,
    holdfast_api::WebhookMessage
)))]
struct Others;

/// `GET /v1/openapi.json`
pub async fn show() -> impl IntoResponse {
    Json(openapi())
}

/// The OpenAPI document.
pub fn openapi() -> serde_json::Value {
    let mut document = serde_json::to_value(declared()).expect("an OpenAPI document is JSON");
    let schemas = &mut document["components"]["schemas"];
    schemas["Manifest"] = holdfast_types::manifest::schema::json_schema();
    for name in ["ApplyRequest", "ReleaseManifest"] {
        schemas[name]["properties"]["manifest"] =
            serde_json::json!({ "$ref": "#/components/schemas/Manifest" });
    }
    document
}

/// The document without the manifest, whose schema comes from another library.
fn declared() -> utoipa::openapi::OpenApi {
    let mut document = Others::openapi();
    document.info.title = "Holdfast".to_owned();
    document.info.version = env!("CARGO_PKG_VERSION").to_owned();
    document.info.description = Some(
        "Writes take an Idempotency-Key (a new ULID or UUIDv7 for each write) and return a receipt. \
         Errors are RFC 9457 problems; their codes are explained in docs/errors."
            .to_owned(),
    );
    document.info.license = None;
    document.info.contact = None;
    document.paths = paths();
    let components = document.components.get_or_insert_with(Components::new);
    let mut schemas = Vec::new();
    for shape in routes::ALL.iter().flat_map(shapes) {
        shape.describe(&mut schemas);
    }
    components.schemas.extend(schemas);
    let bearer = HttpBuilder::new().scheme(HttpAuthScheme::Bearer).build();
    components.security_schemes.insert("token".to_owned(), SecurityScheme::Http(bearer));
    document
}

/// The types of the body and answer of an operation.
fn shapes(operation: &Declared) -> Vec<Shape> {
    let mut shapes = match operation.answer {
        Answer::Json(one) | Answer::Page(one) => vec![one],
        Answer::Stream(page, message, other) => [page, message].into_iter().chain(other).collect(),
        Answer::Either(one, other) => vec![one, other],
        Answer::Text(_) | Answer::Log | Answer::Session | Answer::Distribution | Answer::Nothing => {
            Vec::new()
        }
    };
    if let Some(Body::Json(body)) = operation.body {
        shapes.push(body);
    }
    shapes
}

fn paths() -> Paths {
    let mut paths = Paths::new();
    for row in routes::ALL {
        let method = match row.method {
            "POST" => HttpMethod::Post,
            "DELETE" => HttpMethod::Delete,
            "PUT" => HttpMethod::Put,
            "PATCH" => HttpMethod::Patch,
            _ => HttpMethod::Get,
        };
        let item = PathItem::new(method, operation(row));
        match paths.paths.get_mut(row.path) {
            Some(there) => there.merge_operations(item),
            None => drop(paths.paths.insert(row.path.to_owned(), item)),
        }
    }
    paths
}

fn operation(row: &Declared) -> Operation {
    let who = match row.access {
        Access::Open => "Open to all.".to_owned(),
        Access::May(permission) => {
            format!("For the roles {}.", permission.holders().replace(" or ", " and "))
        }
        Access::Node => "For nodes.".to_owned(),
    };
    let mut operation = OperationBuilder::new()
        .summary(Some(row.summary))
        .description(Some(who))
        .operation_id(Some(operation_id(row)))
        .response("default", problem());
    operation = match row.answer {
        Answer::Nothing => operation.response("204", Response::new("Done.")),
        Answer::Session => operation.response("101", Response::new("A WebSocket: see docs/exec.md.")),
        Answer::Distribution => {
            operation.response("2XX", Response::new("See the OCI distribution specification."))
        }
        response_kind => operation.response("200", answer(response_kind)),
    };
    let path_params = row.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    for name in path_params {
        operation = operation.parameter(parameter(name, ParameterIn::Path, Required::True));
    }
    for name in row.query {
        operation = operation.parameter(parameter(name, ParameterIn::Query, Required::False));
    }
    if row.has_verdict {
        let required = if row.query.contains(&"plan") { Required::False } else { Required::True };
        operation = operation.parameter(parameter(routes::IDEMPOTENCY_KEY, ParameterIn::Header, required));
        operation = operation.parameter(parameter("if-match", ParameterIn::Header, Required::False));
    }
    if let Some(body) = row.body {
        let body = match body {
            Body::Bytes => RequestBodyBuilder::new()
                .content("application/octet-stream", Content::new::<RefOr<Schema>>(None)),
            Body::Json(of) => RequestBodyBuilder::new().content("application/json", shape(&of.name())),
        };
        operation = operation.request_body(Some(body.required(Some(Required::True)).build()));
    }
    if row.access != Access::Open {
        operation = operation.security(SecurityRequirement::new("token", Vec::<String>::new()));
    }
    operation.build()
}

/// `get_v1_orgs_org_apps`: the method and the path.
fn operation_id(row: &Declared) -> String {
    let words: Vec<&str> =
        row.path.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).collect();
    format!("{}_{}", row.method.to_ascii_lowercase(), words.join("_"))
}

fn parameter(name: &str, location: ParameterIn, required: Required) -> utoipa::openapi::path::Parameter {
    let kind = match name {
        "after" | "at_least" | "last" | "limit" | "since" | "tail" | "ask" | "epoch" | "event" | "from"
        | "release" | "size" | "to" | "until" | "version" => Type::Integer,
        "plan" | "poll" | "follow" | "wait" | "inherit" | "open" | "mine" | "failing" => Type::Boolean,
        _ => Type::String,
    };
    let schema = ObjectBuilder::new().schema_type(SchemaType::Type(kind)).build();
    ParameterBuilder::new().name(name).parameter_in(location).required(required).schema(Some(schema)).build()
}

fn shape(name: &str) -> Content {
    ContentBuilder::new().schema(Some(RefOr::Ref(Ref::from_schema_name(name)))).build()
}

fn problem() -> Response {
    ResponseBuilder::new()
        .description("An error.")
        .content(holdfast_api::Problem::MEDIA_TYPE, shape("Problem"))
        .build()
}

fn answer(response_kind: Answer) -> Response {
    let answer = ResponseBuilder::new().description("Done.");
    match response_kind {
        Answer::Json(one) => answer.content("application/json", shape(&one.name())).build(),
        Answer::Either(done, alternative) => {
            let of = |shape: Shape| RefOr::Ref(Ref::from_schema_name(shape.name()));
            let either = OneOfBuilder::new().item(of(done)).item(of(alternative)).build();
            let content = ContentBuilder::new().schema(Some(RefOr::T(Schema::OneOf(either)))).build();
            answer.content("application/json", content).build()
        }
        Answer::Page(row) => {
            let rows = ArrayBuilder::new().items(RefOr::Ref(Ref::from_schema_name(row.name()))).build();
            let next = ObjectBuilder::new()
                .schema_type(Type::String)
                .description(Some("The cursor of the next page."))
                .build();
            let page = ObjectBuilder::new()
                .schema_type(Type::Object)
                .property("rows", rows)
                .property("next", next)
                .required("rows")
                .build();
            let content = ContentBuilder::new().schema(Some(RefOr::T(Schema::Object(page)))).build();
            answer.content("application/json", content).build()
        }
        Answer::Stream(page, message, other) => {
            let messages: Vec<_> = [message].into_iter().chain(other).map(|shape| shape.name()).collect();
            let events = ObjectBuilder::new()
                .schema_type(Type::String)
                .description(Some(format!(
                    "Server-sent events; the data of each is {}.",
                    messages.join(" or ")
                )))
                .build();
            let events = ContentBuilder::new().schema(Some(RefOr::T(Schema::Object(events)))).build();
            answer
                .content("application/json", shape(&page.name()))
                .content("text/event-stream", events)
                .build()
        }
        Answer::Log => {
            let events = ObjectBuilder::new().schema_type(Type::String).description(Some(
                "With `follow`: server-sent events; the data of each is the next chunk, in base64.",
            ));
            let events = ContentBuilder::new().schema(Some(RefOr::T(Schema::Object(events.build())))).build();
            let text = Content::new::<RefOr<Schema>>(None);
            answer.content("text/plain", text).content("text/event-stream", events).build()
        }
        Answer::Text(media) => answer.content(media, Content::new::<RefOr<Schema>>(None)).build(),
        Answer::Session | Answer::Distribution | Answer::Nothing => answer.build(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn spec_lists_exactly_the_served_paths() {
        let contract = declared();
        let described: BTreeSet<&str> = contract.paths.paths.keys().map(String::as_str).collect();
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
