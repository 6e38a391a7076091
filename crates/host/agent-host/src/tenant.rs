//! Shares of an agent's pools: for an org, within that for an app, and within that for an environment.
//!
//! Each level gets [`holdfast_os::share`] of what the level above may still take. So more environments do not give an app more, and more
//! apps do not give an org more. The reasons are in docs/internals/resources.md.

use holdfast_os::{Permit, SharedPool};
use holdfast_types::{plan::InstanceSpec, volume::VolumePlan};
use std::fmt::Display;

/// An environment as the holder of shares: `org`, `org/app` and `org/app/env`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tenant([String; 3]);

impl Tenant {
    /// The environment with these names.
    pub fn new(org: impl Display, app: impl Display, env: impl Display) -> Self {
        Self([org.to_string(), format!("{org}/{app}"), format!("{org}/{app}/{env}")])
    }

    pub fn of(spec: &InstanceSpec) -> Self {
        Self::new(&spec.org, &spec.app, &spec.env)
    }

    pub fn of_volume(plan: &VolumePlan) -> Self {
        match plan.label.split('/').collect::<Vec<_>>()[..] {
            [org, app, env, _] => Self::new(org, app, env),
            _ => Self::unknown(plan.env),
        }
    }

    /// A holder whose org and app are not known. All of these have the share of one app.
    pub fn unknown(name: impl Display) -> Self {
        Self::new("-", "-", name)
    }

    pub fn holders(&self) -> &[String] {
        &self.0
    }

    pub fn app(&self) -> &str {
        &self.0[1]
    }

    /// Whether this holder is the environment, its app or its org.
    pub fn is_in(&self, holder: &str) -> bool {
        self.0.iter().any(|own| own == holder)
    }
}

/// Slots that are taken for [`Tenant::holders`].
pub type TenantPool = SharedPool<String>;
/// One slot of a [`TenantPool`].
pub type Slot = Permit<String>;

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use holdfast_testkit::shares::take_all;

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
        let held = tenants.each_ref().map(|tenant| take_all(&pool, tenant.holders()));
        assert_eq!(held.each_ref().map(Vec::len), [10, 1, 1, 0, 1, 1, 0, 1]);
        drop(held);
        assert_eq!(pool.used(), 0);
    }

    #[test]
    fn tenant_at_its_share_is_named_and_waits_for_a_release() {
        let pool = TenantPool::new("slots", 16);
        let hog = Tenant::new("acme", "hog", "prod");
        let mut held = take_all(&pool, hog.holders());
        let over = pool.refusal(hog.holders()).expect("at its share");
        assert_eq!(over.to_string(), "too many slots: acme/hog/prod has 10 of 16");
        let mut waiting = std::pin::pin!(pool.take(hog.holders()));
        assert!(waiting.as_mut().now_or_never().is_none());
        held.pop();
        assert!(waiting.now_or_never().is_some());
    }
}
