//! The requests whose commands this server has submitted, and that are not decided yet.

use holdfast_types::RequestId;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
};

/// The number of copies of each request that are in flight: read, and not answered by the log yet.
#[derive(Clone, Debug, Default)]
pub(crate) struct InFlightRequests(Arc<Mutex<BTreeMap<RequestId, usize>>>);

/// A copy in flight until this is dropped.
#[derive(Debug)]
pub(crate) struct InFlight {
    requests: InFlightRequests,
    id: RequestId,
}

impl InFlightRequests {
    pub(crate) fn enter(&self, id: RequestId) -> InFlight {
        *self.lock().entry(id).or_default() += 1;
        InFlight { requests: self.clone(), id }
    }

    pub(crate) fn contains(&self, id: RequestId) -> bool {
        self.lock().contains_key(&id)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<RequestId, usize>> {
        self.0.lock().expect("no thread panics while it holds this")
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let mut requests = self.requests.lock();
        let left = requests.get_mut(&self.id).map_or(0, |count| {
            *count -= 1;
            *count
        });
        if left == 0 {
            requests.remove(&self.id);
        }
    }
}
