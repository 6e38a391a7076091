//! Repairs a damaged log from other members. Until that is done the member only reports its progress. See
//! [`holdfast_log::cluster::repair()`].

use super::{
    Cluster,
    open_log::OpenError,
    report::MemberReport,
    rpc_messages::{RpcRequest, RpcResponse},
};
use crate::{
    peer::{Contacts, Membership, PeerTransport, RequestHandler, Tls, serve},
    settings::Settings,
};
use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use holdfast_log::{
    cluster::{Member, NotRepaired, Others, Question, RepairResponse, Transport, TransportError},
    wal::Options,
};
use holdfast_os::{Clock, Disk};
use holdfast_types::{DurationMs, NodeId};
use std::{path::Path, sync::Arc};
use tokio::{net::TcpListener, sync::watch};
use tokio_util::sync::CancellationToken;

/// How long another member may take to answer a question about a damaged log.
const REPAIR_RESPONSE_TIMEOUT: DurationMs = DurationMs::from_secs(10);

/// The progress of a repair.
#[derive(Clone, Debug)]
pub struct RepairProgress {
    progress: watch::Sender<Option<String>>,
    stop: CancellationToken,
}

impl RepairProgress {
    /// No repair yet; `stop` interrupts one.
    pub fn new(stop: CancellationToken) -> Self {
        Self { progress: watch::Sender::new(None), stop }
    }

    /// The damage and the progress of the repair; none if nothing is repaired.
    pub fn subscribe(&self) -> watch::Receiver<Option<String>> {
        self.progress.subscribe()
    }

    fn set(&self, status: Option<&str>) {
        self.progress.send_if_modified(|current| {
            let is_changed = current.as_deref() != status;
            *current = status.map(str::to_owned);
            is_changed
        });
    }
}

/// A member whose log is repaired.
pub(super) struct DamagedMember<'a> {
    pub disk: &'a Arc<dyn Disk>,
    pub dir: &'a Path,
    pub node: NodeId,
    pub settings: &'a Settings,
    pub options: &'a Options,
    pub tls: Tls,
    pub clock: &'a Arc<dyn Clock>,
    pub transport: &'a PeerTransport,
}

impl DamagedMember<'_> {
    /// Repairs this member's damaged log with entries from the other members, and reports progress to `repairing`.
    pub async fn repair(&self, repairing: &RepairProgress) -> Result<(), OpenError> {
        repairing.set(Some("a record of the log is damaged"));

        // During the repair, a minimal peer server answers the other members with the progress. The repair also works
        // without that server, so a failure to bind is ignored.
        let stop = CancellationToken::new();
        let _stop_on_drop = stop.clone().drop_guard();
        let listener = match self.settings.listen {
            Some(address) => TcpListener::bind(address).await.ok(),
            None => None,
        };
        let mut server = None;
        if let Some(listener) = listener {
            let service = Arc::new(RepairService { node: self.node, progress: repairing.subscribe() });
            let contacts = Contacts::new(Arc::clone(self.clock));
            server = Some(tokio::spawn(serve(listener, self.tls.clone(), service, contacts, stop.clone())));
        }

        let others = RepairSource { transport: self.transport.clone(), progress: repairing.clone() };
        let repair = holdfast_log::cluster::repair(self.disk, self.dir, self.options, &others);
        let repaired = repairing.stop.run_until_cancelled(repair).await;

        stop.cancel();
        if let Some(server) = server
            && let Err(error) = server.await
        {
            tracing::error!(%error, "the peer listener failed");
        }
        repairing.set(None);
        match repaired {
            None => Err(OpenError::Stopped),
            Some(Err(error)) => Err(OpenError::Repair(error)),
            Some(Ok(_)) => Ok(()),
        }
    }
}

/// Requests missing parts from other members.
struct RepairSource {
    transport: PeerTransport,
    progress: RepairProgress,
}

impl Others for RepairSource {
    fn ask(
        &self,
        to: NodeId,
        member: &Member,
        question: &Question,
    ) -> BoxFuture<'static, Result<RepairResponse, TransportError>> {
        let message = RpcRequest::Repair(question.clone()).write();
        let called = self.transport.call(to, member, message, REPAIR_RESPONSE_TIMEOUT.into());
        async move {
            let bytes = called.await?;
            match RpcResponse::read(&bytes).map_err(|error| TransportError::Lost(error.to_string()))? {
                RpcResponse::Repair(answer) => Ok(answer),
                other => Err(TransportError::Refused(format!("unexpected response: {}", other.kind()))),
            }
        }
        .boxed()
    }

    fn report_status(&self, status: &str) {
        self.progress.set(Some(status));
    }
}

/// Answers other members during a repair: reports only, no votes and no entries.
struct RepairService {
    node: NodeId,
    progress: watch::Receiver<Option<String>>,
}

impl RequestHandler for RepairService {
    fn receive(&self, message: Bytes) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let status = self.progress.borrow().clone().unwrap_or_default();
        let is_report =
            RpcRequest::is(&message) && matches!(RpcRequest::read(&message), Ok(RpcRequest::Report));
        let answer = if is_report {
            Ok(RpcResponse::Report(Box::new(MemberReport::of_damaged(&status))).write())
        } else {
            Err(TransportError::Refused(format!("its log is being repaired: {status}")))
        };
        std::future::ready(answer).boxed()
    }

    fn membership(&self) -> Membership {
        // The membership is in the log, so it is unknown.
        Membership { own: Some(self.node), ..Membership::default() }
    }
}

impl MemberReport {
    /// Whether the member takes part in consensus, and is not being repaired.
    pub fn takes_part(&self) -> bool {
        !self.is_repairing
    }

    /// The report of a member whose log is repaired.
    fn of_damaged(status: &str) -> Self {
        Self { is_repairing: true, trouble: Some(status.to_owned()), ..Self::default() }
    }
}

impl Cluster {
    /// A message about damage that the scrub has found, or that was repaired here.
    pub fn damage_warning(&self) -> Option<String> {
        let unrepaired = self.0.archive_damage.lock().clone();
        if unrepaired.is_some() {
            return unrepaired;
        }

        let dir = self.0.data_dir.join("log");
        let quarantined =
            holdfast_log::wal::quarantined(&holdfast_os::RealDisk, &dir).unwrap_or_default().len();
        if quarantined == 0 {
            return None;
        }
        Some(format!(
            "its log was damaged: {quarantined} damaged files are kept in {}; check the disk, then move them away",
            dir.join("quarantine").display()
        ))
    }
}

/// Whether there are no other members; then the damage itself is the error to report.
pub(super) fn is_alone(error: &OpenError) -> bool {
    matches!(error, OpenError::Repair(NotRepaired::Alone { .. }))
}
