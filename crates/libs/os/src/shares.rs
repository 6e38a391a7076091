//! Pools that tenants share: each holder (a client address, an environment, a node) has a share of the slots.
//!
//! A share binds only while the pool is short. The rule is the dynamic threshold of shared-memory switches (Choudhury
//! and Hahne, "Dynamic queue length thresholds for shared-memory packet switches", 1998): a holder gets more only while
//! it holds less than a multiple of what is still free. So one holder can use most of the pool, and some always remains
//! for the others.

mod connections;

pub use connections::{ConnectionPermit, ConnectionPool, ConnectionUsage};

use std::{
    collections::HashMap,
    fmt::{self, Display},
    hash::Hash,
    net::{IpAddr, Ipv6Addr},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use tokio::sync::watch;

use holdfast_types::quota::SHARE_FACTOR;
pub use holdfast_types::quota::share;

/// A number of slots with a share per holder `K`. Clones are the same pool.
#[derive(Clone, Debug)]
pub struct SharedPool<K>(Arc<Pool<K>>);

#[derive(Debug)]
struct Pool<K> {
    name: &'static str,
    size: u64,
    usage: Mutex<Usage<K>>,
    released: watch::Sender<()>,
}

#[derive(Debug)]
struct Usage<K> {
    total: u64,
    holders: HashMap<K, Holding>,
}

#[derive(Debug, Default)]
struct Holding {
    slots: u64,
    /// The holder was logged as over its share; once until it holds nothing.
    is_named: bool,
}

/// One slot of a [`SharedPool`]. Dropping it frees the slot.
#[derive(Debug)]
pub struct Permit<K: Eq + Hash> {
    pool: Arc<Pool<K>>,
    holders: Vec<K>,
}

/// A holder has its share of a pool, or the pool is full.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("too many {pool}: {holder} has {held} of {size}")]
pub struct OverShare {
    /// What the slots are, in the plural.
    pub pool: &'static str,
    /// Who was refused.
    pub holder: String,
    /// The slots that it has.
    pub held: u64,
    /// The slots of the pool.
    pub size: u64,
}

impl<K: Clone + Eq + Hash + Display> SharedPool<K> {
    /// A pool of `size` slots. `name` says what they are, in the plural: `log readers`.
    pub fn new(name: &'static str, size: usize) -> Self {
        let usage = Mutex::new(Usage { total: 0, holders: HashMap::new() });
        Self(Arc::new(Pool { name, size: size as u64, usage, released: watch::Sender::new(()) }))
    }

    /// Takes a slot. A holder that has none may take the last one.
    ///
    /// # Errors
    /// The holder has its share, which is logged with its name, or the pool is full.
    pub fn try_take(&self, holder: K) -> Result<Permit<K>, OverShare> {
        self.try_take_nested(&[holder])
    }

    /// Takes a slot for holders of which each is a part of the one before, such as an org and its app. Each gets a share
    /// of what the one before may still take.
    ///
    /// # Errors
    /// As [`Self::try_take`]. It names one of `holders`.
    pub fn try_take_nested(&self, holders: &[K]) -> Result<Permit<K>, OverShare> {
        let mut usage = self.0.usage();
        if let Some((holder, over)) = self.at_share(&usage, holders) {
            if let Some(own) = usage.holders.get_mut(holder).filter(|own| !own.is_named) {
                own.is_named = true;
                tracing::warn!("{over}");
            }
            return Err(over);
        }
        usage.total += 1;
        for holder in holders {
            usage.holders.entry(holder.clone()).or_default().slots += 1;
        }
        Ok(Permit { pool: Arc::clone(&self.0), holders: holders.to_vec() })
    }

    /// Waits until [`Self::try_take_nested`] succeeds. The caller bounds the wait.
    pub async fn take(&self, holders: &[K]) -> Permit<K> {
        let mut released = self.releases();
        loop {
            if let Ok(permit) = self.try_take_nested(holders) {
                return permit;
            }
            released.changed().await.expect("the sender lives in self");
        }
    }

    /// Changes whenever a slot is freed.
    pub fn releases(&self) -> watch::Receiver<()> {
        self.0.released.subscribe()
    }

    /// Why [`Self::try_take_nested`] would fail now.
    pub fn refusal(&self, holders: &[K]) -> Option<OverShare> {
        self.at_share(&self.0.usage(), holders).map(|(_, over)| over)
    }

    fn at_share<'a>(&self, usage: &Usage<K>, holders: &'a [K]) -> Option<(&'a K, OverShare)> {
        let Pool { name, size, .. } = *self.0;
        let mut free = size - usage.total;
        for holder in holders {
            let held = usage.holders.get(holder).map_or(0, |held| held.slots);
            free = free.min(share(held, free).max(1).saturating_sub(held));
            if free == 0 {
                return Some((holder, OverShare { pool: name, holder: holder.to_string(), held, size }));
            }
        }
        None
    }

    /// The slots that are taken.
    pub fn used(&self) -> u64 {
        self.0.usage().total
    }
}

/// Slots whose users count for two holders, such as a user and its org. The share of `B` is a little larger than that
/// of `A`, so that one `A` does not use up the share of a `B` that others have in common with it.
#[derive(Debug)]
pub struct DualPool<A, B>(SharedPool<A>, SharedPool<B>);

impl<A: Clone + Eq + Hash + Display, B: Clone + Eq + Hash + Display> DualPool<A, B> {
    /// See [`SharedPool::new`]. Alone, a `B` gets 17 of 18 slots.
    pub fn new(name: &'static str, size: usize) -> Self {
        let more = size.div_ceil(2 * SHARE_FACTOR as usize);
        Self(SharedPool::new(name, size), SharedPool::new(name, size + more))
    }

    /// Takes a slot.
    ///
    /// # Errors
    /// See [`SharedPool::try_take`].
    pub fn try_take(&self, first: A, second: B) -> Result<(Permit<A>, Permit<B>), OverShare> {
        let first = self.0.try_take(first)?;
        let second = self.1.try_take(second).map_err(|over| OverShare { size: self.0.0.size, ..over })?;
        Ok((first, second))
    }

    /// The slots that are taken.
    pub fn used(&self) -> u64 {
        self.0.used()
    }
}

/// A client as the holder of a share: an IPv4 address, or the /64 of an IPv6 address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientAddress(IpAddr);

impl From<IpAddr> for ClientAddress {
    fn from(address: IpAddr) -> Self {
        Self(match address.to_canonical() {
            IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() & !u128::from(u64::MAX)).into(),
            v4 => v4,
        })
    }
}

impl Display for ClientAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.0, if self.0.is_ipv6() { "/64" } else { "" })
    }
}

impl<K> Pool<K> {
    fn usage(&self) -> MutexGuard<'_, Usage<K>> {
        self.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<K: Eq + Hash> Drop for Permit<K> {
    fn drop(&mut self) {
        let mut usage = self.pool.usage();
        usage.total -= 1;
        for holder in &self.holders {
            let own = usage.holders.get_mut(holder).expect("a permit's holders are counted");
            own.slots -= 1;
            if own.slots == 0 {
                usage.holders.remove(holder);
            }
        }
        drop(usage);
        self.pool.released.send_replace(());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{pin::pin, time::Duration};

    fn take_all(pool: &SharedPool<&'static str>, holder: &'static str) -> Vec<Permit<&'static str>> {
        std::iter::from_fn(|| pool.try_take(holder).ok()).collect()
    }

    #[test]
    fn one_holder_gets_most_of_a_pool_and_leaves_room_for_others() {
        let pool = SharedPool::new("slots", 90);
        let held = ["first", "second", "third", "fourth"].map(|holder| take_all(&pool, holder));
        assert_eq!(held.each_ref().map(Vec::len), [80, 8, 1, 1]);
        assert_eq!(pool.try_take("first").unwrap_err().to_string(), "too many slots: first has 80 of 90");
        drop(held);
        assert_eq!(pool.used(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn holder_over_its_share_waits_while_others_pass() {
        let pool = SharedPool::new("slots", 4);
        let mut held = take_all(&pool, "greedy");
        let mut waiting = pin!(pool.take(&["greedy"]));
        assert!(tokio::time::timeout(Duration::from_secs(60), &mut waiting).await.is_err());
        drop(pool.take(&["modest"]).await);
        held.pop();
        waiting.await;
    }

    #[test]
    fn many_users_of_one_org_leave_room_for_another_org() {
        let pool = DualPool::new("slots", 144);
        let take_all = |user: u32, org: &'static str| -> Vec<_> {
            std::iter::from_fn(|| pool.try_take(user, org).ok()).collect()
        };
        let held = [take_all(1, "big"), take_all(2, "big"), take_all(3, "big"), take_all(4, "small")];
        assert_eq!(held.each_ref().map(Vec::len), [128, 8, 0, 7]);
        assert_eq!(pool.try_take(3, "big").unwrap_err().to_string(), "too many slots: big has 136 of 144");
    }

    #[test]
    fn ipv6_prefix_is_one_client_and_mapped_ipv4_is_ipv4() {
        let of = |text: &str| ClientAddress::from(text.parse::<IpAddr>().unwrap()).to_string();
        assert_eq!(of("2001:db8:0:1:ffff::1"), "2001:db8:0:1::/64");
        assert_eq!(of("::ffff:192.0.2.1"), "192.0.2.1");
    }
}
