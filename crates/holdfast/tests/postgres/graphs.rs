//! Graphs are not in the database, so the servers copy them from each other.

use super::{Fixture, SERVERS};
use crate::cluster::graphs::graphs_outlive_the_leader;

#[test]
#[ignore = "a long run"]
fn graphs_outlive_the_leader_with_postgres() {
    let mut fixture = Fixture::new();
    // The agent shares the machine of the standby, which is not used.
    let url = fixture.primary.url();
    graphs_outlive_the_leader(&mut fixture.cluster, &SERVERS, &["--log", &url]);
}
