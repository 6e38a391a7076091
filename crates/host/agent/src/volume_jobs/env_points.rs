//! A host's share of the recovery points of environments: it takes the parts that the plan wants in one freeze, and
//! deletes those that the plan drops. The servers decide when, so nothing here runs on a timer.
//!
//! This also runs for a fenced volume, whose parts go with their points.

use super::{
    database_steps::DatabaseSteps,
    error::Failed,
    snapshots_and_commands::{between_commands, delete, run_pending_after, writer},
};
use crate::volumes::{
    Volume, Volumes,
    snapshot_record::Purpose,
    snapshots::{self, TakenSnapshot},
};
use futures_util::{FutureExt, future::BoxFuture};
use holdfast_types::{
    Backoff,
    volume::{PointFailure, WantedPoint},
};
use std::{collections::BTreeSet, sync::Arc};

/// Follows what the plan of a volume says about points.
pub(crate) async fn run(volume: &Arc<Volume>, volumes: &Volumes, database: &dyn DatabaseSteps) {
    let mut plans = volume.plan.subscribe();
    let mut backoff = Backoff::restart();
    // The last agent may have ended right after its pool had removed a point.
    let mut may_have_lost_parts = true;

    loop {
        let plan = plans.borrow_and_update().points.clone();
        let mut done = tidy(volume, &plan.dropped, &mut may_have_lost_parts).await;

        // The first volume takes the parts of all.
        if let Some(wanted) = &plan.wanted
            && wanted.volumes.first() == Some(&volume.id)
        {
            done = done.and(Box::pin(take_once(volume, volumes, wanted, database)).await);
        }

        let retry = async {
            if let Err(error) = done {
                tracing::warn!(volume = %volume.id, %error, "cannot update its recovery points; retrying");
                tokio::time::sleep(backoff.next_wait()).await;
            } else {
                backoff.reset();
                std::future::pending().await
            }
        };
        tokio::select! {
            _ = plans.changed() => {}
            () = volume.jobs.points_removed.notified() => may_have_lost_parts = true,
            () = retry => {}
        }
    }
}

/// Forgets the parts that the pool has removed, and deletes the `dropped` ones.
async fn tidy(
    volume: &Arc<Volume>,
    dropped: &BTreeSet<u32>,
    may_have_lost_parts: &mut bool,
) -> Result<(), Failed> {
    let has_parts = volume.record().report.snapshots.iter().any(|snapshot| snapshot.point.is_some());
    if !has_parts || (dropped.is_empty() && !*may_have_lost_parts) {
        return Ok(());
    }

    let _lock = volume.jobs.snapshots.lock().await;
    snapshots::reconcile(volume).await?;
    *may_have_lost_parts = false;

    for snapshot in &volume.record().report.snapshots {
        if snapshot.point.is_some() && dropped.contains(&snapshot.number) {
            delete(volume, snapshot.number).await?;
        }
    }
    Ok(())
}

/// Takes a point unless that was tried before. A failure is reported, so that no deploy waits for it.
async fn take_once(
    volume: &Arc<Volume>,
    volumes: &Volumes,
    wanted: &WantedPoint,
    database: &dyn DatabaseSteps,
) -> Result<(), Failed> {
    if volume.record().report.point_failure.as_ref().is_some_and(|failure| failure.point == wanted.at) {
        return Ok(());
    }
    let Err(error) = take(volumes, wanted, database).await else { return Ok(()) };

    tracing::warn!(volume = %volume.id, %error, "cannot take a recovery point");
    let failure = PointFailure { point: wanted.at, error: error.text() };
    Ok(volume.update(|record| record.report.point_failure = Some(failure)).await?)
}

async fn take(volumes: &Volumes, wanted: &WantedPoint, database: &dyn DatabaseSteps) -> Result<(), Failed> {
    let mut members = Vec::new();
    for id in &wanted.volumes {
        members.push(volumes.get(*id).ok_or_else(|| format!("volume {id} is unknown there"))?);
    }
    if members.iter().all(|member| has_part(member, wanted)) {
        return Ok(());
    }

    // Every point lists its volumes in the same order, and other jobs take only one of these locks.
    let mut locks = Vec::new();
    for member in &members {
        locks.push(member.jobs.snapshots.lock().await);
        if member.record().jobs.snapshots.unfinished.is_some() {
            snapshots::reconcile(member).await?;
        }
    }

    // An earlier agent may have been interrupted. The parts that it has left cannot be joined by later ones.
    match members.iter().filter(|member| has_part(member, wanted)).count() {
        0 => {}
        count if count == members.len() => return Ok(()),
        _ => return Err("the agent was interrupted".into()),
    }

    let mut parts = Vec::new();
    for member in &members {
        if let Some(blocker) = member.blocker() {
            return Err(blocker.detail.into());
        }
        run_pending_after(member).await;
        database.before_snapshot(member).await;
        let purpose = Purpose::Point { at: wanted.at, before_release: wanted.before_release };
        parts.push((Arc::clone(member), snapshots::begin(member, purpose).await?));
    }

    let taken =
        with_commands(&members, snapshots::freeze_together(&parts).map(|taken| Ok(taken?)).boxed()).await;
    record(parts, taken).await
}

fn has_part(volume: &Volume, point: &WantedPoint) -> bool {
    volume.record().report.snapshots.iter().any(|snapshot| snapshot.point == Some(point.at))
}

/// Does `work` between the snapshot commands of all these volumes.
fn with_commands<'a>(
    volumes: &'a [Arc<Volume>],
    work: BoxFuture<'a, Result<Vec<TakenSnapshot>, Failed>>,
) -> BoxFuture<'a, Result<Vec<TakenSnapshot>, Failed>> {
    let Some((volume, others)) = volumes.split_first() else { return work };
    let rest = with_commands(others, work);
    async move {
        let Some(writer) = writer(volume) else { return rest.await };
        let (taken, failure) = between_commands(volume, writer, rest).await?;
        if let Some(error) = failure {
            tracing::warn!(volume = %volume.id, %error, "after a recovery point");
        }
        Ok(taken)
    }
    .boxed()
}

/// Adds the parts to the records of their volumes. After a failure those that exist are added too, and the plan drops them.
async fn record(
    parts: Vec<(Arc<Volume>, u32)>,
    taken: Result<Vec<TakenSnapshot>, Failed>,
) -> Result<(), Failed> {
    let taken = match taken {
        Ok(taken) => taken,
        Err(error) => {
            for (volume, _) in &parts {
                snapshots::reconcile(volume).await?;
            }
            return Err(error);
        }
    };

    for ((volume, number), snapshot) in parts.into_iter().zip(taken) {
        volume.update(move |record| snapshots::add(record, number, &snapshot)).await?;
    }
    Ok(())
}
