//! The roles of a server in its cluster.

use crate::named_enum;

named_enum! {
    /// The role of a server in consensus.
    #[derive(Default)]
    pub enum MemberRole {
        /// It orders all writes. A standalone server is always the leader.
        Leader = "leader",
        /// It votes, and copies the log of the leader.
        Follower = "follower",
        /// It has asked for votes.
        Candidate = "candidate",
        /// It copies the log and has no vote.
        Learner = "learner",
        /// It takes no part.
        #[default]
        Stopped = "stopped",
    }
}
