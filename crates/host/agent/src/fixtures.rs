//! Plans, specifications and configuration for tests of this crate.

use holdfast_api::{ConfigNews, ConfigNewsPage, ValueRow};
use holdfast_types::{Epoch, EventId, ValueKind};

pub(crate) use holdfast_testkit::plans::{NODE, plan, route_by_http, spec, volume_plan};

pub(crate) fn value_row(event: u64, key: &str, kind: ValueKind, value: serde_json::Value) -> ValueRow {
    ValueRow {
        key: key.parse().expect("a key"),
        kind,
        value,
        description: String::new(),
        tags: Vec::new(),
        from: "shop/prod".parse().expect("a namespace"),
        version: event as u32,
        release: event as u32,
        event: EventId::new(event),
        shadows: None,
    }
}

/// All values of a namespace at this event.
pub(crate) fn config_news(event: u64, values: Vec<ValueRow>) -> ConfigNews {
    ConfigNews {
        event: EventId::new(event),
        epoch: Epoch::new(1),
        log: "test".into(),
        release: event as u32,
        whole: true,
        more: false,
        deleted: false,
        values,
        gone: Vec::new(),
    }
}

pub(crate) fn config_page(news: Vec<ConfigNews>, after: EventId) -> ConfigNewsPage {
    ConfigNewsPage { news, after, epoch: Epoch::new(1), log: "test".into(), age_ms: None }
}
