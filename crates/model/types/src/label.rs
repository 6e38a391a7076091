//! Labels of nodes, which placement rules select by.

use crate::{Name, ParseError, name::checked_text};
use std::collections::BTreeMap;

/// The label that names the zone of a node. Instances of a process are spread over zones.
pub const ZONE_LABEL: &str = "zone";

/// Label values by name.
pub type Labels = BTreeMap<Name, LabelValue>;

fn value(text: &str) -> Result<(), &'static str> {
    if text.is_empty() || text.len() > 63 {
        return Err("expected 1 to 63 characters");
    }
    if !text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)) {
        return Err("expected letters, digits, hyphens, underscores and dots only");
    }
    Ok(())
}

checked_text!(
    /** The value of a label. */
    LabelValue,
    "label value",
    value
);

/// Parses `NAME=VALUE`.
///
/// # Errors
/// There is no `=`, or one side is not valid.
pub fn parse_label(text: &str) -> Result<(Name, LabelValue), ParseError> {
    let Some((name, value)) = text.split_once('=') else {
        return Err(ParseError::new("label", text, "expected NAME=VALUE, as in disk=ssd"));
    };
    Ok((name.parse()?, value.parse()?))
}

/// Writes labels as in `disk=ssd,zone=a`.
pub fn labels_text<'a>(labels: impl IntoIterator<Item = (&'a Name, &'a LabelValue)>) -> String {
    labels.into_iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(",")
}
