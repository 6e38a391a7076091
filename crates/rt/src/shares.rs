//! Pools that tenants share: each holder (a client address, an environment, a node) has a share of the slots.
//!
//! A share binds only while the pool is short. The rule is the dynamic threshold of shared-memory switches (Choudhury
//! and Hahne, "Dynamic queue length thresholds for shared-memory packet switches", 1998): a holder gets more only while
//! it holds less than a multiple of what is still free. So one holder can use most of the pool, and some always remains
//! for the others.

use std::{
    collections::HashMap,
    fmt::Display,
    hash::Hash,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use tokio::sync::Notify;

pub use holdfast_types::quota::share;

/// A number of slots with a share per holder `K`. Clones are the same pool.
#[derive(Clone, Debug)]
pub struct SharedPool<K>(Arc<Pool<K>>);

#[derive(Debug)]
struct Pool<K> {
    name: &'static str,
    size: u64,
    usage: Mutex<Usage<K>>,
    released: Notify,
}

#[derive(Debug)]
struct Usage<K> {
    total: u64,
    holders: HashMap<K, Held>,
}

#[derive(Debug, Default)]
struct Held {
    slots: u64,
    /// It was logged as over its share; once until it holds nothing.
    is_named: bool,
}

/// One slot of a [`SharedPool`]. Dropping it frees the slot.
#[derive(Debug)]
pub struct Permit<K: Eq + Hash> {
    pool: Arc<Pool<K>>,
    holder: K,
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
        Self(Arc::new(Pool { name, size: size as u64, usage, released: Notify::new() }))
    }

    /// Takes a slot. A holder that has none may take the last one.
    ///
    /// # Errors
    /// The holder has its share, which is logged with its name, or the pool is full.
    pub fn try_take(&self, holder: K) -> Result<Permit<K>, OverShare> {
        let Pool { name, size, .. } = *self.0;
        let mut usage = self.0.usage();
        let free = size - usage.total;
        let held = usage.holders.get(&holder).map_or(0, |held| held.slots);
        if free == 0 || held >= share(held, free).max(1) {
            if let Some(own) = usage.holders.get_mut(&holder).filter(|own| !own.is_named) {
                own.is_named = true;
                tracing::warn!(pool = name, %holder, held, size, "a holder has reached its share of a pool");
            }
            return Err(OverShare { pool: name, holder: holder.to_string(), held, size });
        }
        usage.total += 1;
        usage.holders.entry(holder.clone()).or_default().slots += 1;
        Ok(Permit { pool: Arc::clone(&self.0), holder })
    }

    /// Waits until the holder may take a slot. The caller bounds the wait.
    pub async fn take(&self, holder: K) -> Permit<K> {
        loop {
            let mut released = pin!(self.0.released.notified());
            released.as_mut().enable();
            if let Ok(permit) = self.try_take(holder.clone()) {
                return permit;
            }
            released.await;
        }
    }

    /// The slots that are taken.
    pub fn used(&self) -> u64 {
        self.0.usage().total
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
        let own = usage.holders.get_mut(&self.holder).expect("a permit's holder is counted");
        own.slots -= 1;
        if own.slots == 0 {
            usage.holders.remove(&self.holder);
        }
        drop(usage);
        self.pool.released.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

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
        let mut waiting = pin!(pool.take("greedy"));
        assert!(tokio::time::timeout(Duration::from_secs(60), &mut waiting).await.is_err());
        drop(pool.take("modest").await);
        held.pop();
        waiting.await;
    }
}
