//! Communication with the control plane: plans and log requests come in, leases and reports go out.

use super::AgentState;
use crate::{exec_sessions::Sessions, metrics::add_one, state::plan_store::Refusal};
use futures_util::{StreamExt, stream::BoxStream};
use holdfast_agent_host::tenant::TenantPool;
use holdfast_agent_logs as logs;
use holdfast_api::{
    ClientError, LogsAsk, NodeMessage, RemoteLogsAsk,
    exec::Ask,
    volume_copy::{CopyAsk, CopyOf},
};
use holdfast_os::{Clock, SystemClock, jittered, plan_store::Refused};
use holdfast_types::{
    Backoff, DurationMs, VolumeId, limits,
    plan::{Lease, Listening, NodePlan, NodeRole, StoredImages},
};
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};
use tokio::time::{sleep, timeout};

/// Log requests an agent answers at once.
const LOG_READERS: usize = 32;
/// The interval at which a host repeats an unchanged image report, in case the server is new.
const IMAGE_REPORT_INTERVAL: DurationMs = DurationMs::from_secs(60);
/// How long a host that has booted waits for its current plan before it starts the stored one. It covers a network that
/// comes up after the agent, or one server that does not answer.
const BOOT_PLAN_WAIT: DurationMs = DurationMs::from_secs(10);

/// Why the agent stops reading a plan stream.
#[derive(PartialEq, Eq)]
enum StreamEnd {
    /// The stream has ended or failed, or its plan could not be stored. The next one is opened after a pause.
    Closed,
    /// A new stream is wanted at once.
    Reopen,
}

impl AgentState {
    /// Keeps the plan stream open and handles its messages.
    pub(super) async fn follow_plans(self: Arc<Self>) {
        let mut backoff = Backoff::link();
        let readers = TenantPool::new("log readers on this node", LOG_READERS);
        let sessions = Sessions::default();

        loop {
            let opened = tokio::select! {
                opened = self.link.stream(self.stored_version()) => opened,
                () = self.reopen_stream.notified() => continue,
            };
            match opened {
                Err(error) => self.link_failed("plan stream", &error),
                Ok(messages) => {
                    let end = self.handle_messages(messages, &mut backoff, &readers, &sessions).await;
                    if end == StreamEnd::Reopen {
                        continue;
                    }
                }
            }

            let pause = jittered(backoff.next_wait());
            let _notified_or_due = timeout(pause, self.reopen_stream.notified()).await;
        }
    }

    /// Handles the messages of one plan stream until the stream ends or must be reopened.
    async fn handle_messages(
        self: &Arc<Self>,
        mut messages: BoxStream<'static, Result<NodeMessage, ClientError>>,
        backoff: &mut Backoff,
        readers: &TenantPool,
        sessions: &Sessions,
    ) -> StreamEnd {
        loop {
            let next = tokio::select! {
                next = messages.next() => next,
                () = self.reopen_stream.notified() => return StreamEnd::Reopen,
            };
            let message = match next {
                Some(Ok(message)) => message,
                Some(Err(error)) => {
                    self.link_failed("plan stream", &error);
                    // `Unknown` means that the stream had opened before it was lost, so the server could be reached.
                    let was_connected = matches!(error, ClientError::Unknown { .. });
                    if was_connected {
                        backoff.reset();
                    }
                    return StreamEnd::Closed;
                }
                None => return StreamEnd::Closed,
            };

            match message {
                NodeMessage::Plan(plan) => {
                    backoff.reset();
                    let must_request_again = !self.accept(*plan).await;
                    if must_request_again {
                        return StreamEnd::Closed;
                    }
                }
                NodeMessage::Logs(request) => {
                    let remote_server = None;
                    self.answer_logs(request, remote_server, readers);
                }
                NodeMessage::RemoteLogs(RemoteLogsAsk { request, server }) => {
                    self.answer_logs(request, Some(server), readers);
                }
                NodeMessage::Copy(request) => self.start_copy(request),
                NodeMessage::Exec(ask) => self.answer_exec(ask, sessions),
            }
        }
    }

    /// After a boot, waits a short time for the current plan: other hosts may have replaced the instances of the stored
    /// one. Errors do not end the wait, because the network often comes up after the agent.
    pub(super) async fn await_current_plan(&self) {
        let has_other_hosts = match self.plan.borrow().as_ref() {
            Some(plan) => !plan.remote.ipv4.is_empty() || !plan.remote.envs.is_empty(),
            None => false,
        };
        if !has_other_hosts {
            return;
        }

        if timeout(BOOT_PLAN_WAIT.into(), self.renew_until_current()).await.is_err() {
            tracing::warn!(waited = %BOOT_PLAN_WAIT, "no plan from a server; starting the stored one");
        }
    }

    /// Renews the lease until the stored plan has the generation that a server has named in its first answer.
    async fn renew_until_current(&self) {
        let mut plans = self.plan.subscribe();
        let mut newest = None;
        loop {
            match self.link.renew(&self.lease(None), None).await {
                Ok(answer) if newest.is_none() => {
                    newest = Some(answer.generation);
                    if self.generation() < answer.generation {
                        self.reopen_stream.notify_one();
                    }
                }
                // Later renewals only keep the node online while its plan is on the way.
                Ok(_) => {}
                Err(error) => self.link_failed("lease", &error),
            }

            let current_plan = plans.wait_for(|plan| match (plan, newest) {
                (Some(plan), Some(newest)) => plan.generation >= newest,
                _ => false,
            });
            let pause = jittered(Duration::from(limits::LEASE_RENEW) / 2);
            if timeout(pause, current_plan).await.is_ok() {
                return;
            }
        }
    }

    /// Stores a plan and puts it in effect. Returns false if writing it to disk failed, so it must be requested again.
    async fn accept(self: &Arc<Self>, plan: NodePlan) -> bool {
        let agent = Arc::clone(self);
        let storing = tokio::task::spawn_blocking(move || {
            let accepted = agent.plan_store.lock().accept(plan);
            if let Ok(plan) = &accepted {
                agent.shared.volumes.apply(plan.as_ref());
            }
            accepted
        });

        match storing.await.expect("storing a plan does not panic") {
            Ok(None) => {} // The stored plan has not changed.
            Ok(Some(plan)) => {
                tracing::info!(generation = %plan.generation, instances = plan.instances.len(), "plan stored");
                self.shared.journal.report_to(&plan, SystemClock.now());

                // Give the network the latest readiness first: the plan may drain an instance because its replacement
                // has just become ready on this host.
                self.shared
                    .network
                    .observe(|id| self.shared.journal.last(id), self.silent_hosts.borrow().clone());
                self.shared.network.follow(Arc::clone(&plan)).await;
                self.plan.send_replace(Some(plan));
                self.renew_lease.notify_one();
            }
            Err(refusal) => {
                add_one(&self.shared.counts.plans_refused);
                tracing::error!(%refusal, "plan refused; the current plan stays in effect");
                let is_disk_error = matches!(refusal, Refusal::ByStore(Refused::Store(_)));
                return !is_disk_error;
            }
        }
        true
    }

    fn link_failed(&self, what: &str, error: &dyn std::fmt::Display) {
        add_one(&self.shared.counts.link_errors);
        tracing::debug!(what, %error, "control plane unreachable; instances keep running");
    }

    fn answer_logs(self: &Arc<Self>, request: LogsAsk, server: Option<String>, readers: &TenantPool) {
        let own = Arc::clone(self);
        let readers = readers.clone();
        tokio::spawn(async move {
            let ask = request.ask;
            let (text, slot) = logs::admit(&own.shared.logs, &readers, request).await;
            let sent = match server.zip(own.link.copies()) {
                Some((server, client)) => client.answer_logs_at(Some(&server), ask, text).await,
                None => own.link.answer_logs(ask, text).await,
            };
            if let Err(error) = sent {
                own.link_failed("logs", &error);
            }
            drop(slot);
        });
    }

    fn start_copy(&self, request: CopyAsk) {
        match request.of {
            CopyOf::Volume(id) => self.shared.copies.start(&self.shared.volumes, id, request),
            CopyOf::Layer(wanted) => self.shared.read_layer(wanted, request),
        }
    }

    fn answer_exec(self: &Arc<Self>, ask: Ask, sessions: &Sessions) {
        let Some(client) = self.link.copies() else { return };
        let own = Arc::clone(self);
        let sessions = sessions.clone();
        tokio::spawn(async move {
            match client.answer_exec(&ask).await {
                Ok(session) => sessions.serve(&own.shared, session).await,
                Err(error) => tracing::warn!(%error, "cannot join an exec session"),
            }
        });
    }

    /// Renews the lease regularly. It is also renewed right after a plan was stored, to acknowledge that plan.
    pub(super) async fn renew_leases(self: Arc<Self>) {
        let mut reconciled = self.is_reconciled.subscribe();
        reconciled.wait_for(|done| *done).await.expect("the sender lives in self");

        let mut last_image_report: Option<(StoredImages, Instant)> = None;
        let mut reported_wakes = BTreeMap::new();
        let mut backoff = Backoff::link();
        loop {
            // A lease lists the images only if they have changed, or were last reported a while ago.
            let images = self.shared.images.stored();
            let is_reported = last_image_report.as_ref().is_some_and(|(reported, reported_at)| {
                *reported == images && reported_at.elapsed() < Duration::from(IMAGE_REPORT_INTERVAL)
            });
            let new_images = if is_reported { None } else { Some(images) };

            // So it is with wakes. All of them go with the images, because a new leader knows none.
            let all_wakes = self.shared.sleepers.last_wakes();
            let mut wakes = all_wakes.clone();
            if is_reported {
                wakes.retain(|env, wake| reported_wakes.get(env) != Some(wake));
            }

            let lease = Lease { wakes, ..self.lease(new_images.clone()) };
            let host = *self.host_usage.lock();
            let pause = match self.link.renew(&lease, host).await {
                Ok(answer) => {
                    // Reopen the plan stream after an outage. The old stream may be dead, and until it times out the
                    // agent gets no new plan and keeps running instances that were replaced.
                    let has_recovered = !backoff.is_new();
                    if has_recovered {
                        self.reopen_stream.notify_one();
                    }
                    backoff.reset();
                    *self.last_answer.lock() = Instant::now();
                    if let Some(images) = new_images {
                        last_image_report = Some((images, Instant::now()));
                    }
                    reported_wakes = all_wakes;
                    self.follow_layer_orders(&answer);
                    answer.pause()
                }
                Err(error) => {
                    self.link_failed("lease", &error);
                    // The first retries come soon, because a switch to another server has to fit into the lease.
                    jittered(backoff.next_wait().min(limits::LEASE_RENEW.into()))
                }
            };

            tokio::select! {
                () = sleep(pause) => {}
                () = self.renew_lease.notified() => {}
                () = self.shared.kept_layers.added.notified() => {}
                () = self.shared.volumes.room_changed.notified() => {}
                () = self.shared.volumes.context.jobs.lease_wanted.notified() => {}
            }
        }
    }

    /// Collects the state of this node for a renewal of its lease.
    fn lease(&self, images: Option<StoredImages>) -> Lease {
        // Report the port of the metrics endpoint as taken, so that no route is given that port.
        let own_ports = self.config.metrics.iter().map(SocketAddr::port).collect();
        Lease {
            role: NodeRole::Agent,
            generation: self.generation(),
            held: Some(self.stored_version()),
            pressure: *self.pressure.borrow(),
            running: self.running(),
            asleep: self.shared.sleepers.asleep(),
            wakes: BTreeMap::new(),
            notes: self.notes(),
            usage: self.usage(),
            // The caps are read after `generation`, so they come from that generation's plan or a newer one.
            unapplied_caps: self.shared.caps.unapplied(&self.plan),
            draining: self.shared.network.draining().into_iter().collect(),
            draining_requests: Vec::new(),
            ports: Listening {
                own: own_ports,
                certified: self.certified(),
                addresses: holdfast_os::host_addresses(),
                ..Listening::default()
            },
            images,
            volumes: Some(self.shared.volumes.measured()),
            layers: self.shared.kept_layers.list(),
            microvms: self.shared.volumes.context.one_offs.hypervisor.support(),
            no_user_namespaces: self.user_namespaces.why_missing(),
            // A host without user namespaces cannot run builds.
            builds: if self.user_namespaces.why_missing().is_none() {
                self.shared.builds.limits()
            } else {
                None
            },
            instance_sources_digest: None,
            answers: None,
        }
    }

    /// Makes new reports durable. Reports that arrive during a write are stored together with the next one.
    pub(super) async fn store_reports(self: Arc<Self>) {
        let mut backoff = Backoff::link();
        loop {
            self.shared.journal.dirty().await;
            loop {
                let shared = Arc::clone(&self.shared);
                let stored = tokio::task::spawn_blocking(move || shared.journal.store()).await;
                match stored.expect("storing reports does not panic") {
                    Ok(()) => {
                        backoff.reset();
                        break;
                    }
                    Err(error) => {
                        tracing::warn!(%error, "cannot store reports; sending is paused")
                    }
                }
                sleep(backoff.next_wait()).await;
            }
        }
    }

    /// Sends the report of each volume until a server has received it. A report is sent when the agent starts, when the
    /// report changes, and when another cluster adopts this node.
    pub(super) async fn send_volume_reports(self: Arc<Self>) {
        let volumes = &self.shared.volumes;
        let mut backoff = Backoff::link();
        let mut sent_sequences = BTreeMap::<VolumeId, u64>::new();
        let mut last_recipient = None;

        loop {
            // The recipient is the cluster, together with the generation at which it adopted this node.
            let recipient = volumes.context.plans.borrow().as_ref().map(|plan| {
                let adopted_at = plan.adoption.as_ref().map(|adoption| adoption.since);
                (plan.cluster.clone(), adopted_at)
            });
            let reports = volumes.reports();

            // A new recipient has none of the earlier reports, so all of them are sent again.
            if recipient != last_recipient {
                sent_sequences.clear();
                last_recipient = recipient;
            }
            sent_sequences.retain(|id, _| reports.contains_key(id));

            // Each report gets its own request: it can be large, and one that is refused must not hold up the others.
            let mut are_all_sent = true;
            for (id, report) in reports {
                let sequence = report.sequence;
                if sent_sequences.get(&id) == Some(&sequence) {
                    continue;
                }
                match self.link.report_volumes(&[(id, report)].into()).await {
                    Ok(()) => {
                        sent_sequences.insert(id, sequence);
                    }
                    Err(error) => {
                        self.link_failed("volume report", &error);
                        are_all_sent = false;
                    }
                }
            }

            if are_all_sent {
                backoff.reset();
                volumes.context.reports.notified().await;
            } else {
                sleep(jittered(backoff.next_wait())).await;
            }
        }
    }

    /// Sends durable reports until the server has confirmed them.
    pub(super) async fn send_reports(self: Arc<Self>) {
        let mut backoff = Backoff::link();
        loop {
            self.shared.journal.ready().await;
            loop {
                let batch = self.shared.journal.unconfirmed();
                if batch.is_empty() {
                    break;
                }
                match self.link.report(&batch).await {
                    Ok(accepted) => {
                        let confirmed = self.shared.journal.confirm(&accepted);
                        self.shared.counts.reports.fetch_add(confirmed, Ordering::Relaxed);
                        if confirmed > 0 {
                            backoff.reset();
                            continue;
                        }
                        self.link_failed("report", &"the server acknowledged no reports");
                    }
                    Err(error) => self.link_failed("report", &error),
                }
                sleep(jittered(backoff.next_wait())).await;
            }
        }
    }
}
