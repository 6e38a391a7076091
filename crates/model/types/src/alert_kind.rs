//! The kinds of alerts that a notification channel can name (docs/reference/notifications.md).

crate::named_enum! {
    /// A kind of alert. An incident can be of several kinds, and its message has the first one that the channel hears.
    ///
    /// It is stored in the events of incidents, so after a release a new kind is added at the end.
    #[derive(schemars::JsonSchema)]
    pub enum AlertKind {
        /// An environment serves no requests.
        AppDown = "app.down",
        /// An environment is degraded, or worse.
        AppDegraded = "app.degraded",
        /// A change of an environment has stalled, or waits for a user.
        AppWaiting = "app.waiting",
        /// A deploy has failed.
        DeployFailed = "deploy.failed",
        /// A scheduled run of a task has failed.
        TaskFailed = "task.failed",
        /// A task was not run when its schedule said so.
        TaskMissed = "task.missed",
        /// The outcome of a scheduled run is unknown.
        TaskUnknown = "task.unknown",
        /// A process has reached its lowered memory cap, and there is no room for its default.
        MemoryCapReached = "memory.cap_reached",
        /// A process has its default memory cap again.
        MemoryCapRestored = "memory.cap_restored",
        /// A certificate is missing, is not renewed, or has expired.
        CertificateExpiring = "certificate.expiring",
        /// The file system of a volume is damaged or gone.
        VolumeDamaged = "volume.damaged",
        /// The host of a volume is offline.
        VolumeNodeLost = "volume.node_lost",
        /// A volume is nearly full.
        VolumeNearlyFull = "volume.nearly_full",
        /// The backup of a volume has failed.
        VolumeBackupFailed = "volume.backup_failed",
        /// The WAL of a database is not archived, or has a gap.
        VolumeWalGap = "volume.wal_gap",
        /// A volume has no recent backup that is proven.
        VolumeUnproven = "volume.unproven",
        /// The backup store of an org is not safe.
        VolumeAtRisk = "volume.at_risk",
        /// Another notification channel gets no messages.
        ChannelSuspended = "channel.suspended",
        /// A host is offline.
        NodeOffline = "node.offline",
        /// An edge is silent, and its host is not.
        EdgeDown = "edge.down",
        /// A host has another problem.
        NodeUnhealthy = "node.unhealthy",
        /// A server, or the database of the log, has a problem.
        ServerUnhealthy = "server.unhealthy",
        /// The disk of a host is nearly full.
        DiskPressure = "disk.pressure",
        /// Hosts cannot reach each other.
        OverlayPartition = "overlay.partition",
        /// The drain of a host is stuck.
        DrainStuck = "drain.stuck",
        /// The backups of the cluster fail, or are old.
        BackupFailed = "backup.failed",
        /// The setup of the cluster puts data or isolation at risk.
        ClusterAtRisk = "cluster.at_risk",
        /// Most hosts are silent at once, so no instance is replaced.
        SchedulerSuspicion = "scheduler.suspicion",
        /// The limit of moves per hour is reached.
        SchedulerMoveLimit = "scheduler.move_limit",
        /// A part of the scheduler was restarted.
        SchedulerRestarted = "scheduler.restarted",
        /// A database that should have a standby has none that could take over.
        VolumeUnprotected = "volume.unprotected",
        /// The standby of a database has taken the place of a primary that had failed.
        VolumeFailedOver = "volume.failed_over",
    }
}

impl AlertKind {
    /// The kind with this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.as_str() == name)
    }

    /// Whether the kind is about hosts and servers, which only operators of the cluster may hear of.
    pub const fn is_of_cluster(self) -> bool {
        matches!(
            self,
            Self::NodeOffline
                | Self::EdgeDown
                | Self::NodeUnhealthy
                | Self::ServerUnhealthy
                | Self::DiskPressure
                | Self::OverlayPartition
                | Self::DrainStuck
                | Self::BackupFailed
                | Self::ClusterAtRisk
                | Self::SchedulerSuspicion
                | Self::SchedulerMoveLimit
                | Self::SchedulerRestarted
        )
    }

    /// Whether an alert of this kind can be about one app.
    pub const fn can_be_of_app(self) -> bool {
        !self.is_of_cluster() && !matches!(self, Self::VolumeAtRisk | Self::ChannelSuspended)
    }

    /// Whether version 1.0 does not know the kind.
    pub const fn is_new_in_1_1(self) -> bool {
        matches!(
            self,
            Self::AppDown
                | Self::AppDegraded
                | Self::AppWaiting
                | Self::VolumeAtRisk
                | Self::VolumeUnprotected
                | Self::VolumeFailedOver
                | Self::ChannelSuspended
                | Self::NodeUnhealthy
                | Self::ServerUnhealthy
                | Self::ClusterAtRisk
        )
    }
}
