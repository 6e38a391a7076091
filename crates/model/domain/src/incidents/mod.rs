//! Incidents: problems that have lasted, each with a beginning and an end (docs/internals/incidents.md).
//!
//! ```text
//!   list of problems ─▶ findings ─▶ Watch ─▶ opened ─▶ updated ─▶ closed
//!                                               ▲                   │
//!                                               └───── reopened ◀───┘
//! ```
//!
//! Invariants:
//! - `one_cause_one_incident`: a cause is active in at most one open incident.
//! - A channel gets the message that ends an incident only if it got one about its beginning.
//! - Open incidents are in the log, so a new leader goes on with them. Only their timers begin again.

mod allowance;
mod cause;
mod view;

pub(crate) mod decide;
mod state;
mod watch;

pub use allowance::{APP_OPENINGS_MAX, Allowance, OPENINGS_MAX};
pub use cause::{EnvPart, IncidentCause, Problem};
pub use decide::{IncidentCommand, SILENCE_MAX};
pub use state::{CLOSED_KEPT, Ending, Figures, Incident, IncidentChange, IncidentEvent, Incidents, Report};
pub use view::{Seen, visible_problems};
pub use watch::{Finding, LASTING, QUIET_MIN, Survey, Watch};
