//! Configuration values and their differences as text, for terminals and pages.
//!
//! Short values are shown on one line. Of long ones all changed lines are shown, because people approve what they
//! see.

use crate::{ChangeRow, ChangeStage, ChangeView, PutBody, ThreeWayRow, ValueBody, ValueRow, diff};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use holdfast_types::{ConfigKey, Name, ValueKind};
use serde_json::Value as Json;
use sha2::{Digest as _, Sha256};
use std::{borrow::Cow, io::Cursor};

/// The maximum length of a value in a table or in a one-line difference.
const SHOWN: usize = 60;
/// The maximum number of lines per value in a preview.
const LINES: usize = 40;
/// Context lines before and after a changed one.
const AROUND: usize = 2;
/// Bytes of a SHA-256 that are shown.
const DIGEST: usize = 8;
/// How many times as long as its compact form an indented JSON value may be.
const INDENTED_GROWTH_MAX: usize = 8;
/// The bytes that indentation may add in any case.
const INDENTED_SLACK_BYTES: usize = 4 << 10;

/// Decodes base64 in JSON.
pub fn decoded(value: &Json) -> Option<Vec<u8>> {
    STANDARD.decode(value.as_str()?).ok()
}

/// A text in which each character that a reader could not see is written as an escape, such as `\u{200b}`.
/// Tabs and line ends stay, and so does a joiner or a variation selector that belongs to a letter or an emoji.
pub fn visible(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    let mut follows_symbol = false;
    for (index, letter) in text.char_indices() {
        let begins_keycap = text[index..].starts_with("\u{fe0f}\u{20e3}");
        let is_joiner = matches!(letter, '\u{200c}' | '\u{200d}' | '\u{fe0e}' | '\u{fe0f}');
        if is_invisible(letter) && !(is_joiner && follows_symbol) && !begins_keycap {
            shown.extend(letter.escape_unicode());
            follows_symbol = false;
        } else {
            shown.push(letter);
            // In an emoji, a joiner can follow the selector U+FE0F.
            follows_symbol = !letter.is_ascii() && (!is_joiner || letter == '\u{fe0f}');
        }
    }
    shown
}

/// Whether a character is a control, an unusual space, or one of Unicode's `Default_Ignorable_Code_Point`.
/// Those include the characters that change the direction of writing.
fn is_invisible(letter: char) -> bool {
    if letter.is_control() || letter.is_whitespace() {
        // The last is the space of Chinese and Japanese text, which is visibly wider.
        return !matches!(letter, '\t' | '\n' | '\r' | ' ' | '\u{3000}');
    }

    matches!(
        u32::from(letter),
        0xad | 0x34f
            | 0x61c
            | 0x115f..=0x1160
            | 0x17b4..=0x17b5
            | 0x180b..=0x180f
            | 0x200b..=0x200f
            | 0x202a..=0x202e
            | 0x2060..=0x206f
            | 0x3164
            | 0xfe00..=0xfe0f
            | 0xfeff
            | 0xffa0
            | 0xfff0..=0xfff8
            | 0x1bca0..=0x1bca3
            | 0x1d173..=0x1d17a
            | 0xe0000..=0xe0fff
    )
}

/// JSON with one field per line. A value that is nested so deeply that it would be mostly indentation stays on one line.
fn indented(value: &Json) -> String {
    let compact = value.to_string();
    let mut buffer = vec![0; compact.len() * INDENTED_GROWTH_MAX + INDENTED_SLACK_BYTES];

    let mut writer = Cursor::new(buffer.as_mut_slice());
    if serde_json::to_writer_pretty(&mut writer, value).is_err() {
        return compact;
    }

    let length = writer.position() as usize;
    buffer.truncate(length);
    String::from_utf8(buffer).expect("JSON is UTF-8")
}

/// A value with its description and tags, current or proposed.
#[derive(Clone, Copy, Debug)]
pub struct Side<'a> {
    /// The type of the value, which decides how it is shown.
    pub kind: ValueKind,
    /// The value on this side of the difference.
    pub value: &'a Json,
    /// The description of the value; none if it is unspecified.
    pub description: Option<&'a str>,
    /// The tags of the value; none if they are unspecified.
    pub tags: Option<&'a [Name]>,
}

impl<'a> From<&'a ValueRow> for Side<'a> {
    fn from(row: &'a ValueRow) -> Self {
        let description = Some(row.description.as_str());
        let tags = Some(row.tags.as_slice());
        Self { kind: row.kind, value: &row.value, description, tags }
    }
}

impl<'a> From<&'a ValueBody> for Side<'a> {
    fn from(body: &'a ValueBody) -> Self {
        let description = body.description.as_deref();
        let tags = body.tags.as_deref();
        Self { kind: body.kind.unwrap_or(ValueKind::Json), value: &body.value, description, tags }
    }
}

impl<'a> Side<'a> {
    /// Whether it already equals what is specified of `wanted`.
    pub fn has(self, wanted: Side<'_>) -> bool {
        (self.kind, self.value) == (wanted.kind, wanted.value)
            && (wanted.description.is_none() || wanted.description == self.description)
            && (wanted.tags.is_none() || wanted.tags == self.tags)
    }

    /// The value as a program reads it: text without quotes, numbers and JSON as written.
    pub fn bytes(self) -> Cow<'a, [u8]> {
        match (self.kind, self.value) {
            (ValueKind::Binary, value) => decoded(value).unwrap_or_default().into(),
            (ValueKind::Json, value) => value.to_string().into_bytes().into(),
            (_, Json::String(text)) => text.as_bytes().into(),
            (_, value) => value.to_string().into_bytes().into(),
        }
    }

    /// The value on one line, shortened if necessary.
    pub fn short(self) -> String {
        let bytes = self.bytes();
        match self.kind {
            ValueKind::Binary => {
                let digest = Sha256::digest(&*bytes);
                let digits: String = digest[..DIGEST].iter().map(|byte| format!("{byte:02x}")).collect();
                format!("({} bytes, SHA-256 {digits}…)", bytes.len())
            }
            ValueKind::Secret => "(secret)".to_owned(),
            _ => {
                let text = String::from_utf8_lossy(&bytes);
                let mut lines = text.lines();
                let first_line = lines.next().unwrap_or_default();
                let more_lines = lines.count();
                let line = match (first_line.char_indices().nth(SHOWN), more_lines) {
                    (Some((end, _)), 0) => format!("{}…", &first_line[..end]),
                    (Some((end, _)), more_lines) => format!("{}… (+{more_lines} lines)", &first_line[..end]),
                    (None, 0) => first_line.to_owned(),
                    (None, more_lines) => format!("{first_line} … (+{more_lines} lines)"),
                };
                visible(&line)
            }
        }
    }

    /// Whether [`Side::short`] shows all of it.
    pub fn is_short(self) -> bool {
        match self.kind {
            ValueKind::Binary | ValueKind::Secret => true,
            _ => {
                let bytes = self.bytes();
                !bytes.contains(&b'\n') && String::from_utf8_lossy(&bytes).chars().count() <= SHOWN
            }
        }
    }

    /// The lines to compare: for JSON one per field. Windows line ends keep their `\r`. To show them, use [`visible`].
    pub fn lines(self) -> Vec<String> {
        let text = match self.kind {
            ValueKind::Binary | ValueKind::Secret => self.short(),
            ValueKind::Json => indented(self.value),
            _ => String::from_utf8_lossy(&self.bytes()).into_owned(),
        };
        text.split_terminator('\n').map(str::to_owned).collect()
    }

    /// Whether it is text that ends with a line break.
    fn is_ended(self) -> bool {
        !matches!(self.kind, ValueKind::Binary | ValueKind::Secret) && self.bytes().ends_with(b"\n")
    }
}

/// The difference of a key between two values, either of which can be missing.
pub fn lines(key: &ConfigKey, before: Option<Side<'_>>, after: Option<Side<'_>>) -> Vec<String> {
    let mut text = match (before, after) {
        (None, None) => vec![format!("    {key}")],
        (None, Some(after)) if after.is_short() => vec![format!("  + {key} = {}", after.short())],
        (Some(before), None) if before.is_short() => vec![format!("  - {key} = {}", before.short())],
        (None, Some(after)) => whole_value(key, '+', after),
        (Some(before), None) => whole_value(key, '-', before),
        (Some(before), Some(after)) => replaced(key, before, after),
    };
    if let Some(after) = after {
        text.extend(notes(before, after));
    }
    text
}

/// Shows every line of a value that is added or removed.
fn whole_value(key: &ConfigKey, sign: char, side: Side<'_>) -> Vec<String> {
    let mut text = vec![format!("  {sign} {key} ({})", side.kind)];
    text.extend(side.lines().iter().map(|line| format!("      {sign} {}", visible(line))));
    text
}

/// Shows the difference of a key that has a value before and after.
fn replaced(key: &ConfigKey, before: Side<'_>, after: Side<'_>) -> Vec<String> {
    let kind_change = if before.kind == after.kind {
        String::new()
    } else {
        format!("  ({}, was {})", after.kind, before.kind)
    };

    if before.is_short() && after.is_short() {
        // A secret is always shown as changed, so that the text does not reveal whether it has.
        let is_unchanged = before.kind == after.kind && before.value == after.value;
        if is_unchanged && after.kind != ValueKind::Secret {
            return vec![format!("  ~ {key} = {}", after.short())];
        }
        return vec![format!("  ~ {key} = {} → {}{kind_change}", before.short(), after.short())];
    }

    let mut text = vec![format!("  ~ {key}{kind_change}")];
    text.extend(changed(&before.lines(), &after.lines()));
    match (before.is_ended(), after.is_ended()) {
        (true, false) => text.push("      ! trailing newline removed".to_owned()),
        (false, true) => text.push("      ! trailing newline added".to_owned()),
        _ => {}
    }
    text
}

/// Changes of the description and the tags.
pub fn notes(before: Option<Side<'_>>, after: Side<'_>) -> Vec<String> {
    let mut text = Vec::new();
    if let Some(description) = after.description {
        let old = before.map(|before| before.description.unwrap_or_default());
        text.extend(note("description", old, description));
    }
    if let Some(tags) = joined_tags(after) {
        let old = before.map(|before| joined_tags(before).unwrap_or_default());
        text.extend(note("tags", old.as_deref(), &tags));
    }
    text
}

fn joined_tags(side: Side<'_>) -> Option<String> {
    let names: Vec<&str> = side.tags?.iter().map(Name::as_str).collect();
    Some(names.join(" "))
}

/// The line for a changed annotation. `old` is `None` if the key had no value.
fn note(name: &str, old: Option<&str>, new: &str) -> Option<String> {
    if old.unwrap_or_default() == new {
        return None;
    }
    Some(match old {
        Some(old) => format!("      {name}: {old:?} → {new:?}"),
        None => format!("      {name}: {new:?}"),
    })
}

/// The first lines of what [`lines`] returns, and how many were left out.
pub fn preview(key: &ConfigKey, before: Option<Side<'_>>, after: Option<Side<'_>>) -> Vec<String> {
    let mut text = lines(key, before, after);
    let hidden = text.len().saturating_sub(LINES + 1);
    if hidden > 0 {
        text.truncate(LINES + 1);
        text.push(format!("      … {hidden} more lines"));
    }
    text
}

/// Changed lines with their context.
fn changed(before: &[String], after: &[String]) -> Vec<String> {
    let script = diff::between(before, after);

    let mut text = Vec::new();
    let mut unchanged = 0;
    for (index, (sign, line)) in script.iter().enumerate() {
        let context = &script[index.saturating_sub(AROUND)..script.len().min(index + AROUND + 1)];
        if context.iter().all(|(sign, _)| *sign == ' ') {
            unchanged += 1;
            continue;
        }
        push_unchanged(&mut text, unchanged);
        unchanged = 0;
        text.push(format!("      {sign} {}", visible(line)));
    }
    push_unchanged(&mut text, unchanged);
    text
}

fn push_unchanged(text: &mut Vec<String>, count: usize) {
    if count > 0 {
        text.push(format!("      … {count} unchanged lines"));
    }
}

/// The difference that a change makes, or has made if it is published.
pub fn difference(view: &ChangeView) -> Vec<String> {
    view.edits.iter().flat_map(|row| three_way(&view.change, row)).collect()
}

/// Returns the lines that show how `change` affects the key of `row`.
///
/// They end with a warning if another version of the key was published after the change was drafted.
fn three_way(change: &ChangeRow, row: &ThreeWayRow) -> Vec<String> {
    // A draft is compared with the current value. A published change is compared with the value that it was based
    // on, because the current value already includes the change.
    let is_published = change.stage == ChangeStage::Published;
    let before = if is_published { row.base.as_ref() } else { row.now.as_ref() };

    let mut after = None;
    let mut explanation = None;
    match (&row.proposed, &row.inherited) {
        (PutBody::Set(body), _) => after = Some(Side::from(body)),
        // The inherited value is not shown, since it may have changed after the publication.
        (PutBody::Inherit, _) if is_published => {
            explanation = Some("the inherited value applies again".to_owned())
        }
        (PutBody::Inherit, Some(inherited)) => {
            after = Some(Side::from(inherited));
            explanation = Some(format!("the value from {} applies again", inherited.from));
        }
        (PutBody::Delete | PutBody::Inherit, _) => {
            explanation = Some("there is no inherited value".to_owned())
        }
    }

    let mut text = lines(&row.key, before.map(Side::from), after);
    if let Some(explanation) = explanation {
        text.push(format!("      {explanation}"));
    }
    if let Some(before) = before
        && before.from != change.namespace
    {
        text.push(format!("      now inherited from {}", before.from));
    }
    if !is_published && row.base_version != row.now_version {
        let base = describe_base(row.base_version, row.base.as_ref());
        text.push(format!(
            "      ! drafted on {base}; {} has been published since",
            version(row.now_version)
        ));
    }
    text
}

fn describe_base(version_then: u32, value: Option<&ValueRow>) -> String {
    let value = value.map(|row| format!(" = {}", Side::from(row).short())).unwrap_or_default();
    format!("{}{value}", version(version_then))
}

fn version(number: u32) -> String {
    match number {
        0 => "no value".to_owned(),
        number => format!("version {number}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn body(kind: ValueKind, value: Json) -> ValueBody {
        ValueBody { kind: Some(kind), value, description: None, tags: None }
    }

    fn rendered(before: Option<&ValueBody>, after: Option<&ValueBody>) -> String {
        let key: ConfigKey = "db/pool".parse().expect("a key");
        lines(&key, before.map(Side::from), after.map(Side::from)).join("\n")
    }

    #[test]
    fn short_value_renders_on_one_line() {
        let ten = body(ValueKind::Number, json!(10));
        let yes = body(ValueKind::Boolean, json!(true));
        assert_eq!(rendered(None, Some(&ten)), "  + db/pool = 10");
        assert_eq!(rendered(Some(&ten), None), "  - db/pool = 10");
        assert_eq!(rendered(Some(&ten), Some(&yes)), "  ~ db/pool = 10 → true  (boolean, was number)");
        let typed = body(ValueKind::Secret, json!("hunter2"));
        assert_eq!(rendered(Some(&ten), Some(&typed)), "  ~ db/pool = 10 → (secret)  (secret, was number)");
        let bytes = body(ValueKind::Binary, json!("AP8="));
        assert_eq!(
            (&*Side::from(&bytes).bytes(), Side::from(&bytes).short()),
            (&[0, 255][..], "(2 bytes, SHA-256 06eb7d6a69ee19e5…)".into())
        );
    }

    #[test]
    fn long_value_is_truncated_to_one_line() {
        let long = body(ValueKind::Text, json!(format!("{}\nb\nc", "ä".repeat(70))));
        let side = Side::from(&long);
        assert_eq!(side.short(), format!("{}… (+2 lines)", "ä".repeat(60)));
        assert!(!side.is_short());
        assert_eq!(side.lines().len(), 3);
    }

    #[test]
    fn invisible_characters_are_shown_as_escapes() {
        let text = |text: &str| body(ValueKind::Text, json!(text));
        let short = rendered(Some(&text("ab")), Some(&text("a\u{200b}b")));
        assert_eq!(short, r"  ~ db/pool = ab → a\u{200b}b");

        let long = text("a\n\u{202e}b");
        assert!(rendered(None, Some(&long)).ends_with(r"+ \u{202e}b"));
        assert!(rendered(Some(&text("a\nb")), Some(&long)).ends_with(r"+ \u{202e}b"));

        let emoji = "\u{2764}\u{fe0f}\u{200d}\u{1f525}\te\u{301} 1\u{fe0f}\u{20e3}";
        assert_eq!(visible(emoji), emoji);
        assert_eq!(visible("a\u{200d}b\u{a0}c"), r"a\u{200d}b\u{a0}c");
    }

    #[test]
    fn deeply_nested_json_is_whole_but_not_indented() {
        let mut value = json!(vec![0; 1000]);
        assert_eq!(Side::from(&body(ValueKind::Json, value.clone())).lines().len(), 1002);

        for _ in 0..30 {
            value = json!([value]);
        }
        assert_eq!(Side::from(&body(ValueKind::Json, value.clone())).lines(), [value.to_string()]);
    }

    #[test]
    fn text_diff_shows_only_changed_lines() {
        let text = |text: &str| body(ValueKind::Text, json!(text));
        let before = text("a\nb\nc\nd\ne\nf\ng\nh\ni\n");
        let after = text("a\nx\ny\nd\ne\nf\ng\nh\nj\n");
        let expected = "  ~ db/pool
        a
      - b
      - c
      + x
      + y
        d
        e
      … 1 unchanged lines
        g
        h
      - i
      + j";
        assert_eq!(rendered(Some(&before), Some(&after)), expected);
        let expected = "  ~ db/pool\n      … 2 unchanged lines\n      ! trailing newline removed";
        assert_eq!(rendered(Some(&text("a\nb\n")), Some(&text("a\nb"))), expected);
        assert!(rendered(Some(&text("a\nb\n")), Some(&text("a\r\nb\n"))).contains("- a\n      + a\r\n"));
    }

    #[test]
    fn diff_includes_description_and_tags() {
        let annotated = |description: &str, tags: &[&str]| {
            let tags = tags.iter().map(|tag| tag.parse().expect("a name")).collect();
            let description = Some(description.to_owned());
            let tags = Some(tags);
            ValueBody { description, tags, ..body(ValueKind::Number, json!(1)) }
        };
        let before = annotated("machines", &["db"]);
        let after = annotated("machines\n  - x = 1", &["db", "size"]);
        let expected = "  ~ db/pool = 1
      description: \"machines\" → \"machines\\n  - x = 1\"
      tags: \"db\" → \"db size\"";
        assert_eq!(rendered(Some(&before), Some(&after)), expected);
        assert_eq!(
            rendered(None, Some(&before)),
            "  + db/pool = 1\n      description: \"machines\"\n      tags: \"db\""
        );
        let silent = body(ValueKind::Number, json!(2));
        assert_eq!(rendered(Some(&before), Some(&silent)), "  ~ db/pool = 1 → 2", "what is not said stays");
        assert!(Side::from(&before).has(Side::from(&body(ValueKind::Number, json!(1)))));
        assert!(!Side::from(&before).has(Side::from(&after)));
    }

    #[test]
    fn removal_diff_shows_inherited_value() {
        let row = |value: Json, from: &str| {
            let key = "a";
            let kind = ValueKind::Text;
            json!({ "key": key, "kind": kind, "value": value, "from": from, "version": 1, "release": 1, "event": 5 })
        };
        let rendered = |stage: &str, proposed: &str, inherited: Json| {
            let change = json!({ "id": holdfast_types::ChangeId::from_u128(1), "namespace": "shop/prod", "title": "less",
                "author": { "id": "tok_1", "name": "ann" }, "stage": stage, "revision": 1, "keys": 1, "approvals": 0,
                "needed": 1, "drafted": 1, "changed": 2, "event": 9 });
            let own = row(json!("one\ntwo\n"), "shop/prod");
            let edit = json!({ "key": "a", "base_version": 1, "base": own, "now_version": 1, "now": own,
                "proposed": proposed, "inherited": inherited });
            let view = json!({ "change": change, "edits": [edit], "steps": [] });
            difference(&serde_json::from_value(view).expect("a change")).join("\n")
        };
        let gone = "  - a (text)\n      - one\n      - two\n      ";
        let nothing = format!("{gone}there is no inherited value");
        assert_eq!(rendered("in_review", "delete", Json::Null), nothing);
        assert_eq!(rendered("in_review", "inherit", Json::Null), nothing);
        let above = row(json!("one\n"), "shop");
        let shows = "  ~ a\n        one\n      - two\n      the value from shop applies again";
        assert_eq!(rendered("in_review", "inherit", above.clone()), shows);
        assert_eq!(
            rendered("published", "inherit", above),
            format!("{gone}the inherited value applies again")
        );
    }

    #[test]
    fn review_diff_shows_every_changed_line() {
        let text = |line: &str| body(ValueKind::Text, json!(format!("{line}\n").repeat(100)));
        let before = text("old");
        let after = text("new");
        for (before, lines) in [(None, 100), (Some(&before), 200)] {
            assert_eq!(rendered(before, Some(&after)).lines().count(), 1 + lines);
            let key = "db/pool".parse().expect("a key");
            let short = preview(&key, before.map(Side::from), Some(Side::from(&after)));
            assert_eq!(short.len(), 1 + LINES + 1);
            assert_eq!(short[1 + LINES], format!("      … {} more lines", lines - LINES));
        }
    }
}
