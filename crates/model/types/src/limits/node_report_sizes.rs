//! How much a node tells its server in one lease or report.

/// Reports in one call.
pub const REPORT_BATCH: usize = 256;
/// Characters of a tool's error output that are kept in a report.
pub const DETAIL_CHARS: usize = 400;
/// Characters that are kept of the reason why a run has ended. That of a build may list choices with their commands.
pub const RUN_END_CHARS: usize = 960;
/// Lines of notes that an agent reports for one running instance.
pub const INSTANCE_NOTES: usize = 4;
/// Ports of other programs that an edge reports in its lease.
pub const LISTENING_PORTS: usize = 1024;
/// Names from the certificates of instances that one lease reports.
pub const NODE_CERTIFICATE_NAMES: usize = 1024;
/// Images that a host reports to the control plane.
pub const IMAGES_REPORTED_MAX: usize = 200;
