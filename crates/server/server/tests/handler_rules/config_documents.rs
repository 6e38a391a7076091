//! Values of configuration as one document.

use axum::http::{HeaderMap, header};
use holdfast_api::Code;
use holdfast_domain::config::Value;
use holdfast_formats::Format;
use holdfast_resources_config::documents::{Representation, document, negotiate};
use holdfast_types::{ConfigKey, ValueKind};

#[test]
fn namespace_renders_as_one_document_without_secrets() {
    let rows = [
        ("db/password", ValueKind::Secret, "hunter2"),
        ("db/pool", ValueKind::Number, "5"),
        ("name", ValueKind::Json, "\"it's\""),
    ];
    let rows = rows.map(|(key, kind, text)| {
        let value = Value::new(kind, text.as_bytes(), "", &[]).expect("a value");
        (key.parse::<ConfigKey>().expect("a key"), value)
    });
    let written = |format| document(format, &rows.each_ref().map(|(key, value)| (key, value)));
    assert_eq!(written(Format::Yaml).as_deref(), Ok("db:\n  pool: 5\nname: \"it's\"\n"));
    let env = "DB_POOL=5\n# Only a POSIX shell reads NAME as it is:\nNAME=\\\"it\\\'s\\\"\n";
    assert_eq!(written(Format::Env).as_deref(), Ok(env));
}

#[test]
fn negotiates_most_preferred_format() {
    let offers = [
        Representation { form: 0, name: "rows", media: &["application/json"] },
        Representation { form: 1, name: "yaml", media: &["application/yaml", "text/yaml"] },
    ];
    let ask = |accept: Option<&str>, format| {
        let mut headers = HeaderMap::new();
        accept.map(|text| headers.insert(header::ACCEPT, text.parse().expect("a header")));
        negotiate(&offers, format, &headers).map_err(|refused| refused.problem.code)
    };
    let rows = Ok((0, "application/json"));
    let yaml = Ok((1, "application/yaml"));
    for (accept, wanted) in [
        (None, rows),
        (Some("*/*"), rows),
        (Some("text/html, application/*;q=0.5"), rows),
        (Some("application/json;q=0.2, Application/YAML"), yaml),
        (Some("text/*"), Ok((1, "text/yaml"))),
        (Some("application/json;q=0, text/csv"), Err(Code::NotAcceptable)),
    ] {
        assert_eq!(ask(accept, None), wanted, "{accept:?}");
    }
    assert_eq!(ask(Some("application/json"), Some("yaml")), yaml);
    assert_eq!(ask(None, Some("xml")), Err(Code::NotAcceptable));
}
