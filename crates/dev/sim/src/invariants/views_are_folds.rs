//! `views_are_folds`: replaying the log from event 1 reproduces a member's state and views.

use crate::Violation;
use holdfast_domain::{State, codec, view::Views};
use holdfast_log::Record;

/// The invariant's name.
pub const NAME: &str = "views_are_folds";

/// Checks a member's state and views, which reflect all of these events, against a new fold.
///
/// # Errors
/// The state or a view differs.
pub fn check(read: &[Record], state: &State, views: &Views) -> Result<(), Violation> {
    let mut fresh_state = State::default();
    let mut fresh = Views::new();
    for record in read {
        let envelope = codec::decode(record.id, record.epoch, &record.bytes)
            .map_err(|error| Violation::new(NAME, format!("event {}: {error}", record.id)))?;
        fresh_state.apply(&envelope);
        fresh.apply(&envelope);
    }
    if fresh_state != *state {
        let fresh = format!("{fresh_state:#?}");
        let held = format!("{state:#?}");
        let differs = fresh.lines().zip(held.lines()).find(|(fresh, held)| fresh != held);
        let what = format!("the state at {} is not the fold of {}: {differs:?}", state.head, read.len());
        return Err(Violation::new(NAME, what));
    }
    for name in holdfast_domain::view::NAMES {
        if fresh.fingerprint(name) != views.fingerprint(name) {
            let what = format!("the view {name} at {:?} is not the fold", views.checkpoint(name));
            return Err(Violation::new(NAME, what));
        }
    }
    Ok(())
}
