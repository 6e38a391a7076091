//! What instances of old releases run without, so that an upgrade restarts none. Other code asks for a [`Behaviour`],
//! never for the [`Defaults`] of a release.

use crate::plan::Defaults;

/// Something that an instance gets without declaring it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Behaviour {
    /// An init is process 1.
    Init,
    /// Open files and `/dev/shm` are limited according to its memory.
    ScaledLimits,
    /// It sees its own control group.
    OwnCgroup,
    /// It may `ping`.
    Ping,
    /// Its `resolv.conf` is that of the node, not of the image.
    Resolver,
    /// A well-known daemon is stopped with the signal that it expects.
    DaemonStopSignal,
    /// Without a probe it is ready when it listens on all its ports or, without ports, has run for a while.
    ImplicitReadiness,
    /// Its specification has the number of its release, and what routes promise of its ports.
    ReleaseDetails,
}

impl Defaults {
    /// Whether instances under these defaults have a behaviour.
    pub fn has(self, behaviour: Behaviour) -> bool {
        let since = match behaviour {
            Behaviour::Init
            | Behaviour::ScaledLimits
            | Behaviour::OwnCgroup
            | Behaviour::Ping
            | Behaviour::Resolver
            | Behaviour::DaemonStopSignal
            | Behaviour::ImplicitReadiness
            | Behaviour::ReleaseDetails => Self::Second,
        };
        self >= since
    }

    /// Whether they are those that plans do not name.
    pub fn are_first(&self) -> bool {
        *self == Self::First
    }
}
