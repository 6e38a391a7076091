//! The CA's rate limits as token buckets, which is how Let's Encrypt keeps them: <https://letsencrypt.org/docs/rate-limits/>.
//!
//! A bucket is one time in the [`Ledger`]: when it is full again. We leave one token in each, for an act that a killed
//! server did not record and for the difference between the CA's clock and ours.

use crate::{Config, Wanted};
use holdfast_types::{DurationMs, EnvId, HostPattern, OrgId, Timestamp, certificate::Ledger};

const HOUR: u64 = 3_600_000;
/// The last orders, which an org over its share leaves to others. An environment leaves twice as many.
const ORDERS_RESERVED: u64 = 30;

/// One limit, for one account, name or domain.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Limit<'a> {
    Accounts,
    Orders,
    /// A share of [`Self::Orders`], which is our own limit. It binds only while few orders are left.
    OrgOrders(OrgId),
    /// Likewise.
    EnvOrders(EnvId),
    FailedValidations(&'a HostPattern),
    Duplicates(&'a HostPattern),
    /// Renewals are exempt.
    Domain(&'a HostPattern),
}

impl Limit<'_> {
    /// The shares that an order of this name counts for.
    pub fn owner_limits(wanted: &Wanted) -> Vec<Self> {
        wanted.owner.map_or_else(Vec::new, |(org, env)| vec![Self::OrgOrders(org), Self::EnvOrders(env)])
    }

    /// Tokens, and the milliseconds in which all come back.
    const fn size(self) -> (u64, u64) {
        match self {
            Self::Accounts => (10, 3 * HOUR),
            Self::Orders => (300, 3 * HOUR),
            Self::OrgOrders(_) => (100, 3 * HOUR),
            Self::EnvOrders(_) => (50, 3 * HOUR),
            Self::FailedValidations(_) => (5, HOUR),
            Self::Duplicates(_) => (5, 168 * HOUR),
            Self::Domain(_) => (50, 168 * HOUR),
        }
    }

    fn bucket(self) -> String {
        match self {
            Self::Accounts => "accounts".to_owned(),
            Self::Orders => "orders".to_owned(),
            Self::OrgOrders(org) => format!("orders {org}"),
            Self::EnvOrders(env) => format!("orders {env}"),
            Self::FailedValidations(name) => format!("failed {}", base(name)),
            Self::Duplicates(name) => format!("issued {name}"),
            Self::Domain(name) => format!("domain {}", registered_domain(name)),
        }
    }

    /// From when on `count` tokens can be taken.
    pub fn available_at(self, ledger: &Ledger, count: u64) -> Timestamp {
        let (tokens, period) = self.size();
        let full_at = ledger.0.get(&self.bucket()).copied().unwrap_or_default();
        let own = full_at.minus(DurationMs::from_ms((tokens - 1).saturating_sub(count) * (period / tokens)));
        match self {
            Self::OrgOrders(_) => own.min(Self::Orders.available_at(ledger, count + ORDERS_RESERVED)),
            Self::EnvOrders(_) => own.min(Self::Orders.available_at(ledger, count + 2 * ORDERS_RESERVED)),
            _ => own,
        }
    }

    /// What to merge into `ledger` to take a token.
    pub fn take(self, ledger: &Ledger, now: Timestamp) -> Ledger {
        let (tokens, period) = self.size();
        let bucket = self.bucket();
        let full_at = ledger.0.get(&bucket).map_or(now, |at| now.max(*at));
        let full_at = full_at.plus(DurationMs::from_ms(period / tokens));
        // What was taken beyond a share while there was enough is not held against its holder for ever.
        let is_share = matches!(self, Self::OrgOrders(_) | Self::EnvOrders(_));
        let latest = now.plus(DurationMs::from_ms(2 * period));
        Ledger([(bucket, if is_share { full_at.min(latest) } else { full_at })].into())
    }

    /// For a user whose name waits for it.
    pub fn message(self) -> String {
        let what = match self {
            Self::Accounts => "new accounts".to_owned(),
            Self::Orders => "new orders".to_owned(),
            Self::OrgOrders(org) => {
                return format!("the CA allows few more orders, and {org} has had its share");
            }
            Self::EnvOrders(env) => {
                return format!("the CA allows few more orders, and {env} has had its share");
            }
            Self::FailedValidations(name) => format!("failed validations of {}", base(name)),
            Self::Duplicates(name) => format!("certificates for {name}"),
            Self::Domain(name) => format!("new names under {}", registered_domain(name)),
        };
        let (tokens, period) = self.size();
        let each = DurationMs::from_ms(period / tokens).roughly();
        let period = DurationMs::from_ms(period);
        format!(
            "waiting for the CA's rate limit of {tokens} {what} in {period}; it allows one more every {each}"
        )
    }
}

/// The ledger's entry for a `Retry-After` of the CA: for one name, or for all.
pub(crate) fn retry_after_entry(config: &Config, name: Option<&HostPattern>) -> String {
    format!("wait {} {}", config.directory, name.map_or("", HostPattern::as_str))
}

/// The name without `*.`.
pub(crate) fn base(name: &HostPattern) -> &str {
    name.wildcard_parent().unwrap_or(name.as_str())
}

/// A guess without the Public Suffix List: two labels, or three under the likes of `co.uk`. Under other public suffixes
/// it counts several domains as one, which only makes us wait longer.
pub(crate) fn registered_domain(name: &HostPattern) -> &str {
    let name = base(name);
    let mut labels = name.rsplit('.');
    let is_country = labels.next().is_some_and(|top| top.len() == 2);
    let is_generic =
        labels.next().is_some_and(|second| ["ac", "co", "com", "edu", "gov", "net", "org"].contains(&second));
    let dot = name.rmatch_indices('.').nth(if is_country && is_generic { 2 } else { 1 });
    dot.map_or(name, |(at, _)| &name[at + 1..])
}
