//! Communication with the control plane: plans and log requests come in, leases and reports go out.

use super::AgentState;
use crate::{exec_sessions::Sessions, metrics::add_one, state::plan_store::Refusal};
use futures_util::{StreamExt, stream::BoxStream};
use holdfast_agent_host::tenant::TenantPool;
use holdfast_agent_logs as logs;
use holdfast_api::{ClientError, LogsAsk, NodeMessage, RemoteLogsAsk, exec::Ask};
use holdfast_rt::{Clock, SystemClock, jittered, plan_store::Refused};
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
                opened = self.link.stream(self.held()) => opened,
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
                    // A stream without a new plan has worked too, so earlier failures no longer count.
                    if matches!(error, ClientError::Unknown { .. }) {
                        backoff.reset();
                    }
                    return StreamEnd::Closed;
                }
                None => return StreamEnd::Closed,
            };

            match message {
                NodeMessage::Plan(plan) => {
                    backoff.reset();
                    if !self.accept(*plan).await {
                        return StreamEnd::Closed;
                    }
                }
                NodeMessage::Logs(request) => self.answer_logs(request, None, readers),
                NodeMessage::RemoteLogs(RemoteLogsAsk { request, server }) => {
                    self.answer_logs(request, Some(server), readers);
                }
                NodeMessage::Copy(request) => self.shared.copies.start(&self.shared.volumes, request),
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

    /// Stores a plan and puts it in effect. False: it could not be stored and must be requested again.
    async fn accept(self: &Arc<Self>, plan: NodePlan) -> bool {
        let own = Arc::clone(self);
        let storing = tokio::task::spawn_blocking(move || {
            let accepted = own.plan_store.lock().accept(plan);
            if let Ok(plan) = &accepted {
                own.shared.volumes.apply(plan.as_ref());
            }
            accepted
        });

        match storing.await.expect("storing a plan does not panic") {
            Ok(None) => {}
            Ok(Some(plan)) => {
                tracing::info!(generation = %plan.generation, instances = plan.instances.len(), "plan stored");
                self.shared.journal.report_to(&plan, SystemClock.now());
                // The plan may drain an instance because another has just become ready here.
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
                return !matches!(refusal, Refusal::ByStore(Refused::Store(_)));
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
            let (text, slot) = logs::admit(&own.shared.logs, &readers, request).await;
            let sent = match server.zip(own.link.copies()) {
                Some((server, client)) => client.answer_logs_at(Some(&server), request.ask, text).await,
                None => own.link.answer_logs(request.ask, text).await,
            };
            if let Err(error) = sent {
                own.link_failed("logs", &error);
            }
            drop(slot);
        });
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

    /// Renews the lease regularly, and immediately after a plan was stored, which acknowledges that plan.
    pub(super) async fn renew_leases(self: Arc<Self>) {
        let mut reconciled = self.is_reconciled.subscribe();
        reconciled.wait_for(|done| *done).await.expect("the sender lives in self");

        let mut last_image_report: Option<(StoredImages, Instant)> = None;
        let mut backoff = Backoff::link();
        loop {
            // A lease lists the images only if they have changed, or were last reported a while ago.
            let images = self.shared.images.stored();
            let is_reported = last_image_report.as_ref().is_some_and(|(reported, reported_at)| {
                *reported == images && reported_at.elapsed() < Duration::from(IMAGE_REPORT_INTERVAL)
            });
            let new_images = if is_reported { None } else { Some(images) };

            let lease = self.lease(new_images.clone());
            let host = *self.host_usage.lock();
            let pause = match self.link.renew(&lease, host).await {
                Ok(answer) => {
                    // After a network outage the old stream would end only by a timeout, and replaced instances would
                    // run until then.
                    if !backoff.is_new() {
                        self.reopen_stream.notify_one();
                    }
                    backoff.reset();
                    *self.last_answer.lock() = Instant::now();
                    if let Some(images) = new_images {
                        last_image_report = Some((images, Instant::now()));
                    }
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
                () = self.shared.volumes.room_changed.notified() => {}
            }
        }
    }

    fn lease(&self, images: Option<StoredImages>) -> Lease {
        // No route can use the port of the metrics.
        let own = self.config.metrics.iter().map(SocketAddr::port).collect();
        Lease {
            role: NodeRole::Agent,
            generation: self.generation(),
            held: Some(self.held()),
            pressure: *self.pressure.borrow(),
            running: self.running(),
            asleep: self.shared.sleepers.asleep(),
            notes: self.notes(),
            usage: self.usage(),
            // This is read after the generation, so it is about that plan or a newer one.
            unapplied_caps: self.shared.caps.unapplied(&self.plan),
            draining: self.shared.network.draining().into_iter().collect(),
            draining_requests: Vec::new(),
            ports: Listening {
                own,
                certified: self.certified(),
                addresses: holdfast_rt::host_addresses(),
                ..Listening::default()
            },
            images,
            volumes: Some(self.shared.volumes.measured()),
            microvms: self.shared.volumes.context.one_offs.hypervisor.support(),
            no_user_namespaces: self.user_namespaces.missing(),
            builds: if self.user_namespaces.missing().is_none() { self.shared.builds.limits() } else { None },
            instance_sources_digest: None,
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

    /// Sends the report of each volume until a server has it: after a start, a change, and an adoption by another log.
    pub(super) async fn send_volume_reports(self: Arc<Self>) {
        let volumes = &self.shared.volumes;
        let mut backoff = Backoff::link();
        let mut sent = BTreeMap::<VolumeId, u64>::new();
        let mut sent_to = None;

        loop {
            let current_log =
                volumes.context.plans.borrow().as_ref().map(|plan| {
                    (plan.cluster.clone(), plan.adoption.as_ref().map(|adoption| adoption.since))
                });
            let reports = volumes.reports();

            // A log that has adopted this node knows none of the reports that were sent before.
            if sent_to != current_log {
                sent.clear();
                sent_to = current_log;
            }
            sent.retain(|id, _| reports.contains_key(id));

            // Each report gets its own request: it can be large, and one that is refused must not hold up the others.
            let mut is_done = true;
            for (id, report) in reports {
                let sequence = report.sequence;
                if sent.get(&id) == Some(&sequence) {
                    continue;
                }
                match self.link.report_volumes(&[(id, report)].into()).await {
                    Ok(()) => {
                        sent.insert(id, sequence);
                    }
                    Err(error) => {
                        self.link_failed("volume report", &error);
                        is_done = false;
                    }
                }
            }

            if is_done {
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
