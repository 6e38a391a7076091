//! The connections of a listener. A connection cannot wait for its share, so a full pool closes one to make room.
//!
//! Each connection has two holders: its client's address, and the environment that it is for. The one to close belongs
//! to the largest holder of either kind, and within that to the largest holder of the other kind. So a client that
//! floods an app loses its own connections, and an app that fills the pool loses its own, also behind a CDN that others
//! use too.
//!
//! Nothing is counted while there is room. A crowded pool ranks its connections, and uses that ranking for a while.

use super::{ClientAddress, SHARE_FACTOR};
use holdfast_types::EnvId;
use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap},
    future::poll_fn,
    pin::pin,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{
            AtomicBool, AtomicU32, AtomicUsize,
            Ordering::{Relaxed, SeqCst},
        },
    },
    task::Poll,
    time::Duration,
};
use tokio::{sync::Notify, time::Instant};

/// A ranking is used this long,
const RANKING_TTL: Duration = Duration::from_millis(100);
/// and until one in so many slots has changed hands. So the cost per connection does not grow with the pool.
const RANKING_PARTS: usize = 16;
/// The least time between two log lines about a full pool.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// A number of slots for connections. Clones are the same pool.
#[derive(Clone, Debug)]
pub struct ConnectionPool(Arc<Pool>);

#[derive(Debug)]
struct Pool {
    name: &'static str,
    size: usize,
    used: AtomicUsize,
    open: Mutex<Open>,
}

#[derive(Debug, Default)]
struct Open {
    /// By their numbers, which rise.
    all: BTreeMap<u64, Arc<ConnectionUsage>>,
    admitted_count: u64,
    /// Connections that came or left since the ranking.
    changes_since_ranking: usize,
    ranking: Ranking,
    logged: Option<Instant>,
}

/// The slot of a connection. Dropping it frees the slot.
#[derive(Debug)]
pub struct ConnectionPermit {
    pool: Arc<Pool>,
    number: u64,
    usage: Arc<ConnectionUsage>,
}

/// What a connection tells its pool, and learns from it.
#[derive(Debug)]
pub struct ConnectionUsage {
    address: ClientAddress,
    /// The client that a proxy at `address` has named.
    visitor: OnceLock<ClientAddress>,
    env: Mutex<Option<EnvId>>,
    has_spoken: AtomicBool,
    requests: AtomicU32,
    is_evicted: AtomicBool,
    eviction: Notify,
}

/// The holders of a connection. Connections without an environment count as one more environment.
type Holders = (ClientAddress, Option<EnvId>);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Holder {
    Env(Option<EnvId>),
    Address(ClientAddress),
}

/// In the order in which connections are closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Silent,
    Idle,
    Busy,
}

#[derive(Clone, Copy, Debug)]
struct Candidate {
    number: u64,
    holders: Holders,
    stage: Stage,
    /// The weight that its holders have together when its turn comes.
    weight: u64,
}

#[derive(Debug, Default)]
struct Ranking {
    made_at: Option<Instant>,
    /// The next to close is the last.
    candidates: Vec<Candidate>,
    /// The weights of the largest holder only.
    weights: HashMap<Holders, u64>,
    /// The largest holder, if that is an environment.
    env: Option<Option<EnvId>>,
    /// The address that has most of the whole weight.
    majority: Option<ClientAddress>,
}

impl ConnectionPool {
    /// A pool of `size` slots. `name` says what they are, in the plural: `edge connections`.
    pub fn new(name: &'static str, size: usize) -> Self {
        Self(Arc::new(Pool { name, size, used: AtomicUsize::new(0), open: Mutex::default() }))
    }

    /// Takes a slot for a new connection. If the pool is full, another connection is evicted to make room.
    ///
    /// Returns `None` if the pool is full and the new connection would make its client the heaviest user. As an
    /// exception, it may replace a connection that has sent nothing yet, if `may_replace_silent` returns true.
    pub fn admit(
        &self,
        address: ClientAddress,
        env: Option<EnvId>,
        may_replace_silent: impl FnOnce() -> bool,
    ) -> Option<ConnectionPermit> {
        let mut open = locked(&self.0.open);
        if open.all.len() >= self.0.size {
            let victim = open.next_to_close(self.0.size)?;
            open.warn_pool_full(&self.0, victim.holders);

            // The new connection would add 1 to the weight of its client's connections.
            let weight_after = open.ranking.weight_of((address, env)).map(|weight| weight + 1);
            let would_be_heaviest = weight_after.is_some_and(|weight| weight >= victim.weight);
            if would_be_heaviest {
                let replaces_silent = victim.stage == Stage::Silent && may_replace_silent();
                if !replaces_silent {
                    return None;
                }
            }

            let evicted = open.all.remove(&victim.number).expect("the next to close is open");
            evicted.is_evicted.store(true, SeqCst);
            evicted.eviction.notify_one();
        }

        let usage = Arc::new(ConnectionUsage {
            address,
            visitor: OnceLock::new(),
            env: Mutex::new(env),
            has_spoken: AtomicBool::new(false),
            requests: AtomicU32::new(0),
            is_evicted: AtomicBool::new(false),
            eviction: Notify::new(),
        });
        open.admitted_count += 1;
        open.changes_since_ranking += 1;
        let number = open.admitted_count;
        open.all.insert(number, Arc::clone(&usage));
        self.0.used.store(open.all.len(), Relaxed);
        Some(ConnectionPermit { pool: Arc::clone(&self.0), number, usage })
    }

    /// Lets other tasks run if the pool is full, so that evicted connections do not pile up before they are closed.
    pub async fn let_evicted_close(&self) {
        if self.used() == self.0.size {
            crate::yield_now().await;
        }
    }

    /// The slots that are taken.
    pub fn used(&self) -> usize {
        self.0.used.load(Relaxed)
    }

    /// Whether a client should give up idle connections: the pool is crowded, and not mostly by one other address.
    pub fn is_crowded_for(&self, address: ClientAddress) -> bool {
        self.is_crowded() && {
            let mut open = locked(&self.0.open);
            open.next_to_close(self.0.size);
            open.ranking.majority.is_none_or(|majority| majority == address)
        }
    }

    /// While the pool is crowded: the address and the environment of the connection that would be closed next.
    pub fn crowded_by(&self) -> Option<(ClientAddress, Option<EnvId>)> {
        if !self.is_crowded() {
            return None;
        }
        let victim = locked(&self.0.open).next_to_close(self.0.size)?;
        Some(victim.holders)
    }

    fn is_crowded(&self) -> bool {
        self.0.size - self.used() < self.0.size / 8
    }
}

impl Open {
    /// `None` if no connection is open.
    fn next_to_close(&mut self, size: usize) -> Option<Candidate> {
        let count = size.div_ceil(RANKING_PARTS);
        if self.changes_since_ranking < count
            && self.ranking.made_at.is_some_and(|made_at| made_at.elapsed() < RANKING_TTL)
        {
            while let Some(next) = self.ranking.candidates.last().copied() {
                let now = self.all.get(&next.number).map(|usage| (usage.holders(), usage.stage()));
                if now == Some((next.holders, next.stage)) {
                    return Some(next);
                }
                self.ranking.candidates.pop();
            }
        }
        self.ranking = rank(&self.all, count);
        self.changes_since_ranking = 0;
        self.ranking.candidates.last().copied()
    }

    fn warn_pool_full(&mut self, pool: &Pool, (address, env): Holders) {
        if self.logged.is_none_or(|logged| logged.elapsed() >= LOG_INTERVAL) {
            self.logged = Some(Instant::now());
            let env = env.map(tracing::field::display);
            let size = pool.size;
            tracing::warn!(pool = pool.name, size, %address, env, "a pool is full; its largest holder loses connections");
        }
    }
}

impl Ranking {
    /// The weight of the connections with this address and environment; none if they are not of the largest holder.
    fn weight_of(&self, holders: Holders) -> Option<u64> {
        let (_, env) = holders;
        match self.weights.get(&holders) {
            Some(weight) => Some(*weight),
            None if self.env == Some(env) => Some(0),
            None => None,
        }
    }
}

/// Chooses the next `count` connections to evict from a full pool.
///
/// Each connection has two holders: its client address and its environment. The connections are taken from the holder
/// whose connections weigh the most.
fn rank(open: &BTreeMap<u64, Arc<ConnectionUsage>>, count: usize) -> Ranking {
    let mut candidates = Vec::new();
    let mut weight_by_holder = HashMap::<Holder, u64>::new();
    let mut total_weight = 0;
    for (number, usage) in open {
        let holders = usage.holders();
        let stage = usage.stage();
        // Silent connections weigh more, so that a client that only occupies slots loses them first.
        let weight = if stage == Stage::Silent { SHARE_FACTOR } else { 1 };
        for holder in each_holder(holders) {
            *weight_by_holder.entry(holder).or_default() += weight;
        }
        total_weight += weight;
        candidates.push(Candidate { number: *number, holders, stage, weight });
    }

    let largest = weight_by_holder.iter().max_by_key(|(holder, weight)| (**weight, **holder));
    let Some((&largest_holder, _)) = largest else { return Ranking::default() };
    candidates.retain(|candidate| each_holder(candidate.holders).contains(&largest_holder));

    // Candidates with the same address and environment form a group. Sort them so that the first to close comes last.
    // Then replace each weight with the running total of its group. A candidate's weight is now what its group still
    // weighs when it is the candidate's turn to close.
    candidates.sort_by_key(|candidate| Reverse(candidate.closing_order()));
    let mut weights = HashMap::<Holders, u64>::new();
    for candidate in &mut candidates {
        let running_total = weights.entry(candidate.holders).or_default();
        *running_total += candidate.weight;
        candidate.weight = *running_total;
    }
    // The heaviest candidates are closed first. They are at the end of the sorted list.
    candidates.sort_by_key(|candidate| candidate.weight);
    let next_to_close = candidates.split_off(candidates.len().saturating_sub(count));

    // Find the address that holds more than half of the total weight, if there is one.
    let majority = weight_by_holder.iter().find_map(|(holder, weight)| match holder {
        Holder::Address(address) if 2 * *weight > total_weight => Some(*address),
        _ => None,
    });
    let env = match largest_holder {
        Holder::Env(env) => Some(env),
        Holder::Address(_) => None,
    };
    Ranking { made_at: Some(Instant::now()), candidates: next_to_close, weights, env, majority }
}

fn each_holder((address, env): Holders) -> [Holder; 2] {
    [Holder::Address(address), Holder::Env(env)]
}

impl Candidate {
    /// Sorts the connection that is closed first before the others with the same holders.
    fn closing_order(&self) -> (Stage, u64) {
        // Of silent connections the oldest is closed first, since a new one may be about to speak. Of others, the
        // newest.
        let order = if self.stage == Stage::Silent { self.number } else { u64::MAX - self.number };
        (self.stage, order)
    }
}

impl ConnectionPermit {
    /// What the connection tells its pool.
    pub fn usage(&self) -> &Arc<ConnectionUsage> {
        &self.usage
    }

    /// Waits until the connection has lost its slot, and must be closed. The future must stay in one task: it is polled
    /// with every event of the connection, and takes a lock only the first time.
    pub async fn evicted(&self) {
        let mut notified = pin!(self.usage.eviction.notified());
        let mut is_registered = false;
        poll_fn(|context| {
            if !std::mem::replace(&mut is_registered, true) {
                // Only registers the waker. The flag has the result.
                let _ = notified.as_mut().poll(context);
            }
            if self.usage.is_evicted() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut open = locked(&self.pool.open);
        if open.all.remove(&self.number).is_some() {
            open.changes_since_ranking += 1;
            self.pool.used.store(open.all.len(), Relaxed);
        }
    }
}

impl ConnectionUsage {
    pub fn address(&self) -> ClientAddress {
        self.visitor.get().copied().unwrap_or(self.address)
    }

    /// Counts the connection for the client that its proxy has named. Only the first call has an effect.
    pub fn set_visitor(&self, visitor: ClientAddress) {
        self.visitor.get_or_init(|| visitor);
    }

    /// Counts the connection for this environment from now on.
    pub fn set_env(&self, env: EnvId) {
        *locked(&self.env) = Some(env);
    }

    /// Notes that its client is not silent.
    pub fn set_spoken(&self) {
        self.has_spoken.store(true, Relaxed);
    }

    /// Whether its client has spoken or begun a request.
    pub fn has_spoken(&self) -> bool {
        self.has_spoken.load(Relaxed)
    }

    /// Counts a request in progress. Returns the number of others.
    pub fn begin_request(&self) -> u32 {
        self.set_spoken();
        self.requests.fetch_add(1, Relaxed)
    }

    /// Ends what [`Self::begin_request`] began.
    pub fn end_request(&self) {
        self.requests.fetch_sub(1, Relaxed);
    }

    /// Whether a request is in progress.
    pub fn is_busy(&self) -> bool {
        self.requests.load(Relaxed) > 0
    }

    /// Whether it has lost its slot.
    pub fn is_evicted(&self) -> bool {
        self.is_evicted.load(SeqCst)
    }

    fn holders(&self) -> Holders {
        (self.address(), *locked(&self.env))
    }

    fn stage(&self) -> Stage {
        match (self.has_spoken(), self.is_busy()) {
            (false, _) => Stage::Silent,
            (true, false) => Stage::Idle,
            (true, true) => Stage::Busy,
        }
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::IpAddr;

    const SHOP: Option<EnvId> = Some(EnvId::from_u128(1));
    const CHAT: Option<EnvId> = Some(EnvId::from_u128(2));

    fn address(last: u8) -> ClientAddress {
        IpAddr::from([192, 0, 2, last]).into()
    }

    fn silent(pool: &ConnectionPool, from: u8, env: Option<EnvId>) -> ConnectionPermit {
        pool.admit(address(from), env, || false).expect("admitted")
    }

    fn busy(pool: &ConnectionPool, from: u8, env: Option<EnvId>) -> ConnectionPermit {
        let permit = silent(pool, from, env);
        permit.usage().begin_request();
        permit
    }

    fn evicted(permits: &[ConnectionPermit]) -> Vec<usize> {
        (0..permits.len()).filter(|index| permits[*index].usage().is_evicted()).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn one_address_has_the_whole_pool_until_others_need_it() {
        let pool = ConnectionPool::new("connections", 64);
        let held: Vec<_> = (0..64).map(|_| busy(&pool, 1, SHOP)).collect();
        assert!(pool.admit(address(1), SHOP, || true).is_none());
        assert_eq!(pool.crowded_by(), Some((address(1), SHOP)));
        assert!(pool.is_crowded_for(address(1)) && !pool.is_crowded_for(address(2)));
        let others: Vec<_> = (2..12).map(|from| busy(&pool, from, SHOP)).collect();
        assert_eq!((evicted(&held), evicted(&others)), ((54..64).collect(), vec![]));
        held[63].evicted().await;
        drop(held);
        assert_eq!((pool.used(), pool.crowded_by()), (10, None));
    }

    #[tokio::test(start_paused = true)]
    async fn silent_client_loses_before_a_larger_app() {
        let pool = ConnectionPool::new("connections", 64);
        let visitors: Vec<_> = (10..58).map(|from| busy(&pool, from, SHOP)).collect();
        let held: Vec<_> = (0..16).map(|_| silent(&pool, 1, CHAT)).collect();
        let _newcomer = busy(&pool, 2, SHOP);
        assert!(pool.admit(address(1), CHAT, || false).is_none());
        let _behind_the_same_proxy = pool.admit(address(1), CHAT, || true).expect("admitted");
        assert_eq!((evicted(&held), evicted(&visitors)), (vec![0, 1], vec![]));
    }

    #[tokio::test(start_paused = true)]
    async fn visitor_behind_a_balancer_loses_its_own_connections() {
        let pool = ConnectionPool::new("connections", 64);
        let held: Vec<_> = (0..64).map(|_| busy(&pool, 1, SHOP)).collect();
        for (index, permit) in held.iter().enumerate() {
            permit.usage().set_visitor(address(if index < 60 { 2 } else { 3 }));
        }
        let _newcomer = busy(&pool, 1, None);
        assert_eq!(evicted(&held), [59]);
    }

    #[tokio::test(start_paused = true)]
    async fn app_with_many_clients_loses_before_a_cdn() {
        let pool = ConnectionPool::new("connections", 64);
        let cdn: Vec<_> = (0..20).map(|_| busy(&pool, 1, SHOP)).collect();
        let crowd: Vec<_> = (10..54).map(|from| busy(&pool, from, CHAT)).collect();
        assert!(pool.admit(address(2), CHAT, || true).is_none());
        let _more = [busy(&pool, 1, SHOP), busy(&pool, 1, None)];
        assert_eq!((evicted(&cdn), evicted(&crowd)), (vec![], vec![42, 43]));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_app_behind_a_cdn_loses_its_idle_connections_first() {
        let pool = ConnectionPool::new("connections", 64);
        let quick: Vec<_> = (0..14).map(|_| busy(&pool, 1, SHOP)).collect();
        let slow: Vec<_> = (0..50).map(|_| busy(&pool, 1, CHAT)).collect();
        slow[7].usage().end_request();
        let _more = [busy(&pool, 1, None), busy(&pool, 1, SHOP)];
        assert_eq!((evicted(&quick), evicted(&slow)), (vec![], vec![7, 49]));
    }
}
