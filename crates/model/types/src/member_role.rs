//! The roles of a server in its cluster.

use crate::named_enum;

named_enum! {
    /// The role of a server in consensus.
    #[derive(Default)]
    #[derive(schemars::JsonSchema)]
    pub enum MemberRole {
        /// The server orders all writes. A standalone server is always the leader.
        Leader = "leader",
        /// The member votes, and copies the log of the leader.
        Follower = "follower",
        /// The member has asked for votes.
        Candidate = "candidate",
        /// The member copies the log and has no vote.
        Learner = "learner",
        /// The member takes no part in consensus.
        #[default]
        Stopped = "stopped",
    }
}
