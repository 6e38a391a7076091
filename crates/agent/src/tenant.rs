//! Shares of an agent's pools: for an org, within that for an app, and within that for an environment.
//!
//! Each level gets [`share`] of what the level above may still take. So more environments do not give an app more, and more
//! apps do not give an org more. The reasons are in docs/decisions/0090-shares-of-an-agent.md.

use holdfast_rt::{OverShare, share};
use holdfast_types::plan::InstanceSpec;
use parking_lot::Mutex;
use std::{collections::HashMap, fmt::Display, sync::Arc};
use tokio::sync::watch;

/// An environment as the holder of shares: `org`, `org/app` and `org/app/env`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tenant([String; 3]);

impl Tenant {
    /// The environment with these names.
    pub fn new(org: impl Display, app: impl Display, env: impl Display) -> Self {
        Self([org.to_string(), format!("{org}/{app}"), format!("{org}/{app}/{env}")])
    }

    pub(crate) fn of(spec: &InstanceSpec) -> Self {
        Self::new(&spec.org, &spec.app, &spec.env)
    }

    /// A holder whose org and app are not known. All of these have the share of one app.
    pub(crate) fn unknown(name: impl Display) -> Self {
        Self::new("-", "-", name)
    }

    pub(crate) fn app(&self) -> &str {
        &self.0[1]
    }

    /// Whether this holder is the environment, its app or its org.
    pub(crate) fn is_in(&self, holder: &str) -> bool {
        self.0.iter().any(|own| own == holder)
    }
}

/// A number of slots with a share per [`Tenant`]. Clones are the same pool.
#[derive(Clone)]
pub(crate) struct TenantPool(Arc<Pool>);

struct Pool {
    name: &'static str,
    size: u64,
    usage: Mutex<Usage>,
    released: watch::Sender<()>,
}

#[derive(Default)]
struct Usage {
    total: u64,
    holders: HashMap<String, Held>,
}

#[derive(Default)]
struct Held {
    slots: u64,
    /// It was logged as over its share; once until it holds nothing.
    is_named: bool,
}

/// One slot of a [`TenantPool`]. Dropping it frees the slot.
pub(crate) struct Slot {
    pool: Arc<Pool>,
    tenant: Tenant,
}

impl TenantPool {
    /// A pool of `size` slots. `name` says what they are, in the plural.
    pub(crate) fn new(name: &'static str, size: usize) -> Self {
        let (usage, released) = (Mutex::default(), watch::Sender::new(()));
        Self(Arc::new(Pool { name, size: size as u64, usage, released }))
    }

    /// Takes a slot. The error names the environment, its app or its org, and never another tenant.
    pub(crate) fn try_take(&self, tenant: &Tenant) -> Result<Slot, OverShare> {
        let mut usage = self.0.usage.lock();
        if let Some(over) = self.0.refusal(&usage, tenant) {
            if let Some(own) = usage.holders.get_mut(&over.holder).filter(|own| !own.is_named) {
                own.is_named = true;
                tracing::warn!("{over}");
            }
            return Err(over);
        }
        usage.total += 1;
        for holder in &tenant.0 {
            usage.holders.entry(holder.clone()).or_default().slots += 1;
        }
        Ok(Slot { pool: Arc::clone(&self.0), tenant: tenant.clone() })
    }

    /// Waits until the tenant may take a slot.
    pub(crate) async fn take(&self, tenant: &Tenant) -> Slot {
        let mut released = self.releases();
        loop {
            if let Ok(slot) = self.try_take(tenant) {
                return slot;
            }
            released.changed().await.expect("the sender lives in self");
        }
    }

    /// Changes whenever a slot is freed.
    pub(crate) fn releases(&self) -> watch::Receiver<()> {
        self.0.released.subscribe()
    }

    /// Why the tenant would get no slot now.
    pub(crate) fn refusal(&self, tenant: &Tenant) -> Option<OverShare> {
        self.0.refusal(&self.0.usage.lock(), tenant)
    }

    /// The slots that are taken.
    pub(crate) fn used(&self) -> u64 {
        self.0.usage.lock().total
    }
}

impl Pool {
    fn refusal(&self, usage: &Usage, tenant: &Tenant) -> Option<OverShare> {
        let mut free = self.size - usage.total;
        for holder in &tenant.0 {
            let held = usage.holders.get(holder).map_or(0, |held| held.slots);
            // A holder that has none may take the last one.
            free = free.min(share(held, free).max(1).saturating_sub(held));
            if free == 0 {
                return Some(OverShare { pool: self.name, holder: holder.clone(), held, size: self.size });
            }
        }
        None
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut usage = self.pool.usage.lock();
        usage.total -= 1;
        for holder in &self.tenant.0 {
            let own = usage.holders.get_mut(holder).expect("the holders of a slot are counted");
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
pub(crate) mod tests {
    use super::*;
    use futures_util::FutureExt;

    pub(crate) fn take_all(pool: &TenantPool, tenant: &Tenant) -> Vec<Slot> {
        std::iter::from_fn(|| pool.try_take(tenant).ok()).collect()
    }

    #[test]
    fn more_environments_or_apps_do_not_take_the_room_of_others() {
        let pool = TenantPool::new("slots", 16);
        let tenants = [
            Tenant::new("acme", "hog", "one"),
            Tenant::new("acme", "hog", "two"),
            Tenant::new("acme", "hog", "three"),
            Tenant::new("acme", "hog", "four"),
            Tenant::new("acme", "shop", "one"),
            Tenant::new("acme", "blog", "one"),
            Tenant::new("acme", "wiki", "one"),
            Tenant::new("other", "shop", "one"),
        ];
        let held = tenants.each_ref().map(|tenant| take_all(&pool, tenant));
        assert_eq!(held.each_ref().map(Vec::len), [10, 1, 1, 0, 1, 1, 0, 1]);
        drop(held);
        assert_eq!(pool.used(), 0);
    }

    #[test]
    fn tenant_at_its_share_is_named_and_waits_for_a_release() {
        let (pool, hog) = (TenantPool::new("slots", 16), Tenant::new("acme", "hog", "prod"));
        let mut held = take_all(&pool, &hog);
        let over = pool.refusal(&hog).expect("at its share");
        assert_eq!(over.to_string(), "too many slots: acme/hog/prod has 10 of 16");
        let mut waiting = std::pin::pin!(pool.take(&hog));
        assert!(waiting.as_mut().now_or_never().is_none());
        held.pop();
        assert!(waiting.now_or_never().is_some());
    }
}
