//! The kinds of events that clients act on.

crate::named_enum! {
    /// A kind of event that a client looks for in a receipt.
    ///
    /// The API sends kinds as text, because a client must be able to read an event that it does not know. A test of the
    /// domain checks that an event of each of these kinds exists.
    pub enum EventKind {
        /// A certificate is to be ordered.
        CertificateRequested = "certificate.requested",
        /// A deploy has begun.
        DeployStarted = "deploy.started",
        /// An environment exists from now on.
        EnvironmentCreated = "environment.created",
        /// The drain of a node has begun.
        NodeDraining = "node.draining",
        /// A node has to change its key of the overlay.
        NodeKeyRetired = "node.key_retired",
        /// A release of configuration goes out in stages.
        RolloutStarted = "rollout.started",
        /// A run of a task, or a build, waits for its start.
        RunCreated = "run.created",
        /// The outcome of a run was decided without a report of its host.
        RunJudged = "run.judged",
        /// A run is to stop, or not to start.
        RunWithdrawn = "run.withdrawn",
        /// The secrets of an environment have a new version.
        SecretsVersionMade = "secrets.version_made",
        /// A token exists from now on.
        TokenCreated = "token.created",
        /// A volume is to be created on its node.
        VolumeCreated = "volume.created",
        /// A move may stop its app for another time.
        VolumeMovePauseAllowed = "volume.move_pause_allowed",
        /// Volumes are to move to another node.
        VolumeMoveRequested = "volume.move_requested",
        /// A volume is to get another size.
        VolumeResized = "volume.resized",
        /// The restore of a volume has begun.
        VolumeRestoreStarted = "volume.restore_started",
        /// A snapshot, a backup or another job of a volume is requested.
        VolumeTaskRequested = "volume.task_requested",
    }
}
