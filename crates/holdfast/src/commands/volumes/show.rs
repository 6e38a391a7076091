//! `volumes show`, for people.

use crate::output;
use holdfast_api::VolumeRow;
use holdfast_types::Timestamp;

/// Prints its facts, its problems, its snapshots and its backups.
pub(super) fn print(volume: &VolumeRow, now: Timestamp) {
    output::line(&format!("volume {} of {}/{}", volume.name, volume.app, volume.env));
    for (label, text) in volume.facts(now) {
        output::line(&format!("  {:<11}{text}", label.to_lowercase()));
    }
    output::line(&volume.proven);
    for problem in &volume.problems {
        output::line(&format!("problem: {}", problem.what));
        output::line(&format!("   next: {}", problem.hint));
    }
    output::line("");
    output::table_of(&volume.snapshots, now);
    output::line("");
    output::table_of(&volume.history(), now);
}
