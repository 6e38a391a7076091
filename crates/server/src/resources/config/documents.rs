//! Values as one document, and content negotiation.
//!
//! In JSON, YAML and TOML slashes in keys become nested objects: `db/pool` is `pool` in `db`. In dotenv `db/pool` is
//! `DB_POOL`. If two keys collide, the error names them.

use crate::config::to_api;
use crate::http::response::{ApiError, refused};
use axum::http::{HeaderMap, header};
use holdfast_api::{Code, Problem};
use holdfast_domain::config::Value;
use holdfast_formats::{Format, Unwritable, dotenv};
use holdfast_types::{ConfigKey, ValueKind};

/// One representation of a response.
pub(crate) struct Representation<F> {
    pub(crate) form: F,
    /// Its value of `?format=`.
    pub(crate) name: &'static str,
    /// Its media types; responses use the first.
    pub(crate) media: &'static [&'static str],
}

/// The representation that a client asks for, with its media type; the first by default.
pub(crate) fn negotiate<F: Copy>(
    offers: &[Representation<F>],
    format: Option<&str>,
    headers: &HeaderMap,
) -> Result<(F, &'static str), ApiError> {
    let names = || offers.iter().map(|offer| offer.name).collect::<Vec<_>>().join(", ");
    if let Some(name) = format {
        let found = offers.iter().find(|offer| offer.name == name);
        return found.map(|offer| (offer.form, offer.media[0])).ok_or_else(|| {
            refused(Code::NotAcceptable, format!("unsupported format={name}; supported formats: {}", names()))
        });
    }
    let accept = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let accept = accept.collect::<Vec<_>>().join(",");
    if accept.trim().is_empty() {
        return Ok((offers[0].form, offers[0].media[0]));
    }
    let all = || offers.iter().flat_map(|offer| offer.media.iter().map(move |media| (offer.form, *media)));
    let found = ranges(&accept).into_iter().find_map(|range| all().find(|(_, media)| is_in(media, range)));
    found.ok_or_else(|| {
        let media: Vec<&str> = offers.iter().map(|offer| offer.media[0]).collect();
        let detail = format!("{accept:?} matches no supported media type: {}", media.join(", "));
        let hint = format!("send one of them in Accept, or use ?format=: {}", names());
        Problem::new(Code::NotAcceptable, detail).with_hint(hint).into()
    })
}

/// The ranges of an `Accept` header, most preferred first.
fn ranges(accept: &str) -> Vec<&str> {
    let one = |text| {
        let (range, parameters) = str::split_once(text, ';').unwrap_or((text, ""));
        let weight = parameters.split(';').find_map(|pair| pair.trim().strip_prefix("q="));
        let weight = weight.map_or(1.0, |text| text.trim().parse::<f32>().unwrap_or(0.0));
        (range.trim(), weight)
    };
    let mut all: Vec<(&str, f32)> = accept.split(',').map(one).filter(|(_, weight)| *weight > 0.0).collect();
    all.sort_by(|one, other| other.1.total_cmp(&one.1));
    all.into_iter().map(|(range, _)| range).collect()
}

fn is_in(media: &str, range: &str) -> bool {
    match range.strip_suffix("/*") {
        Some("*") => true,
        Some(kind) => media.split('/').next().is_some_and(|own| own.eq_ignore_ascii_case(kind)),
        None => media.eq_ignore_ascii_case(range),
    }
}

impl From<Unwritable> for ApiError {
    fn from(why: Unwritable) -> Self {
        let problem =
            Problem::new(Code::NotAcceptable, format!("the values cannot be rendered in this format: {why}"));
        problem.with_hint("?format=rows lists each key separately; ?prefix= selects a subset").into()
    }
}

/// Encodes values, sorted by key, as one document. Secrets are omitted.
pub(crate) fn document(format: Format, values: &[(&ConfigKey, &Value)]) -> Result<String, Unwritable> {
    let readable = values.iter().filter(|(_, value)| value.kind != ValueKind::Secret);
    let fields = match format {
        Format::Env => readable
            .map(|(key, value)| (key.to_string(), dotenv::value(value.kind, &to_api::json(value))))
            .collect(),
        _ => holdfast_formats::levels(
            readable.map(|(key, value)| (key.to_string(), to_api::json(value))).collect(),
        )?,
    };
    Ok(holdfast_formats::write(format, &fields)?.text)
}

#[cfg(test)]
mod tests {
    use super::*;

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
}
