//! Admission: the one place that lets a container or a microVM have memory of this host.
//!
//! A runtime creates nothing without a [`Reservation`], and only this module makes one. There are two ways to it:
//!
//! - An instance of the plan (an app, a run, a build) was counted by the server against quotas and the host's capacity.
//! - A [`Job`] of the agent (a proof, a restore, an import, a copy, a trial) takes turns in the host's [`Reserve`]. That needs no
//!   server, so backups are proven during an outage too.
//!
//! Jobs never cost an app its memory. They get only what the kernel reports as available, and if the host runs out all the same,
//! the kernel kills them first. One app has at most half of the reserve, so it cannot hold up the jobs of others.

use super::StartError;
use holdfast_agent_host::tenant::Tenant;
use holdfast_types::{
    ByteSize, InstanceId,
    microvm::{MicroVm, with_overhead},
    plan::{InstanceSpec, NodePlan, Reason},
};
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;

/// A job rather waits than starts with less than this. PostgreSQL recovers and checks a database in it.
const JOB_MEMORY_MIN: ByteSize = ByteSize::from_mib(128);
/// What jobs leave of the host's available memory.
const HOST_MARGIN: ByteSize = ByteSize::from_mib(64);
/// The smallest default reserve. Half of it holds a tool in a microVM.
const DEFAULT_RESERVE_MIN: ByteSize = ByteSize::from_mib(1024);
/// The kernel does not announce that memory has become available.
const MEMORY_POLL: Duration = Duration::from_secs(1);

/// The permission to create one container or microVM with a memory cap. Keep it until that has been removed.
#[derive(Clone, Debug)]
pub(crate) struct Reservation {
    memory: ByteSize,
    /// `None` for an instance of the plan.
    ticket: Option<Arc<Ticket>>,
}

impl Reservation {
    /// The reservation of an instance that the server has placed on this host.
    ///
    /// # Errors
    /// The plan does not have the instance.
    pub(crate) fn planned(
        plan: Option<&NodePlan>,
        id: InstanceId,
        spec: &InstanceSpec,
    ) -> Result<Self, StartError> {
        if !plan.is_some_and(|plan| plan.instances.contains_key(&id)) {
            return Err(StartError::new(
                Reason::RuntimeFailed,
                &"the instance is no longer planned on this node",
            ));
        }
        Ok(Self { memory: spec.memory, ticket: None })
    }

    /// For tests of a runtime, which have no plan.
    #[cfg(test)]
    pub(crate) fn unchecked(memory: ByteSize) -> Self {
        Self { memory, ticket: None }
    }

    /// The highest cap that it allows. For a job it can be less than was asked for.
    pub(crate) fn memory(&self) -> ByteSize {
        self.memory
    }

    pub(super) fn is_of_job(&self) -> bool {
        self.ticket.is_some()
    }

    /// Is cancelled when the job must end to make way for a foreground job.
    pub(crate) fn preempted(&self) -> CancellationToken {
        self.ticket.as_ref().map(|ticket| ticket.preempted.clone()).unwrap_or_default()
    }
}

/// Which jobs go first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Priority {
    /// An app or a person waits for it. It ends background jobs if that gives it room.
    Foreground,
    /// A proof, which is repeated if it is ended, or any job of a preview.
    Background,
}

/// What a job asks for.
#[derive(Clone, Debug)]
pub(crate) struct Job {
    pub(crate) tenant: Tenant,
    pub(crate) priority: Priority,
    /// The cap that it would like.
    pub(crate) memory: ByteSize,
    pub(crate) microvm: Option<MicroVm>,
}

impl Job {
    pub(crate) fn of(spec: &InstanceSpec, priority: Priority) -> Self {
        Self { tenant: Tenant::of(spec), priority, memory: spec.memory, microvm: spec.microvm }
    }

    /// What the job takes of the host with this cap, in bytes.
    fn cost(&self, cap: ByteSize) -> u64 {
        with_overhead(cap, self.microvm).bytes()
    }

    fn least_cap(&self) -> ByteSize {
        self.memory.min(JOB_MEMORY_MIN)
    }

    /// The highest cap with which it fits into so many bytes, if even its least cap does.
    fn cap_within(&self, room: u64) -> Option<ByteSize> {
        if self.cost(self.memory) <= room {
            return Some(self.memory);
        }

        // The overhead of a microVM grows with its cap, so that of a cap of `room` is enough for any smaller one.
        let overhead = self.cost(ByteSize::from_bytes(room)) - room;
        let cap = ByteSize::from_mib(room.saturating_sub(overhead) >> 20).max(self.least_cap());
        (self.cost(cap) <= room).then_some(cap)
    }
}

/// Why a job cannot start now. Each text is a clause for users, with the way on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NoRoom {
    #[error(
        "other proofs, restores or imports use the node's {reserve} of memory for such work; wait for them, or start \
         the agent with a higher --job-memory"
    )]
    ReserveInUse { reserve: ByteSize },
    #[error(
        "it needs {needed} of memory, and the node has only {available} free; stop or move an app of that node"
    )]
    HostFull { needed: ByteSize, available: ByteSize },
}

/// The memory that the jobs of one host share.
#[derive(Debug)]
pub(crate) struct Reserve {
    size: ByteSize,
    /// Measures what the host could give to a new program.
    host_available: fn() -> ByteSize,
    queue: Mutex<Queue>,
    /// Marked as changed when a job has started or left.
    changed: watch::Sender<()>,
}

/// The jobs that wait or run, by the numbers of their tickets.
#[derive(Debug, Default)]
struct Queue {
    entries: BTreeMap<u64, Entry>,
    next_number: u64,
}

#[derive(Debug)]
struct Entry {
    job: Job,
    /// The bytes that it holds. `None` while it waits.
    held: Option<u64>,
    preempted: CancellationToken,
}

/// A job's place in the queue, and later its share of the reserve. Both are given up when this is dropped.
#[derive(Debug)]
struct Ticket {
    reserve: Arc<Reserve>,
    number: u64,
    preempted: CancellationToken,
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.reserve.queue.lock().entries.remove(&self.number);
        self.reserve.changed.send_replace(());
    }
}

impl Reserve {
    pub(crate) fn new(size: ByteSize, host_available: fn() -> ByteSize) -> Arc<Self> {
        Arc::new(Self { size, host_available, queue: Mutex::default(), changed: watch::Sender::new(()) })
    }

    /// The size for a host that offers so much memory to instances: a quarter of that, and at least 1 GiB.
    pub(crate) fn default_size(capacity: ByteSize) -> ByteSize {
        ByteSize::from_mib(capacity.bytes() >> 22).max(DEFAULT_RESERVE_MIN)
    }

    /// Waits until a job has room. `on_wait` gets the cause and the time so far, at least once a second. Can be cancelled.
    ///
    /// # Errors
    /// There was no room within `patience`.
    pub(crate) async fn reserve(
        self: &Arc<Self>,
        job: Job,
        patience: Duration,
        mut on_wait: impl FnMut(NoRoom, Duration),
    ) -> Result<Reservation, NoRoom> {
        let began = Instant::now();
        let mut changes = self.changed.subscribe();
        let ticket = self.enqueue(job);

        loop {
            let available = (self.host_available)();
            let admitted = self.queue.lock().admit(ticket.number, self.size, available);
            match admitted {
                Ok(memory) => {
                    self.changed.send_replace(());
                    return Ok(Reservation { memory, ticket: Some(Arc::new(ticket)) });
                }
                Err(cause) if began.elapsed() >= patience => return Err(cause),
                Err(cause) => on_wait(cause, began.elapsed()),
            }
            let _changed_or_due = timeout(MEMORY_POLL, changes.changed()).await;
        }
    }

    fn enqueue(self: &Arc<Self>, job: Job) -> Ticket {
        let preempted = CancellationToken::new();
        let mut queue = self.queue.lock();
        let number = queue.next_number;
        queue.next_number += 1;
        queue.entries.insert(number, Entry { job, held: None, preempted: preempted.clone() });
        Ticket { reserve: Arc::clone(self), number, preempted }
    }
}

impl Queue {
    /// Reserves memory for the waiting job `number`, if it is the job's turn and there is room. Returns the job's memory
    /// cap. `reserve` is the memory for all jobs together, and `available` is the host's free memory.
    fn admit(&mut self, number: u64, reserve: ByteSize, available: ByteSize) -> Result<ByteSize, NoRoom> {
        let job = self.entries[&number].job.clone();
        let needed = ByteSize::from_bytes(job.cost(job.least_cap()));

        // One app may use half of the reserve. If this job needs more than half, the app may use what the job needs.
        let app_share = (reserve.bytes() / 2).max(needed.bytes());
        let cap = job.cap_within(app_share).unwrap_or(job.least_cap());

        if self.has_rival_ahead(number, app_share) {
            return Err(NoRoom::ReserveInUse { reserve });
        }

        let cost = job.cost(cap);
        let held_by_app = self.held_by(Some(&job.tenant));
        let held_by_all = self.held_by(None);
        let over_share = (held_by_app + cost).saturating_sub(app_share);

        // A job that costs more than the whole reserve may still run alone.
        let total_limit = reserve.bytes().max(cost);
        let over_reserve = (held_by_all + cost).saturating_sub(total_limit);
        if over_share > 0 || over_reserve > 0 {
            if job.priority == Priority::Foreground {
                // Cancel background jobs to make room. If the app is over its share, only its own jobs can free any.
                let only_tenant = (over_share > 0).then_some(&job.tenant);
                let missing_bytes = over_share.max(over_reserve);
                self.preempt(only_tenant, missing_bytes);
            }
            return Err(NoRoom::ReserveInUse { reserve });
        }

        // Lower the cap if the host has less memory free than the job would take.
        let room = available.bytes().saturating_sub(HOST_MARGIN.bytes()).min(cost);
        let cap = job
            .cap_within(room)
            .ok_or(NoRoom::HostFull { needed, available: ByteSize::from_mib(room >> 20) })?;
        if let Some(entry) = self.entries.get_mut(&number) {
            entry.held = Some(job.cost(cap));
        }
        Ok(cap)
    }

    /// Whether another waiting job goes first. One that only waits for jobs of its own app holds up no other app.
    fn has_rival_ahead(&self, number: u64, app_share: u64) -> bool {
        let job = &self.entries[&number].job;
        for (other_number, other) in &self.entries {
            if other.held.is_some() || (other.job.priority, *other_number) >= (job.priority, number) {
                continue;
            }
            let cost = other.job.cap_within(app_share).map_or(0, |cap| other.job.cost(cap));
            let is_within_share = self.held_by(Some(&other.job.tenant)) + cost <= app_share;
            if is_within_share || other.job.tenant.app() == job.tenant.app() {
                return true;
            }
        }
        false
    }

    /// The bytes that the jobs of one app hold, or those of all apps.
    fn held_by(&self, owner: Option<&Tenant>) -> u64 {
        let entries = self.entries.values().filter(|entry| entry.is_of(owner));
        entries.filter_map(|entry| entry.held).sum()
    }

    /// Ends the newest background jobs, of one app or of any, if that frees so many bytes.
    fn preempt(&self, owner: Option<&Tenant>, wanted: u64) {
        let mut chosen = Vec::new();
        let mut freed = 0;
        for entry in self.entries.values().rev() {
            if let Some(held) = entry.held
                && entry.job.priority == Priority::Background
                && entry.is_of(owner)
                && freed < wanted
            {
                chosen.push(entry);
                freed += held;
            }
        }

        if freed >= wanted {
            for entry in chosen {
                entry.preempted.cancel();
            }
        }
    }
}

impl Entry {
    fn is_of(&self, owner: Option<&Tenant>) -> bool {
        owner.is_none_or(|owner| owner.app() == self.job.tenant.app())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures;
    use futures_util::FutureExt as _;
    use std::pin::pin;

    const HOUR: Duration = Duration::from_secs(3600);

    fn mib(count: u64) -> ByteSize {
        ByteSize::from_mib(count)
    }

    fn reserve_on_idle_host() -> Arc<Reserve> {
        Reserve::new(mib(1024), || mib(100_000))
    }

    fn job(app: &str, priority: Priority, memory_mib: u64) -> Job {
        Job {
            tenant: Tenant::new("acme", app, "production"),
            priority,
            memory: mib(memory_mib),
            microvm: None,
        }
    }

    async fn at_once(reserve: &Arc<Reserve>, job: Job) -> Result<Reservation, NoRoom> {
        reserve.reserve(job, Duration::ZERO, |_, _| ()).await
    }

    #[test]
    fn instance_that_is_not_planned_gets_no_reservation() {
        let spec = fixtures::spec(1);
        let plan = fixtures::plan(1, &[1]);
        assert_eq!(
            Reservation::planned(Some(&plan), InstanceId::from_u128(1), &spec).unwrap().memory(),
            spec.memory
        );
        assert!(Reservation::planned(Some(&plan), InstanceId::from_u128(2), &spec).is_err());
    }

    #[tokio::test]
    async fn job_gets_at_most_half_of_the_reserve_whatever_it_declares() {
        let reserve = reserve_on_idle_host();
        let proof = at_once(&reserve, job("shop", Priority::Background, 65_536)).await.unwrap();
        assert_eq!(proof.memory(), mib(512));

        let microvm = Some(MicroVm { allow_emulation: true });
        let in_guest = Job { microvm, ..job("blog", Priority::Background, 65_536) };
        let cap = at_once(&reserve, in_guest).await.unwrap().memory();
        assert!(cap >= mib(256) && with_overhead(cap, microvm) <= mib(512), "{cap}");
    }

    #[tokio::test]
    async fn tiny_reserve_runs_one_job_at_a_time() {
        let reserve = Reserve::new(mib(1), || mib(100_000));
        let first = at_once(&reserve, job("shop", Priority::Background, 512)).await.unwrap();
        assert_eq!(first.memory(), JOB_MEMORY_MIN);
        assert!(at_once(&reserve, job("blog", Priority::Background, 512)).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn jobs_of_one_app_take_turns_and_hold_up_no_other_app() {
        let reserve = reserve_on_idle_host();
        let first = at_once(&reserve, job("shop", Priority::Background, 512)).await.unwrap();
        let mut second = pin!(reserve.reserve(job("shop", Priority::Background, 128), HOUR, |_, _| ()));
        assert!(second.as_mut().now_or_never().is_none());

        let other = at_once(&reserve, job("blog", Priority::Background, 512)).await.unwrap();
        let third_app = at_once(&reserve, job("wiki", Priority::Background, 128)).await;
        assert_eq!(third_app.unwrap_err(), NoRoom::ReserveInUse { reserve: mib(1024) });

        drop(first);
        assert_eq!(second.await.unwrap().memory(), mib(128));
        assert!(!other.preempted().is_cancelled());
    }

    #[tokio::test(start_paused = true)]
    async fn restore_ends_the_newest_proof_and_goes_before_waiting_ones() {
        let reserve = reserve_on_idle_host();
        let older = at_once(&reserve, job("shop", Priority::Background, 512)).await.unwrap();
        let newer = at_once(&reserve, job("blog", Priority::Background, 512)).await.unwrap();
        let mut waiting_proof =
            pin!(reserve.reserve(job("wiki", Priority::Background, 512), HOUR, |_, _| ()));
        let mut restore = pin!(reserve.reserve(job("bank", Priority::Foreground, 512), HOUR, |_, _| ()));
        assert!(waiting_proof.as_mut().now_or_never().is_none());
        assert!(restore.as_mut().now_or_never().is_none());
        assert!(newer.preempted().is_cancelled() && !older.preempted().is_cancelled());

        drop(newer);
        assert!(waiting_proof.as_mut().now_or_never().is_none());
        assert_eq!(restore.await.unwrap().memory(), mib(512));
    }

    #[tokio::test]
    async fn app_beyond_its_share_ends_only_its_own_proof() {
        let reserve = reserve_on_idle_host();
        let own = at_once(&reserve, job("shop", Priority::Background, 512)).await.unwrap();
        let foreign = at_once(&reserve, job("blog", Priority::Background, 512)).await.unwrap();

        assert!(at_once(&reserve, job("shop", Priority::Foreground, 512)).await.is_err());
        assert!(own.preempted().is_cancelled() && !foreign.preempted().is_cancelled());
    }

    #[tokio::test(start_paused = true)]
    async fn job_takes_only_what_the_apps_have_left_and_else_waits() {
        let tight = Reserve::new(mib(1024), || mib(264));
        assert_eq!(at_once(&tight, job("shop", Priority::Background, 512)).await.unwrap().memory(), mib(200));

        let full = Reserve::new(mib(1024), || mib(100));
        let mut waited = Duration::ZERO;
        let patience = Duration::from_secs(5);
        let refused =
            full.reserve(job("shop", Priority::Background, 512), patience, |_, time| waited = time).await;
        assert_eq!(refused.unwrap_err(), NoRoom::HostFull { needed: mib(128), available: mib(36) });
        assert_eq!(waited, Duration::from_secs(4));
        assert!(full.queue.lock().entries.is_empty());
    }
}
