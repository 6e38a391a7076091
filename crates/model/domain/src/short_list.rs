//! Lists in messages and alerts, which name the first few items and count the rest.

/// Nodes that the text of one alert names; the rest is counted.
pub(crate) const ALERT_LISTED_NODES_MAX: usize = 5;
/// The most obstacles that one refusal lists.
const LISTED_OBSTACLES_MAX: usize = 8;

/// The first few texts as one; none if there are none.
pub(crate) fn listed(mut texts: impl Iterator<Item = String>) -> Option<String> {
    let mut named: Vec<String> = texts.by_ref().take(ALERT_LISTED_NODES_MAX).collect();
    let more = texts.count();
    named.extend((more > 0).then(|| format!("and {more} more")));
    (!named.is_empty()).then(|| named.join("; "))
}

/// The first few different obstacles of nodes, as sentences that name no node: tenants may not list nodes.
pub(crate) fn distinct_obstacles(obstacles: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut distinct: Vec<String> = Vec::new();
    for obstacle in obstacles {
        if !distinct.contains(&obstacle) {
            distinct.push(obstacle);
        }
        if distinct.len() == LISTED_OBSTACLES_MAX {
            break;
        }
    }
    let subject = if distinct.len() == 1 { "each node" } else { "a node" };
    distinct.iter().map(|obstacle| format!("{subject} {obstacle}")).collect()
}
