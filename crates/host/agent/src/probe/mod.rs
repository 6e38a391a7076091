//! Health probes of instances, and the health state that follows from their results.

pub(crate) mod http;
mod intervals_and_thresholds;
pub(crate) mod protocol;
mod recorded_stream;
pub(crate) mod tls;

pub(crate) use intervals_and_thresholds::{HealthTracker, PROBE_NOT_READY_REPORT_DELAY, ProbeEffect};
