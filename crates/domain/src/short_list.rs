//! Lists in messages and alerts, which name the first few items and count the rest.

/// Nodes that the text of one alert names; the rest is counted.
pub(crate) const ALERT_LISTED_NODES_MAX: usize = 5;

/// The first few texts as one; none if there are none.
pub(crate) fn listed(mut texts: impl Iterator<Item = String>) -> Option<String> {
    let mut named: Vec<String> = texts.by_ref().take(ALERT_LISTED_NODES_MAX).collect();
    let more = texts.count();
    named.extend((more > 0).then(|| format!("and {more} more")));
    (!named.is_empty()).then(|| named.join("; "))
}
