//! Allocates the service addresses of processes. The reasons are in docs/internals/network.md.
//!
//! Each environment gets a block of addresses with its first deploy, and its processes get addresses in that block. So
//! nothing that one environment declares can change or use up the addresses of another.
//!
//! This is part of the fold: a change of these rules would renumber processes whose clients have resolved them once.

use crate::state::State;
use holdfast_types::{EnvId, Name, OrgId, Timestamp, network::ServiceAddress};
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// The number of blocks. It is more than three times the number of environments that a cluster may have.
const BLOCKS: usize = 1 << u16::BITS;
/// The addresses of a block: all of a /24 but the first and the last. The two releases that name an environment's
/// processes have at most 200 of them.
pub const HOSTS: u8 = 254;

/// The blocks of service addresses, and who has them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Blocks {
    pub envs: OrdMap<EnvId, Block>,
    /// The numbers of all blocks that an environment has or had.
    pub used: OrdSet<u16>,
    /// The blocks of deleted environments, by org, name of the app and number.
    retired: OrdMap<(OrgId, Name, u16), Retired>,
}

/// The addresses of one environment.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Block {
    pub number: u16,
    /// The host number that was given out last, or zero. Numbers go round, so each is reused as late as possible.
    pub last_host: u8,
    /// The host number of each process. A removed process keeps its number until another process needs it.
    pub hosts: BTreeMap<Name, u8>,
}

/// A block whose addresses running clients may still hold.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct Retired {
    at: Timestamp,
    last_host: u8,
}

impl Block {
    /// Gives an address to each of the declared processes that has none.
    pub fn assign(&mut self, declared: &BTreeSet<Name>) {
        for process in declared {
            if self.hosts.contains_key(process) {
                continue;
            }
            let kept: BTreeSet<u8> =
                declared.iter().filter_map(|name| self.hosts.get(name).copied()).collect();
            let mut turns = (1..=HOSTS).cycle().skip(usize::from(self.last_host)).take(usize::from(HOSTS));
            let Some(host) = turns.find(|host| !kept.contains(host)) else { return };
            self.hosts.retain(|_, other| *other != host);
            self.hosts.insert(process.clone(), host);
            self.last_host = host;
        }
    }
}

impl Blocks {
    /// Takes a block for a new environment of an app. `oldest_instances` says when the oldest instance of each org was
    /// placed. There is no block only if environments have all of them, which their limit rules out.
    pub fn take(
        &mut self,
        env: EnvId,
        (org, app): (OrgId, &Name),
        oldest_instances: impl FnOnce() -> BTreeMap<OrgId, Timestamp>,
    ) -> Option<Block> {
        // An app reuses its own blocks first, so creating and deleting environments does not go through the pool.
        let own = self.retired.range((org, app.clone(), 0)..=(org, app.clone(), u16::MAX));
        let own = own.min_by_key(|(_, retired)| retired.at).map(|(key, _)| key.clone());
        if own.is_none()
            && let Some(number) = self.unused(env)
        {
            self.used.insert(number);
            return Some(Block { number, last_host: 0, hosts: BTreeMap::new() });
        }
        let key = own.or_else(|| self.safest_to_reuse(&oldest_instances()))?;
        let retired = self.retired.remove(&key)?;
        Some(Block { number: key.2, last_host: retired.last_host, hosts: BTreeMap::new() })
    }

    /// A block that no environment ever had. The search starts at the random end of the environment's id, so a log that
    /// was restored from a backup is unlikely to repeat the blocks that were given out after that backup.
    fn unused(&self, env: EnvId) -> Option<u16> {
        if self.used.len() == BLOCKS {
            return None;
        }
        let start = env.as_u128() as u16;
        (0..=u16::MAX).map(|step| start.wrapping_add(step)).find(|number| !self.used.contains(number))
    }

    /// The retired block to give to another app. Only instances of its org that are older than its retirement can hold
    /// its addresses. If every block has such instances, the org and the app that have retired the most give one up.
    fn safest_to_reuse(&self, oldest_instances: &BTreeMap<OrgId, Timestamp>) -> Option<(OrgId, Name, u16)> {
        let mut of_org = BTreeMap::<OrgId, usize>::new();
        let mut of_app = BTreeMap::<(OrgId, &Name), usize>::new();
        for (org, app, _) in self.retired.keys() {
            *of_org.entry(*org).or_default() += 1;
            *of_app.entry((*org, app)).or_default() += 1;
        }
        let best = self.retired.iter().max_by_key(|&((org, app, _), retired)| {
            let is_forgotten = oldest_instances.get(org).is_none_or(|placed| *placed > retired.at);
            (is_forgotten, of_org[org], of_app[&(*org, app)], Reverse(retired.at))
        });
        best.map(|(key, _)| key.clone())
    }

    pub fn retire(&mut self, env: EnvId, (org, app): (OrgId, &Name), at: Timestamp) {
        let Some(block) = self.envs.remove(&env) else { return };
        self.retired.insert((org, app.clone(), block.number), Retired { at, last_host: block.last_host });
    }
}

impl State {
    /// The address of each process that an environment declares, and of those that it declared earlier.
    pub(crate) fn service_addresses(&self, env: EnvId) -> BTreeMap<Name, ServiceAddress> {
        let Some(block) = self.network.service_blocks.envs.get(&env) else { return BTreeMap::new() };
        block
            .hosts
            .iter()
            .map(|(process, &host)| (process.clone(), ServiceAddress { block: block.number, host }))
            .collect()
    }

    /// Gives an address to each process that a name of the environment leads to.
    pub(crate) fn assign_service_addresses(&mut self, env: EnvId) {
        let Some((org, app)) = self.block_owner(env) else { return };
        let mut blocks = self.network.service_blocks.clone();
        let present = blocks.envs.get(&env).cloned();
        let block = present.or_else(|| blocks.take(env, (org, &app), || self.oldest_instances()));
        let Some(mut block) = block else { return };
        block.assign(&self.service_names(env).into_values().collect());
        blocks.envs.insert(env, block);
        self.network.service_blocks = blocks;
    }

    /// Retires the block of a deleted environment whose last instance is gone.
    pub(crate) fn retire_service_addresses(&mut self, env: EnvId) {
        let Some((org, app)) = self.block_owner(env) else { return };
        self.network.service_blocks.retire(env, (org, &app), self.at);
    }

    /// The org and the name of an environment's app. Roles go by that name, so it outlives a deleted app.
    fn block_owner(&self, env: EnvId) -> Option<(OrgId, Name)> {
        let app = self.apps.get(&self.envs.get(&env)?.app)?;
        Some((app.org, app.name.clone()))
    }

    /// When the oldest instance of each org was placed.
    fn oldest_instances(&self) -> BTreeMap<OrgId, Timestamp> {
        let mut oldest = BTreeMap::new();
        // Ids begin with their time, so the oldest instance comes first.
        for (id, instance) in &self.instances {
            if let Some(org) = self.org_of(instance.env) {
                oldest.entry(org).or_insert(id.time());
            }
        }
        oldest
    }
}
