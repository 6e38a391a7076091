//! Nobody gets indirectly what they are refused directly: random histories of several actors, through the real handlers.
//!
//! ```text
//!   operations.rs ── requests of the actors ──▶ server ◀──▶ forge.rs    commits and pull requests
//!                                                 │    ◀──▶ host.rs     instances, builds and volumes
//!                                                 ▼ log
//!                                             oracle.rs                 was each event allowed?
//! ```
//! The oracle has a model of rights of its own, in `actors.rs`, and does not ask the server's rules.
//!
//! `HOLDFAST_HISTORIES=2000` runs more histories, and `HOLDFAST_SEED=N` begins with that one. The leader works on pushes in the
//! background, so two runs of one seed can differ a little. A failure prints its history.

mod actors;
mod coverage;
mod endings;
mod files_and_secrets;
mod forge;
mod host;
mod operations;
mod oracle;
mod pushes;
mod world;

use operations::Generator;
use std::collections::BTreeMap;
use world::World;

const STEPS: usize = 60;
/// The share of the long run that CI has.
const HISTORIES: u64 = 24;

fn number_from_env(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |text| text.parse().expect("a number"))
}

#[tokio::test]
async fn actors_cause_only_what_roles_and_grants_allow() {
    let first = number_from_env("HOLDFAST_SEED", 0);
    let count = number_from_env("HOLDFAST_HISTORIES", HISTORIES);

    let mut seen = BTreeMap::<String, usize>::new();
    for seed in first..first + count {
        let mut world = World::start().await;
        world.note(format!("seed {seed}"));

        let generator = Generator::new(seed);
        generator.begin(&mut world).await;
        for _ in 0..STEPS {
            generator.step(&mut world).await;
        }

        for (what, times) in &world.oracle.seen {
            *seen.entry(what.clone()).or_default() += times;
        }
    }

    println!("{seen:#?}");
    if count >= HISTORIES {
        // Histories in which everything is refused would prove nothing.
        for what in oracle::MUST_BE_SEEN {
            assert!(seen.contains_key(what), "no history had this: {what}");
        }
    }
}
