//! Counters of HTTP requests.

use axum::http::{Method, StatusCode};
use holdfast_os::metrics::Histogram;
use parking_lot::Mutex;
use std::{collections::BTreeMap, time::Duration};

/// Requests by method, route and status.
#[derive(Default)]
pub struct HttpMetrics {
    pub requests: Mutex<BTreeMap<(&'static str, &'static str, u16), u64>>,
    pub took: Histogram,
}

impl HttpMetrics {
    /// Records the duration of a request; streams are not recorded.
    pub(crate) fn observe(&self, time: Duration) {
        self.took.observe(time);
    }

    /// Counts a response. Unknown paths are counted together.
    pub fn count(&self, method: &Method, path: Option<&'static str>, status: StatusCode) {
        let method = match *method {
            Method::GET | Method::HEAD => "GET",
            Method::POST => "POST",
            Method::PUT => "PUT",
            Method::PATCH => "PATCH",
            Method::DELETE => "DELETE",
            _ => "other",
        };
        let key = (method, path.unwrap_or("none"), status.as_u16());
        *self.requests.lock().entry(key).or_insert(0) += 1;
    }
}
