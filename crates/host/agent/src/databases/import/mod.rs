//! Imports a dump into a database, for the client of an exec session. [`holdfast_dump`] makes all decisions.
//!
//! ```text
//!   load.rs      the dump goes into a throw-away instance (throwaway.rs), and becomes an archive
//!   replace.rs   the archive is restored beside the app's database, and the two exchange their names
//! ```
//! The app's database changes in one transaction, at the very end. Until then the import stops when its client leaves, and
//! removes what it has made. If the agent stops instead, the next agent removes the instance and its disk, and the next import
//! removes the unfinished database.

mod client;
mod error;
mod load;
mod programs;
mod replace;
mod running;
mod throwaway;

use crate::volumes::Volumes;
use client::Client;
use error::Error;
use holdfast_agent_host::tenant::{Tenant, TenantPool};
use holdfast_api::exec::{Frame, Receiver, Sender};
use holdfast_dump::{Message, Report};
use holdfast_types::{DurationMs, InstanceId, plan::InstanceSpec};
use programs::{IMPORT_TIMEOUT, Instance};
use running::Import;
use std::sync::Arc;
use throwaway::Throwaway;
use tokio::time::{Instant, timeout};

/// The imports that an agent runs at once. Each has an instance with as much memory as its database.
const IMPORTS: usize = 4;
/// How long an import waits for an earlier one into the same database, which may still be cleaning up after its client.
const TURN_TIMEOUT: DurationMs = DurationMs::from_secs(30);

/// The running imports of an agent.
pub(crate) struct Imports {
    slots: TenantPool,
}

impl Default for Imports {
    fn default() -> Self {
        Self { slots: TenantPool::new("imports", IMPORTS) }
    }
}

impl Imports {
    /// Runs an import into the database of a running instance, and returns the last frame of the session.
    ///
    /// It notices by itself that the client has left, and then cleans up. So do not cancel it for that.
    pub(crate) async fn run(
        &self,
        volumes: &Volumes,
        instance: InstanceId,
        spec: &InstanceSpec,
        sender: &Sender,
        receiver: &mut Receiver,
    ) -> Frame {
        let mut client = Client { sender, receiver };
        let imported = match self.begin(volumes, instance, spec, sender).await {
            Ok(import) => import.run(&mut client).await,
            Err(error) => Err(error),
        };

        match imported {
            Ok(report) => {
                client.tell(&Message::Imported(report)).await;
                Frame::Exit(0)
            }
            Err(error) => error.problem().into(),
        }
    }

    async fn begin<'a>(
        &self,
        volumes: &'a Volumes,
        instance: InstanceId,
        spec: &'a InstanceSpec,
        sender: &'a Sender,
    ) -> Result<Import<'a>, Error> {
        let volume = spec.volumes.first().and_then(|mount| volumes.get(mount.volume));
        let (Some(database), Some(volume)) = (&spec.database, volume) else { return Err(Error::NoDatabase) };

        let turn = timeout(TURN_TIMEOUT.into(), Arc::clone(&volume.importing).lock_owned()).await;
        let turn = turn.map_err(|_| Error::AlreadyRunning)?;
        let slot = self.slots.try_take_nested(Tenant::of(spec).holders()).map_err(Error::NodeBusy)?;

        Ok(Import {
            volume,
            serving: Instance { runtime: &*volumes.context.runtime, id: instance },
            spec,
            database,
            sender,
            deadline: Instant::now() + IMPORT_TIMEOUT.into(),
            _slot: slot,
            _turn: turn,
        })
    }
}

impl Import<'_> {
    async fn run(&self, client: &mut Client<'_>) -> Result<Report, Error> {
        let throwaway = Throwaway::new(&self.volume);
        let imported = self.run_with(&throwaway, client).await;
        throwaway.remove().await;
        imported
    }

    async fn run_with(&self, throwaway: &Throwaway<'_>, client: &mut Client<'_>) -> Result<Report, Error> {
        throwaway.start(self.spec).await?;
        self.sender.send(Frame::Started).await;

        let load = self.unless_interrupted(self.load(throwaway, client));
        let archive = throwaway.preempted().run_until_cancelled(load).await.ok_or(Error::Preempted)??;
        self.replace(throwaway, archive, client).await
    }
}
