//! An import that has its turn, and what interrupts it.

use super::{
    error::Error,
    programs::{IMPORT_TIMEOUT, Instance},
};
use crate::volumes::Volume;
use holdfast_agent_host::tenant::Slot;
use holdfast_api::exec::Sender;
use holdfast_types::{manifest::Database, plan::InstanceSpec};
use std::sync::Arc;
use tokio::{
    sync::OwnedMutexGuard,
    time::{Instant, sleep_until},
};

/// The one import into a database, until it is dropped.
pub(super) struct Import<'a> {
    pub(super) volume: Arc<Volume>,
    /// The instance of the serving database.
    pub(super) serving: Instance<'a>,
    pub(super) spec: &'a InstanceSpec,
    pub(super) database: &'a Database,
    pub(super) sender: &'a Sender,
    pub(super) deadline: Instant,
    pub(super) _slot: Slot,
    /// It is released after the slot, which the next import needs.
    pub(super) _turn: OwnedMutexGuard<()>,
}

impl Import<'_> {
    /// Runs a step, unless the client leaves, the database stops, or the time is up.
    pub(super) async fn unless_interrupted<T>(
        &self,
        step: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        tokio::select! {
            biased;
            () = self.sender.closed() => Err(Error::ClientLeft),
            () = self.serving.runtime.wait(self.serving.id) => Err(Error::DatabaseStopped),
            () = sleep_until(self.deadline) => Err(Error::TimedOut { what: "the import", limit: IMPORT_TIMEOUT }),
            result = step => result,
        }
    }
}
