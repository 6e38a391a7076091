//! Values as one document, and content negotiation.
//!
//! In JSON, YAML and TOML slashes in keys become nested objects: `db/pool` is `pool` in `db`. In dotenv `db/pool` is
//! `DB_POOL`. If two keys collide, the error names them.

use axum::http::{HeaderMap, header};
use holdfast_api::{Code, Problem};
use holdfast_domain::config::Value;
use holdfast_formats::{Format, Unwritable, dotenv};
use holdfast_server_http::{ApiError, refused};
use holdfast_server_services::config_to_api;
use holdfast_types::{ConfigKey, ValueKind};

/// Bytes of values in one document.
pub(crate) const CONFIG_DOCUMENT_BYTES: u64 = 8 << 20;

/// One representation of a response.
pub struct Representation<F> {
    pub form: F,
    /// The value of `?format=` that selects this representation.
    pub name: &'static str,
    /// Responses use the first of these media types.
    pub media: &'static [&'static str],
}

/// Chooses the representation that a client asks for, and returns it with its media type.
///
/// The `format` parameter takes precedence over the `Accept` header. Without either, the first offer is chosen.
pub fn negotiate<F: Copy>(
    offers: &[Representation<F>],
    format: Option<&str>,
    headers: &HeaderMap,
) -> Result<(F, &'static str), ApiError> {
    if let Some(name) = format {
        let Some(offer) = offers.iter().find(|offer| offer.name == name) else {
            let detail = format!("unsupported format={name}; supported formats: {}", format_names(offers));
            return Err(refused(Code::NotAcceptable, detail));
        };
        return Ok((offer.form, offer.media[0]));
    }

    let accept_values: Vec<&str> =
        headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok()).collect();
    let accept = accept_values.join(",");
    if accept.trim().is_empty() {
        return Ok((offers[0].form, offers[0].media[0]));
    }
    // `ranges` returns the accepted media types with the most preferred first, so the first match wins.
    for range in ranges(&accept) {
        for offer in offers {
            if let Some(media) = offer.media.iter().find(|media| matches_range(media, range)) {
                return Ok((offer.form, media));
            }
        }
    }

    let media: Vec<&str> = offers.iter().map(|offer| offer.media[0]).collect();
    let detail = format!("{accept:?} matches no supported media type: {}", media.join(", "));
    let hint = format!("send one of them in Accept, or use ?format=: {}", format_names(offers));
    Err(Problem::new(Code::NotAcceptable, detail).with_hint(hint).into())
}

fn format_names<F>(offers: &[Representation<F>]) -> String {
    offers.iter().map(|offer| offer.name).collect::<Vec<_>>().join(", ")
}

/// The ranges of an `Accept` header, most preferred first.
fn ranges(accept: &str) -> Vec<&str> {
    let mut weighted = Vec::new();
    for item in accept.split(',') {
        let (range, parameters) = item.split_once(';').unwrap_or((item, ""));
        let weight = match parameters.split(';').find_map(|pair| pair.trim().strip_prefix("q=")) {
            Some(text) => text.trim().parse::<f32>().unwrap_or(0.0),
            None => 1.0,
        };
        if weight > 0.0 {
            weighted.push((range.trim(), weight));
        }
    }

    weighted.sort_by(|(_, left), (_, right)| right.total_cmp(left));
    weighted.into_iter().map(|(range, _)| range).collect()
}

fn matches_range(media: &str, range: &str) -> bool {
    match range.strip_suffix("/*") {
        Some("*") => true,
        Some(kind) => media.split('/').next().is_some_and(|own| own.eq_ignore_ascii_case(kind)),
        None => media.eq_ignore_ascii_case(range),
    }
}

/// The answer if values cannot be written in the format that was asked for.
pub(crate) fn not_acceptable(why: Unwritable) -> ApiError {
    let problem =
        Problem::new(Code::NotAcceptable, format!("the values cannot be rendered in this format: {why}"));
    problem.with_hint("?format=rows lists each key separately; ?prefix= selects a subset").into()
}

/// Encodes values, sorted by key, as one document. Secrets are omitted.
pub fn document(format: Format, values: &[(&ConfigKey, &Value)]) -> Result<String, Unwritable> {
    let readable = values.iter().filter(|(_, value)| value.kind != ValueKind::Secret);
    let fields = match format {
        Format::Env => readable
            .map(|(key, value)| (key.to_string(), dotenv::value(value.kind, &config_to_api::json(value))))
            .collect(),
        _ => holdfast_formats::levels(
            readable.map(|(key, value)| (key.to_string(), config_to_api::json(value))).collect(),
        )?,
    };
    Ok(holdfast_formats::write(format, &fields)?.text)
}

/// The document would be too large.
pub(crate) fn document_too_large() -> ApiError {
    let detail = format!("document too large (maximum {} bytes of values)", CONFIG_DOCUMENT_BYTES);
    Problem::new(Code::TooMany, detail).with_hint("select fewer values with ?prefix=").into()
}
