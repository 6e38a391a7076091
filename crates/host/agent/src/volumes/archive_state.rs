//! How far the log of a database is archived, as the volume's record and its lease have it.
//!
//! Invariant: a series has no gap. When WAL is lost, the series ends, and the next one gets a new base backup at once.

use super::{
    job_record::Series,
    record::{Record, RecordError, error_text},
    volume::Volume,
};
use holdfast_types::{
    Timestamp,
    database::{DatabaseUsage, SERIES_MAX, WalEnd, WalSequel, WalStart},
};
use std::sync::Arc;

/// What the lease says of a database; `None` for another volume.
pub(crate) fn database_usage(volume: &Volume) -> Option<DatabaseUsage> {
    volume.plan.borrow().database.as_ref()?;
    let archived = current(volume).map(|series| (series.id, series.end));
    Some(DatabaseUsage { archived, ..*volume.jobs.database.borrow() })
}

/// The series that is being written, with its present end.
pub(crate) fn current(volume: &Volume) -> Option<Series> {
    let series = volume.record().jobs.series.clone()?;
    let live = volume.jobs.database.borrow().archived.filter(|(id, _)| *id == series.id);
    Some(Series { end: live.map_or(series.end, |(_, end)| end), ..series })
}

/// Records a new series, which makes a backup due. It has a `sequel` if it goes on from the archive of a former primary.
pub(crate) async fn begin(
    volume: &Arc<Volume>,
    series: Series,
    sequel: Option<WalSequel>,
) -> Result<(), RecordError> {
    let begun = volume.update(|record| {
        if sequel.is_some() {
            record.report.archive.sequel = sequel;
        }
        record.report.archive.open = Some(series.id);
        record.jobs.series = Some(series);
        record.jobs.schedule.backup.failed = None;
    });
    begun.await.inspect(|()| volume.jobs.series_begun.notify_one())
}

/// Puts the end of the open series into the report.
pub(crate) fn report_end(record: &mut Record, series: Option<&Series>) {
    let archive = &mut record.report.archive;
    if let Some(series) = series.filter(|series| archive.open == Some(series.id)) {
        archive.ends.insert(series.id, series.end);
        record.jobs.series = Some(series.clone());
    }
    while archive.ends.len() > SERIES_MAX {
        archive.ends.pop_first();
    }
}

/// Ends a series. `gap` tells users why, if that is a fault.
pub(crate) async fn close(
    volume: &Arc<Volume>,
    id: u64,
    end: WalEnd,
    gap: Option<String>,
) -> Result<(), RecordError> {
    tracing::warn!(volume = %volume.id, lsn = %end.lsn, gap, "the archived WAL ends");
    let closed = volume.update(move |record| {
        record.jobs.series.take_if(|series| series.id == id);
        let archive = &mut record.report.archive;
        archive.open.take_if(|open| *open == id);
        archive.ends.insert(id, end);
        archive.gap = gap.map(|gap| error_text(&gap)).or(archive.gap.take());
    });
    closed.await
}

/// The series that goes on from a snapshot which is taken after this call and stored in `repository`.
pub(crate) async fn for_backup(
    volume: &Arc<Volume>,
    repository: &str,
) -> Result<Option<Series>, RecordError> {
    match current(volume) {
        Some(series) if series.repository != repository => {
            close(volume, series.id, series.end, None).await.map(|()| None)
        }
        series => Ok(series),
    }
}

impl Series {
    /// Where it goes on from a snapshot that was complete at this time.
    pub(crate) fn start_of_backup(&self, finished: Timestamp) -> WalStart {
        WalStart { series: self.id, timeline: self.timeline, lsn: self.end.lsn.segment_start(), finished }
    }
}
