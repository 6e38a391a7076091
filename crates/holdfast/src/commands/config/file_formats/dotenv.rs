//! Values as dotenv files. Most keys change, because names of variables are letters, digits and underscores; and quoted JSON
//! becomes text. The export reports what is lost.

use super::{EntryError, Source, Values, Written, kind};
use crate::commands::config::parse_value::detect_kind;
use holdfast_api::env_var_names::variable;
use holdfast_formats::{Fault, Format, Unwritable, dotenv};
use holdfast_types::ValueKind;

/// Formats `values` as a dotenv file. The result also lists the information that this format cannot represent.
pub fn write(values: &Values) -> Result<Written, Unwritable> {
    let mut fields = holdfast_formats::Fields::new();
    let mut losses = Vec::new();
    let mut renamed_keys = 0;
    let mut annotated_values = 0;

    for (key, value) in values {
        match kind(value) {
            ValueKind::Secret => {
                losses.push(format!("{key} is left out, because it is a secret"));
                continue;
            }
            ValueKind::Binary => losses.push(format!("{key} is binary and written as base64")),
            ValueKind::Json => losses.push(format!("{key} is JSON and written as a string")),
            _ => {}
        }

        if variable(key.as_str()) != key.as_str() {
            renamed_keys += 1;
        }
        let has_description = value.description.as_ref().is_some_and(|text| !text.is_empty());
        let has_tags = value.tags.as_ref().is_some_and(|tags| !tags.is_empty());
        if has_description || has_tags {
            annotated_values += 1;
        }
        fields.insert(key.to_string(), dotenv::value(kind(value), &value.value));
    }

    let written = holdfast_formats::write(Format::Env, &fields)?;
    losses.extend(written.lost());
    if renamed_keys > 0 {
        losses.push(format!("{renamed_keys} keys are renamed, as db/pool to DB_POOL"));
    }
    if annotated_values > 0 {
        losses.push(format!("descriptions and tags of {annotated_values} values are left out"));
    }
    Ok(Written { bytes: written.text.into_bytes(), losses })
}

pub fn read(text: &str) -> Result<Source, Fault> {
    let possibly_present = dotenv::left_out(text).filter_map(|name| name.parse().ok()).collect();
    let mut source = Source { has_variable_names: true, possibly_present, ..Source::default() };

    for entry in dotenv::read(text)? {
        let kind = match detect_kind(entry.text.as_bytes()) {
            kind if !entry.is_quoted => kind,
            ValueKind::Text => ValueKind::Text,
            _ => ValueKind::String,
        };

        let line = if entry.is_quoted { 0 } else { entry.line };
        let key = entry.name.parse().map_err(EntryError::Key);
        source.add_text(&entry.name, key, kind, entry.text.as_bytes(), line);
    }
    Ok(source)
}

#[cfg(test)]
mod tests {
    use super::{super::samples, *};
    use holdfast_golden::assert_wording;

    #[test]
    fn round_trips_supported_values_and_reports_the_rest() {
        let mut values = samples::values();
        let written = write(&values).expect("no two names are one");
        let text = String::from_utf8(written.bytes).expect("text");
        let read = read(&text).expect("its own lines").values;
        values.retain(|_, body| kind(body) != ValueKind::Secret);
        assert_eq!(read.len(), values.len(), "{text}");
        for (key, body) in &values {
            let back = read.get(variable(key.as_str()).as_str()).expect("by its name");
            if matches!(kind(body), ValueKind::String | ValueKind::Number | ValueKind::Boolean) {
                assert_eq!((back.kind, &back.value), (body.kind, &body.value), "{key}: {text}");
            }
        }
        let lost = written.losses.join("\n");
        assert_wording!("what a file of variables loses", lost);
        assert!(lost.contains("19 keys") && lost.contains("1 value"), "{lost}");
    }

    #[test]
    fn quoted_values_skip_type_detection() {
        let text =
            "PORT=8080\nNAME='8080'\nKEY='a\nb'\nPYTHON=3.10\nURL=http://db:${PORT}/\nRAW='${HOST}'\nA?B=1\n";
        let source = read(text).expect("lines");
        let value = |name: &str| source.values.get(name).map(|body| (kind(body), body.value.to_string()));
        assert_eq!(value("PORT"), Some((ValueKind::Number, "8080".into())));
        assert_eq!(value("NAME"), Some((ValueKind::String, "\"8080\"".into())));
        assert_eq!(value("KEY"), Some((ValueKind::Text, "\"a\\nb\"".into())));
        assert_eq!(value("PYTHON"), Some((ValueKind::String, "\"3.10\"".into())));
        assert_eq!(value("URL"), Some((ValueKind::String, "\"http://db:8080/\"".into())));
        assert_eq!((source.values.len(), source.rejected.len()), (6, 1), "what is no key is left");
    }
}
