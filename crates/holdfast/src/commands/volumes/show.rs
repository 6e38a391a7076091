//! `volumes show`, for people.

use crate::{context::Context, output};
use holdfast_api::VolumeRow;

/// Prints its facts, its problems, its snapshots and its backups.
pub(super) fn print(context: &Context, volume: &VolumeRow) {
    let now = context.client.time();
    output::line(&format!("volume {} of {}/{}", volume.name, volume.app, volume.env));
    for (label, text) in volume.facts(now) {
        output::line(&format!("  {:<11}{text}", label.to_lowercase()));
    }
    output::line(&volume.proven);
    for problem in &volume.problems {
        output::line(&format!("problem: {}", problem.what));
        output::line(&format!("   next: {}", context.advice(&problem.hint)));
    }
    output::line("");
    output::table_of(&volume.snapshots, now);
    output::line("");
    output::table_of(&volume.history(), now);
}
