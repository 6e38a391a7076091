//! Announces each start to all other members, so that they can detect an older copy of the directory.

use super::{
    promotion::Position,
    transport::{Message, Network, ReceiveError, TransportError, decode_response},
    type_config::{Member, TypeConfig},
};
use holdfast_types::NodeId;
use openraft::{Raft, async_runtime::watch::WatchReceiver as _};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Announces this start to every other member until each has answered. Never returns.
pub(super) async fn announce_start(
    raft: Raft<TypeConfig, super::raft_storage::StateMachine>,
    network: Network,
    pause: Duration,
) {
    let mut greeted = StartNotice::default();
    loop {
        let members = raft.metrics().borrow_watched().membership_config.membership().clone();
        greeted.round(&network, members.nodes(), pause).await;
        tokio::time::sleep(pause).await;
    }
}

/// The members that have answered.
#[derive(Default)]
struct StartNotice {
    done: BTreeSet<NodeId>,
    /// The last refusal of each member, logged once.
    reasons: BTreeMap<NodeId, String>,
}

impl StartNotice {
    /// Sends the announcement to all members that have not answered yet, with a timeout of `pause`
    /// each.
    async fn round<'a>(
        &mut self,
        network: &Network,
        members: impl Iterator<Item = (&'a NodeId, &'a Member)>,
        pause: Duration,
    ) {
        let own = network.log.node();
        let silent = members.filter(|(id, _)| **id != own && !self.done.contains(*id));
        let requests = silent.map(|(id, member)| {
            let message = Message::Position.write(&network.log, &());
            let call = network.transport.call(*id, member, message, pause);
            async move { (*id, tokio::time::timeout(pause, call).await) }
        });
        for (id, answer) in futures_util::future::join_all(requests).await {
            let response = match answer {
                Ok(Ok(bytes)) => decode_response::<Position>(&network.log, id, &bytes).await,
                Ok(Err(error)) => Err(error.into()),
                Err(_late) => continue,
            };
            match response {
                // Refused as an older copy: this process ends.
                Ok(_) | Err(ReceiveError::Refused(_)) => drop(self.done.insert(id)),
                // The peer may be repairing its log or be overloaded.
                Err(error) => self.not_taken(id, error.into()),
            }
        }
    }

    fn not_taken(&mut self, by: NodeId, error: TransportError) {
        let TransportError::Refused(why) = error else { return };
        if self.reasons.get(&by) != Some(&why) {
            tracing::warn!(%by, why, "another member has not accepted this member's startup notice yet");
            self.reasons.insert(by, why);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::transport::{self, Transport};
    use crate::fixtures::{create_member, id, open_member};
    use crate::wal::{DurableState, Incarnation, MemberLog, Options};
    use bytes::Bytes;
    use futures_util::{FutureExt as _, future::BoxFuture};
    use holdfast_types::{ByteSize, Epoch, Index, Term};
    use std::sync::{Arc, Mutex};

    const PAUSE: Duration = Duration::from_secs(5);

    fn open(number: u128) -> Arc<MemberLog> {
        Arc::new(open_member(&create_member(1, id(number)), Options::default()).expect("opens"))
    }

    /// A connection to one member that first refuses with these reasons.
    struct FakeTransport {
        other: Arc<MemberLog>,
        reasons: Mutex<Vec<&'static str>>,
        calls: Mutex<usize>,
    }

    impl FakeTransport {
        fn new(reasons: &[&'static str]) -> Arc<Self> {
            let reasons = Mutex::new(reasons.to_vec());
            let calls = Mutex::new(0);
            Arc::new(Self { other: open(2), reasons, calls })
        }
    }

    impl Transport for FakeTransport {
        fn call(
            &self,
            _to: NodeId,
            _member: &Member,
            message: Bytes,
            _timeout: Duration,
        ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
            *self.calls.lock().expect("no panics") += 1;
            if let Some(why) = self.reasons.lock().expect("no panics").pop() {
                return std::future::ready(Err(TransportError::Refused(why.into()))).boxed();
            }
            let other = Arc::clone(&self.other);
            let position = Position {
                last: None,
                committed: Index::ZERO,
                epoch: Epoch::ZERO,
                term: Term::ZERO,
                leads: false,
                fenced: false,
                short_of_space: false,
            };
            async move {
                match Message::read(&other, &message).await {
                    Ok(_) => Ok(transport::answer(&other, &position)),
                    Err(error) => transport::refusal(&other, error),
                }
            }
            .boxed()
        }
    }

    async fn rounds(log: &Arc<MemberLog>, fake: &Arc<FakeTransport>, count: usize) -> StartNotice {
        let transport: Arc<dyn Transport> = fake.clone();
        let network = Network { transport, log: Arc::clone(log), catch_up: ByteSize::from_mib(1) };
        let members = [(id(1), Member::default()), (id(2), Member::default())];
        let mut notice = StartNotice::default();
        for _ in 0..count {
            notice.round(&network, members.iter().map(|(id, member)| (id, member)), PAUSE).await;
        }
        notice
    }

    #[tokio::test]
    async fn notice_is_retried_until_peer_accepts() {
        let reasons = ["3 requests are under way", "its log is being repaired", "it cannot be noted"];
        let log = open(1);
        let fake = FakeTransport::new(&reasons);
        let notice = rounds(&log, &fake, 6).await;
        assert_eq!(notice.done, BTreeSet::from([id(2)]));
        assert_eq!(*fake.calls.lock().expect("no panics"), 4, "and no more once it has answered");
        let own = log.incarnations().own();
        assert_eq!(
            fake.other.incarnations().earlier_admission(id(1), own),
            Some(Ok(())),
            "this life is known"
        );
    }

    #[tokio::test]
    async fn notice_is_not_retried_after_stale_rejection() {
        let log = open(1);
        let fake = FakeTransport::new(&[]);
        let later = Incarnation { count: 9, nonce: 9 };
        assert_eq!(fake.other.incarnations().admit(id(1), later, DurableState::default()), Ok(()));
        let notice = rounds(&log, &fake, 3).await;
        assert_eq!(notice.done, BTreeSet::from([id(2)]));
        assert_eq!(*fake.calls.lock().expect("no panics"), 1);
    }
}
