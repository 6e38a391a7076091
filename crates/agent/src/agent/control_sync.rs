//! Communication with the control plane: plans and log requests come in, leases and reports go out.

use super::AgentState;
use crate::{exec_sessions::Sessions, metrics::add_one, state::plan_store::Refusal};
use futures_util::StreamExt;
use holdfast_agent_host::tenant::TenantPool;
use holdfast_agent_logs as logs;
use holdfast_api::{LogsAsk, NodeMessage, RemoteLogsAsk, exec::Ask};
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

impl AgentState {
    /// Keeps the plan stream open and handles its messages.
    pub(super) async fn follow_plans(self: Arc<Self>) {
        let mut backoff = Backoff::link();
        let readers = TenantPool::new("log readers on this node", LOG_READERS);
        let sessions = Sessions::default();
        'open: loop {
            let opened = tokio::select! {
                opened = self.link.stream(self.held()) => opened,
                () = self.reopen_stream.notified() => continue,
            };
            match opened {
                Err(error) => self.link_failed("plan stream", &error),
                Ok(mut messages) => {
                    while let Some(message) = tokio::select! {
                        message = messages.next() => message,
                        () = self.reopen_stream.notified() => continue 'open,
                    } {
                        match message {
                            Ok(NodeMessage::Plan(plan)) => {
                                backoff.reset();
                                if !self.accept(*plan).await {
                                    break;
                                }
                            }
                            Ok(NodeMessage::Logs(request)) => self.answer_logs(request, None, &readers),
                            Ok(NodeMessage::RemoteLogs(RemoteLogsAsk { request, server })) => {
                                self.answer_logs(request, Some(server), &readers);
                            }
                            Ok(NodeMessage::Copy(request)) => {
                                self.shared.copies.start(&self.shared.volumes, request)
                            }
                            Ok(NodeMessage::Exec(ask)) => self.answer_exec(ask, &sessions),
                            Err(error) => {
                                self.link_failed("plan stream", &error);
                                // A stream without a new plan has worked too, so earlier failures no longer count.
                                if matches!(error, holdfast_api::ClientError::Unknown { .. }) {
                                    backoff.reset();
                                }
                                break;
                            }
                        }
                    }
                }
            }
            let _notified_or_due =
                timeout(jittered(backoff.next_wait()), self.reopen_stream.notified()).await;
        }
    }

    /// After a boot, waits a short time for the current plan: other hosts may have replaced the instances of the stored
    /// one. Errors do not end the wait, because the network often comes up after the agent.
    pub(super) async fn await_current_plan(&self) {
        let has_peers = |plan: &Arc<NodePlan>| !(plan.remote.ipv4.is_empty() && plan.remote.envs.is_empty());
        if !self.plan.borrow().as_ref().is_some_and(has_peers) {
            return;
        }
        let current = async {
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
                    // The node stays online while its plan is on the way.
                    Ok(_) => {}
                    Err(error) => self.link_failed("lease", &error),
                }
                let is_current = plans.wait_for(|plan| {
                    plan.as_ref().zip(newest).is_some_and(|(plan, newest)| plan.generation >= newest)
                });
                if timeout(jittered(Duration::from(limits::LEASE_RENEW) / 2), is_current).await.is_ok() {
                    return;
                }
            }
        };
        if timeout(BOOT_PLAN_WAIT.into(), current).await.is_err() {
            tracing::warn!(waited = %BOOT_PLAN_WAIT, "no plan from a server; starting the stored one");
        }
    }

    /// Stores a plan and puts it in effect. False: it could not be stored and must be requested again.
    async fn accept(self: &Arc<Self>, plan: NodePlan) -> bool {
        let own = Arc::clone(self);
        let accepted = tokio::task::spawn_blocking(move || {
            let accepted = own.plan_store.lock().accept(plan);
            accepted.inspect(|plan| own.shared.volumes.apply(plan.as_ref()))
        });
        let accepted = accepted.await;
        match accepted.expect("storing a plan does not panic") {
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
        let mut sent: Option<(StoredImages, Instant)> = None;
        let mut backoff = Backoff::link();
        loop {
            let images = self.shared.images.stored();
            let is_known = |(known, at): &(StoredImages, Instant)| {
                *known == images && at.elapsed() < Duration::from(IMAGE_REPORT_INTERVAL)
            };
            let new_images = (!sent.as_ref().is_some_and(is_known)).then_some(images);
            let lease = self.lease(new_images.clone());
            let host = *self.host_usage.lock();
            let pause = match self.link.renew(&lease, host).await {
                Ok(answer) => {
                    // After a cut the stream waits for timeouts, while instances may run that were replaced.
                    if !backoff.is_new() {
                        self.reopen_stream.notify_one();
                    }
                    backoff.reset();
                    *self.last_answer.lock() = Instant::now();
                    sent = new_images.map(|images| (images, Instant::now())).or(sent);
                    answer.pause()
                }
                Err(error) => {
                    self.link_failed("lease", &error);
                    // Soon at first: a switch to another server has to fit into the lease.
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
            builds: self.shared.builds.limits().filter(|_| self.user_namespaces.missing().is_none()),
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
                    Ok(()) => break backoff.reset(),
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
            let log =
                volumes.context.plans.borrow().as_ref().map(|plan| {
                    (plan.cluster.clone(), plan.adoption.as_ref().map(|adoption| adoption.since))
                });
            let reports = volumes.reports();
            sent.retain(|id, _| sent_to == log && reports.contains_key(id));
            sent_to = log;
            let mut is_done = true;
            // One in a request: a report can be large, and one that is refused must not hold up the others.
            for (id, report) in reports {
                let sequence = report.sequence;
                if sent.get(&id) == Some(&sequence) {
                    continue;
                }
                match self.link.report_volumes(&[(id, report)].into()).await {
                    Ok(()) => sent.extend([(id, sequence)]),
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
