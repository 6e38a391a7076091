//! Private parts that this crate's own tests use. No other crate may use them.
//!
//! A single unit test would make Cargo compile the whole crate a second time, so all tests are in `tests`.

use crate::requests::state::{Decided, Requests};
use holdfast_types::{RequestId, Timestamp};

pub use crate::config::schema::pattern_size;
pub use crate::network::service_addresses::{Block, Blocks, HOSTS};
pub use crate::plan::answer_statistics::{is_broken, is_clearly_worse};

/// Remembers the verdict of a request, as its event does.
pub fn insert_request(requests: &mut Requests, request: RequestId, decided: Decided) {
    requests.insert(request, decided);
}

/// Forgets the requests from before a time, as the event that moves the horizon does.
pub fn move_horizon(requests: &mut Requests, to: Timestamp) {
    requests.move_horizon(to);
}
pub use crate::routes::visitor_shares::{Claim, Claims};
