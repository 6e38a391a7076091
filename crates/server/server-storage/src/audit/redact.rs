//! Redaction: removes secrets from recorded requests and limits their length.
//!
//! Values that look like secrets are replaced by `[redacted]`. A body that is not JSON is not recorded at all.

use holdfast_api::AuditRequest;
use holdfast_types::RequestId;
use serde_json::Value;

/// The body of a request in a line of the journal, as JSON; a longer one is cut, and says so.
const JOURNAL_BODY: usize = 4 << 10;
/// Replaces a secret.
const REDACTED: &str = "[redacted]";

/// Field names that contain one of these hold secrets.
const SECRET_KEY_PARTS: [&str; 9] = [
    "secret",
    "password",
    "passwd",
    "passphrase",
    "token",
    "credential",
    "private",
    "cookie",
    "authorization",
];

/// Texts that start like this are secrets in every field.
const SECRET_PREFIXES: [&str; 4] = ["hf_", "act_", "off_", "rec_"];

/// Builds the audit record of a request, with all secrets removed. Returns the record and the removed secrets.
pub fn request(
    id: Option<RequestId>,
    method: &str,
    path: &str,
    body: &[u8],
    is_body_complete: bool,
) -> (AuditRequest, Vec<String>) {
    let mut secrets = Vec::new();
    let path = redact_query(path, &mut secrets);
    let mut request = AuditRequest { id, method: method.to_owned(), path, ..AuditRequest::default() };

    let is_blank = body.iter().all(u8::is_ascii_whitespace);
    if is_blank {
        if !is_body_complete {
            request.cut = Some("the body was not read".to_owned());
        }
        return (request, secrets);
    }

    match serde_json::from_slice::<Value>(body) {
        Ok(mut value) => {
            let is_within_secret = false;
            redact(&mut value, is_within_secret, &mut secrets);
            let text = value.to_string();
            if text.len() <= JOURNAL_BODY {
                request.body = Some(value);
            } else {
                // The body is too long, so it is stored as text that is cut at a character boundary.
                let kept_bytes =
                    (0..=JOURNAL_BODY).rev().find(|offset| text.is_char_boundary(*offset)).unwrap_or(0);
                request.cut = Some(format!("the first {kept_bytes} of {} bytes are kept", text.len()));
                request.body = Some(Value::String(text[..kept_bytes].to_owned()));
            }
        }
        Err(_) => {
            let qualifier = if is_body_complete { "" } else { " so far" };
            request.cut = Some(format!("non-JSON body not recorded ({} bytes{qualifier})", body.len()));
        }
    }
    (request, secrets)
}

/// A reason without the texts that were removed from its request. If the body was not JSON, everything after the
/// first quotation mark is removed.
pub fn scrubbed(mut reason: String, request: &AuditRequest, secrets: &[String]) -> String {
    if request.body.is_none() && request.cut.is_some() {
        if let Some(at) = reason.find(['"', '`']) {
            reason.truncate(at);
            reason.push_str(REDACTED);
        }
        return reason;
    }
    // The longest first: one may be a part of another.
    let mut secrets: Vec<&String> = secrets.iter().filter(|text| text.len() >= 3).collect();
    secrets.sort_by_key(|text| std::cmp::Reverse(text.len()));
    for text in secrets {
        reason = reason.replace(text.as_str(), REDACTED);
    }
    reason
}

fn redact(value: &mut Value, is_secret: bool, secrets: &mut Vec<String>) {
    match value {
        Value::Object(map) => {
            // In an edit of configuration `key` is a name.
            let is_edit = map.contains_key("put");
            for (key, value) in map {
                let is_name = is_edit && key == "key";
                redact(value, is_secret || is_secret_key(key) && !is_name, secrets);
            }
        }
        Value::Array(values) => values.iter_mut().for_each(|value| redact(value, is_secret, secrets)),
        Value::String(text) if is_secret || is_secret_text(text) => {
            secrets.push(std::mem::replace(text, REDACTED.to_owned()));
        }
        Value::Number(number) if is_secret => {
            secrets.push(number.to_string());
            *value = Value::String(REDACTED.to_owned());
        }
        _ => {}
    }
}

fn is_secret_key(key: &str) -> bool {
    let key = key.to_ascii_lowercase();
    let mut words = key.split(|c: char| !c.is_ascii_alphanumeric());
    // A configuration value may be a secret.
    SECRET_KEY_PARTS.iter().any(|part| key.contains(part))
        || key == "value"
        // The password that authorises a change of the password.
        || key == "current"
        // The code and the seed of a second factor.
        || key == "code"
        || key == "enrolment"
        || key.ends_with("apikey")
        || words.any(|word| word == "key" || word == "pin")
}

fn is_secret_text(text: &str) -> bool {
    let mut words = text.split(|c: char| c.is_whitespace() || matches!(c, '"' | '\'' | ',' | '=' | ';'));
    words.any(|word| SECRET_PREFIXES.iter().any(|start| word.len() > start.len() && word.starts_with(start)))
        || text.contains("-----BEGIN")
        || text.contains("Bearer ")
        || has_userinfo(text)
}

/// Whether the text has a URL with a password, like `postgres://user:pass@host`.
fn has_userinfo(text: &str) -> bool {
    text.match_indices("://").any(|(at, mark)| {
        let authority = text[at + mark.len()..].split(['/', '?', '#', ' ']).next().unwrap_or_default();
        authority.rsplit_once('@').is_some_and(|(user, _)| user.contains(':'))
    })
}

fn redact_query(path: &str, secrets: &mut Vec<String>) -> String {
    let Some((path, query)) = path.split_once('?') else { return path.to_owned() };
    let pairs = query.split('&').map(|pair| match pair.split_once('=') {
        Some((key, value)) if is_secret_key(key) || is_secret_text(value) => {
            secrets.push(value.to_owned());
            format!("{key}={REDACTED}")
        }
        _ => pair.to_owned(),
    });
    format!("{path}?{}", pairs.collect::<Vec<_>>().join("&"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn of(body: &Value) -> (AuditRequest, Vec<String>) {
        request(None, "POST", "/v1/x", body.to_string().as_bytes(), true)
    }

    #[test]
    fn secret_like_values_are_visibly_redacted() {
        let (request, secrets) = of(&json!({
            "name": "ann", "password": "hunter2", "nested": { "db_secret": ["one", 2], "note": "say hf_abc" },
            "url": "postgres://shop:pw@db/shop", "api_key": "k", "keep": "https://host:80/a@b", "expires_in": "1h",
        }));
        let body = request.body.expect("kept");
        assert_eq!(body["password"], REDACTED);
        assert_eq!(body["nested"], json!({ "db_secret": [REDACTED, REDACTED], "note": REDACTED }));
        assert_eq!((&body["url"], &body["api_key"]), (&json!(REDACTED), &json!(REDACTED)));
        assert_eq!((&body["name"], &body["keep"]), (&json!("ann"), &json!("https://host:80/a@b")));
        assert_eq!(body["expires_in"], "1h");
        assert!(secrets.contains(&"hunter2".to_owned()) && secrets.contains(&"2".to_owned()), "{secrets:?}");
    }

    #[test]
    fn redacts_config_values_and_keeps_keys() {
        let edit = |key: &str, value: Value| json!({ "key": key, "put": { "set": { "value": value } } });
        let nested = json!({ "user": "ann", "dsn": ["a long one", 17] });
        let (request, secrets) =
            of(&json!({ "title": "t", "edits": [edit("db/host", json!("db-1")), edit("db/all", nested)] }));
        let body = request.body.expect("kept");
        assert_eq!((&body["title"], &body["edits"][0]["key"]), (&json!("t"), &json!("db/host")));
        assert_eq!(body["edits"][0]["put"]["set"]["value"], REDACTED);
        let nested = &body["edits"][1]["put"]["set"]["value"];
        assert_eq!(*nested, json!({ "user": REDACTED, "dsn": [REDACTED, REDACTED] }));
        assert!(secrets.contains(&"a long one".to_owned()), "{secrets:?}");
    }

    #[test]
    fn reason_does_not_leak_redacted_values() {
        let (request, secrets) = of(&json!({ "password": "hunter2" }));
        let reason = scrubbed("invalid value \"hunter2\" at line 1".to_owned(), &request, &secrets);
        assert_eq!(reason, "invalid value \"[redacted]\" at line 1");
        let (request, secrets) =
            super::request(None, "POST", "/v1/x?token=abc&a=b", b"{\"password\": \"hu", true);
        assert_eq!(request.path, "/v1/x?token=[redacted]&a=b");
        assert_eq!(
            (request.body.clone(), request.cut.as_deref()),
            (None, Some("non-JSON body not recorded (16 bytes)"))
        );
        let reason = scrubbed("the body cannot be read: string \"hu\"".to_owned(), &request, &secrets);
        assert_eq!(reason, "the body cannot be read: string [redacted]");
    }

    #[test]
    fn long_body_is_truncated_and_marked() {
        let (request, _) = of(&json!({ "text": "ü".repeat(JOURNAL_BODY) }));
        let text = request.body.as_ref().and_then(Value::as_str).expect("text");
        assert!(text.len() <= JOURNAL_BODY && text.starts_with("{\"text\":\"ü"), "{}", text.len());
        assert!(request.cut.expect("said").contains("8203"));
        let (unread, _) = super::request(None, "POST", "/v1/x", b"", false);
        assert_eq!(unread.cut.as_deref(), Some("the body was not read"));
    }
}
