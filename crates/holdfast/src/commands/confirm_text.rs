//! The explanation of a guarded act as text.

use crate::output;
use holdfast_api::{Explained, Override};
use serde_json::Value;
use std::collections::BTreeSet;

/// What will happen and what cannot be undone, without the token.
pub fn text(explained: &Explained) -> String {
    let Explained { will, touches, irreversible, overrides, facts, .. } = explained;
    let mut text = String::new();
    for line in will.iter().chain(touches) {
        text.push_str(&format!("{}\n", output::wrapped(line)));
    }
    if explained.has_rows() {
        text.push_str(&format!("\n{}", table(facts)));
    }
    section(&mut text, "This cannot be undone:", irreversible);

    let mut warnings: Vec<String> = overrides.iter().map(Override::warning).collect();
    warnings.dedup();
    if !warnings.is_empty() {
        text.push('\n');
    }
    for warning in &warnings {
        text.push_str(&format!("{}\n", output::wrapped(warning)));
    }
    text
}

/// The rest of the explanation: the invariants that hold with their proofs, and single facts.
pub fn checks(explained: &Explained) -> String {
    let mut text = String::new();
    let proofs: Vec<String> =
        explained.invariants.iter().map(|proof| format!("{}: {}", proof.name, proof.proven_by)).collect();
    section(&mut text, "These invariants hold:", &proofs);
    if explained.facts.is_object() {
        let facts: Vec<String> = table(&explained.facts).lines().map(str::to_owned).collect();
        section(&mut text, "The explanation is based on these facts:", &facts);
    }
    text
}

/// What has to be acknowledged, for a reader who is not asked for it.
pub fn acknowledgements(explained: &Explained) -> String {
    let overrides = explained.overrides.iter();
    overrides.map(|rule| format!("To accept that, you have to type {:?}.\n", rule.type_this)).collect()
}

fn section(text: &mut String, heading: &str, lines: &[String]) {
    if !lines.is_empty() {
        text.push_str(&format!("\n{heading}\n"));
        text.extend(lines.iter().map(|line| output::wrapped(&format!("  {line}")) + "\n"));
    }
}

/// Facts as a table: an array of objects as rows, anything else as names and values.
pub fn table(facts: &Value) -> String {
    match facts {
        Value::Null => String::new(),
        Value::Array(rows) if is_table(facts) => rows_of(rows),
        Value::Object(fields) => {
            let (tables, plain): (Vec<_>, Vec<_>) = fields.iter().partition(|(_, value)| is_table(value));
            let pairs: Vec<Vec<String>> =
                plain.iter().map(|(name, value)| vec![(*name).clone(), fact(name, value)]).collect();
            let mut text =
                if pairs.is_empty() { String::new() } else { output::columns(&["FACT", "IS"], &pairs) };
            for (name, value) in tables {
                text.push_str(&format!("{name}:\n{}", table(value)));
            }
            text
        }
        other => cell(other),
    }
}

fn is_table(value: &Value) -> bool {
    value.as_array().is_some_and(|rows| !rows.is_empty() && rows.iter().all(Value::is_object))
}

fn rows_of(rows: &[Value]) -> String {
    let names: BTreeSet<&String> =
        rows.iter().filter_map(Value::as_object).flat_map(|row| row.keys()).collect();

    // The name first, the rest in alphabetical order.
    let (first, rest): (Vec<&String>, Vec<&String>) =
        names.into_iter().partition(|name| ["name", "node"].contains(&name.as_str()));
    let names: Vec<&String> = first.into_iter().chain(rest).collect();

    let headings: Vec<String> = names.iter().map(|name| name.to_uppercase().replace('_', " ")).collect();
    let headings: Vec<&str> = headings.iter().map(String::as_str).collect();
    let cells: Vec<Vec<String>> =
        rows.iter().map(|row| names.iter().map(|name| cell(&row[name.as_str()])).collect()).collect();
    output::columns(&headings, &cells)
}

fn fact(name: &str, value: &Value) -> String {
    match value.as_u64() {
        Some(ms) if ["lost_from", "lost_to"].contains(&name) => {
            holdfast_types::Timestamp::from_ms(ms).to_string()
        }
        _ => cell(value),
    }
}

fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::Bool(true) => "yes".to_owned(),
        Value::Bool(false) => "no".to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(values) => values.iter().map(cell).collect::<Vec<_>>().join(", "),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_api::InvariantProof;
    use serde_json::json;

    #[test]
    fn question_has_the_effects_and_checks_have_the_rest() {
        let explained = Explained {
            act: "cluster promote two".into(),
            will: vec!["ask every voter".into(), "open epoch 4".into()],
            touches: vec!["one, two, three".into()],
            irreversible: vec!["epoch 4".into()],
            invariants: vec![InvariantProof {
                name: "one_authority".into(),
                proven_by: "two of three promise".into(),
            }],
            overrides: vec![Override { invariant: "acked_is_durable".into(), type_this: "lose 3".into() }],
            facts: json!({
                "members": [
                    { "name": "one", "index": null, "votes": true },
                    { "name": "two", "index": 7, "votes": true, "aside": ["a", "b"] },
                ],
                "epoch": 3,
            }),
            token: "act_secret".into(),
            expires_ms: 120_000,
        };
        let question = "\
ask every voter
open epoch 4
one, two, three

This cannot be undone:
  epoch 4

This overrides the rule that acknowledged writes are never lost (acked_is_durable).
";
        assert_eq!(text(&explained), question);
        assert_eq!(acknowledgements(&explained), "To accept that, you have to type \"lose 3\".\n");
        let rest = "
These invariants hold:
  one_authority: two of three promise

The explanation is based on these facts:
  FACT   IS
  epoch  3
  members:
  NAME  ASIDE  INDEX  VOTES
  one   -      -      yes
  two   a, b   7      yes
";
        assert_eq!(checks(&explained), rest);
    }
}
