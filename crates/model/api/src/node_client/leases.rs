//! A node renews its lease: with a ping while the server knows the lease, and otherwise with all of it.

use crate::{
    ClientError, Code, LeaseAnswer, NodeClient,
    client::Wire,
    delta::Replica,
    graphs::Measurements,
    renewals::{Ping, PingAnswer, RenewalAnswer, SourcesUpdate},
    routes,
    upgrades::VersionReport,
};
use holdfast_types::{network::IpPrefix, plan::Lease, upgrade::Installation};
use reqwest::{Method, RequestBuilder};
use std::collections::BTreeSet;

/// What a client remembers between two renewals.
#[derive(Debug, Default)]
pub(super) struct Renewals {
    known: Option<KnownLease>,
    /// The networks of instances that all edges share.
    sources: Replica,
}

/// A lease that the server has kept.
#[derive(Debug)]
struct KnownLease {
    id: String,
    lease: Lease,
    installation: Option<Installation>,
    /// Without the list of instance sources, which is sent only once.
    answer: LeaseAnswer,
}

/// The body of a renewal with the whole lease.
#[derive(serde::Serialize)]
struct Renewal<'a> {
    #[serde(flatten)]
    lease: &'a Lease,
    #[serde(flatten)]
    measurements: &'a Measurements,
    #[serde(flatten)]
    version: VersionReport,
}

impl NodeClient {
    /// Renews the lease of one role of this node. If that fails, the client switches to another server.
    ///
    /// # Errors
    /// As any call.
    pub async fn renew(&self, lease: &Lease) -> Result<LeaseAnswer, ClientError> {
        self.renew_with(lease, &Measurements::default()).await
    }

    /// The same, with measurements for graphs.
    ///
    /// # Errors
    /// As any call.
    pub async fn renew_with(
        &self,
        lease: &Lease,
        measurements: &Measurements,
    ) -> Result<LeaseAnswer, ClientError> {
        let wire = self.wire();
        let renewal = self.send_renewal(&wire, lease, measurements);
        let (answer, ()) = tokio::join!(renewal, self.servers.try_failback());

        self.servers.record_renewal(&wire, &answer);
        match &answer {
            Ok(answer) => self.installer.plan.send_modify(|plan| plan.clone_from(&answer.installer)),
            Err(_) => self.servers.skip_unready(&wire).await,
        }
        answer
    }

    async fn send_renewal(
        &self,
        wire: &Wire,
        lease: &Lease,
        measurements: &Measurements,
    ) -> Result<LeaseAnswer, ClientError> {
        // The known lease is put back only after an answer. After a failure the server may have either version of it.
        let known = super::lock(&self.renewals).known.take();
        let installation = self.installer.installation.borrow().clone();

        let mut ping_answer = None;
        if let Some(known) = known
            && known.installation == installation
            && let Some(ping) = Ping::between(&known.lease, lease, measurements)
        {
            ping_answer = self.ping(wire, known, &ping).await?;
        }

        let renewed = match ping_answer {
            Some(renewed) => renewed,
            None => {
                let version = VersionReport { installation: installation.clone() };
                wire.json(self.renewal_request(wire).json(&Renewal { lease, measurements, version })).await?
            }
        };
        Ok(super::lock(&self.renewals).record(lease, installation, renewed))
    }

    /// Sends a ping. Returns `None` if the server needs the whole lease.
    async fn ping(
        &self,
        wire: &Wire,
        known: KnownLease,
        ping: &Ping,
    ) -> Result<Option<RenewalAnswer>, ClientError> {
        let request = self.renewal_request(wire).header(routes::HOLDFAST_LEASE, &known.id).json(ping);
        match wire.json(request).await {
            Ok(PingAnswer::Unchanged { server_time, renew_in }) => {
                let answer = LeaseAnswer { server_time, renew_in, ..known.answer };
                Ok(Some(RenewalAnswer { answer, lease_id: Some(known.id), sources_update: None }))
            }
            Ok(PingAnswer::Changed(answer)) => Ok(Some(*answer)),
            Ok(PingAnswer::UnknownLease) => Ok(None),
            // A server of version 1.0 has become the leader, and takes the ping for an incomplete lease.
            Err(error) if error.code() == Some(Code::InvalidRequest) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn renewal_request(&self, wire: &Wire) -> RequestBuilder {
        let request =
            self.routine(wire, Method::POST, routes::LEASE.path()).timeout(self.servers.lease_timeout());
        super::with_delta_base(request, &super::lock(&self.renewals).sources)
    }
}

impl Renewals {
    /// Remembers a renewed lease, and returns its answer with the whole list of instance sources, if that has changed.
    fn record(
        &mut self,
        lease: &Lease,
        installation: Option<Installation>,
        renewed: RenewalAnswer,
    ) -> LeaseAnswer {
        let RenewalAnswer { mut answer, lease_id, sources_update } = renewed;
        if let Some(update) = sources_update {
            answer.instance_sources = self.updated_sources(update);
            if answer.instance_sources.is_none() {
                // The edge keeps its old list and digest, so the answer to its next renewal has the whole list.
                answer.instance_sources_digest.clone_from(&lease.instance_sources_digest);
                return answer;
            }
        }

        let instance_sources = answer.instance_sources.take();
        if let Some(id) = lease_id {
            self.known = Some(KnownLease { id, lease: lease.clone(), installation, answer: answer.clone() });
        }
        LeaseAnswer { instance_sources, ..answer }
    }

    /// `None` if the update does not fit.
    fn updated_sources(&mut self, update: SourcesUpdate) -> Option<BTreeSet<IpPrefix>> {
        let mut sources: BTreeSet<IpPrefix> = self.sources.apply(update.shared).ok()?.parse().ok()?;
        sources.extend(update.own);
        Some(sources)
    }
}
