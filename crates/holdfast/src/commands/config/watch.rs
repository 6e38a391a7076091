//! `holdfast config watch`: prints the values and then each change, also while servers are down.

use super::subscription::{FollowArgs, Kind, Subscription};
use crate::{
    context::Context,
    failure::Failure,
    output::{self, Form},
};
use holdfast_api::ValueRow;
use holdfast_client::{Change, Document, KeyChange, Source};
use holdfast_types::ValueKind;
use serde_json::{Map, Value, json};

/// Prints changes until it is stopped.
pub async fn run(context: &Context, args: FollowArgs) -> Result<(), Failure> {
    let subscription = Subscription::open(context, &args, Kind::Interactive)?;
    let snapshot = subscription.first(None).await?;
    let mut changes = subscription.config.changes();
    let whole = changes.document().since(&Document::default());
    print(context.form, &whole, Some(snapshot.source));
    while let Some(change) = changes.next().await {
        print(context.form, &change, None);
    }
    Err(Failure::local("the configuration client has stopped"))
}

/// Prints one change; with a source, all values.
fn print(form: Form, change: &Change, whole: Option<Source>) {
    if !form.is_text() {
        let mut set: Map<String, Value> = Map::new();
        let mut gone = Vec::new();
        for KeyChange { key, after, .. } in &change.keys {
            if let Some(row) = after {
                set.insert(key.to_string(), row.value.clone());
            } else {
                gone.push(key.as_str());
            }
        }

        let mut line = json!({"event": change.event, "release": change.release, "set": set, "gone": gone});
        if let Some(source) = whole {
            line["source"] = json!(source.to_string());
        }
        return output::json(&line);
    }

    let source = whole.map_or_else(String::new, |source| format!("  {source}"));
    output::line(&format!("event {}  release {}{source}", change.event, change.release));
    change.keys.iter().for_each(|each| output::line(&describe(each, whole.is_some())));
}

fn describe(KeyChange { key, before, after }: &KeyChange, is_first: bool) -> String {
    match (before, after) {
        (_, None) => format!("  {key}  gone"),
        (Some(before), Some(after)) if before.value != after.value && !is_first => {
            format!("  {key} = {}  (was {})", shown(after), shown(before))
        }
        (_, Some(after)) => format!("  {key} = {}", shown(after)),
    }
}

fn shown(row: &ValueRow) -> String {
    match row.kind {
        ValueKind::Secret => "(secret)".to_owned(),
        _ => row.value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    #[test]
    fn secret_value_is_shown_as_placeholder() {
        let row = ValueRow {
            key: "db/password".parse().expect("a key"),
            kind: ValueKind::Secret,
            value: Value::Null,
            description: String::new(),
            tags: Vec::new(),
            from: "shop".parse().expect("a namespace"),
            version: 1,
            release: 1,
            event: holdfast_types::EventId::ZERO,
            shadows: None,
        };
        let change = KeyChange { key: row.key.clone(), before: None, after: Some(Arc::new(row)) };
        assert_eq!(describe(&change, false), "  db/password = (secret)");
    }
}
