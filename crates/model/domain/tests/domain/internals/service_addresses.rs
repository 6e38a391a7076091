//! How blocks of service addresses are assigned and reused.

use holdfast_domain::internals::{Block, Blocks, HOSTS};
use holdfast_types::{EnvId, Name, OrgId, Timestamp};
use std::collections::{BTreeMap, BTreeSet};

const ACME: OrgId = OrgId::from_u128(1);
const OTHER: OrgId = OrgId::from_u128(2);

fn name(text: &str) -> Name {
    text.parse().expect("a name")
}

/// Creates an environment of an app and deletes it at a time. Returns the number of its block.
fn create_and_delete(blocks: &mut Blocks, org: OrgId, app: &str, at_ms: u64) -> u16 {
    let env = EnvId::from_u128(7);
    let block = blocks.take(env, (org, &name(app)), BTreeMap::new).expect("a block");
    let number = block.number;
    blocks.envs.insert(env, block);
    blocks.retire(env, (org, &name(app)), Timestamp::from_ms(at_ms));
    number
}

#[test]
fn renaming_processes_never_takes_a_declared_address() {
    let mut block = Block { number: 0, last_host: 0, hosts: BTreeMap::new() };
    for round in 0..10 {
        let renamed = (0..199).map(|index| name(&format!("p{round}-{index}")));
        let declared: BTreeSet<Name> = renamed.chain([name("db")]).collect();
        block.assign(&declared);
        let hosts: BTreeSet<u8> = declared.iter().map(|process| block.hosts[process]).collect();
        assert_eq!(hosts.len(), declared.len());
        assert_eq!(block.hosts[&name("db")], 1);
        assert!(block.hosts.len() <= usize::from(HOSTS));
    }
}

#[test]
fn app_that_recreates_environments_uses_one_block() {
    let mut blocks = Blocks::default();
    let of_shop = create_and_delete(&mut blocks, ACME, "shop", 1);
    let of_blog: BTreeSet<u16> = (2..50).map(|at| create_and_delete(&mut blocks, ACME, "blog", at)).collect();
    assert_eq!(of_blog.len(), 1);
    assert!(!of_blog.contains(&of_shop));
}

#[test]
fn full_pool_reuses_the_block_that_no_client_can_hold() {
    let mut blocks = Blocks::default();
    let of_shop = create_and_delete(&mut blocks, ACME, "shop", 10);
    let of_first = create_and_delete(&mut blocks, OTHER, "first", 20);
    create_and_delete(&mut blocks, OTHER, "second", 30);
    blocks.used = (0..=u16::MAX).collect();
    let taken = |oldest_of_acme_ms: u64| {
        let oldest = [(ACME, Timestamp::from_ms(oldest_of_acme_ms)), (OTHER, Timestamp::from_ms(1))];
        let block = blocks.clone().take(EnvId::from_u128(8), (ACME, &name("blog")), || oldest.into());
        block.expect("a block").number
    };
    assert_eq!(taken(11), of_shop, "every instance of its org is newer");
    assert_eq!(taken(9), of_first, "the org that has retired the most gives up its oldest block");
}
