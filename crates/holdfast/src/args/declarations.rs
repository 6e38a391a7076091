//! What a command declares beside its clap definition: the global flags that it uses, and its place in the help.
//!
//! A declaration is attached with clap's `add`, as in `#[command(add = Uses::WRITE | Uses::ENV)]`. [`Uses`] and
//! [`Listing`] belong to a command. [`Mode`], [`ValueMode`] and [`Enables`] belong to one of its arguments.

use clap::{
    Arg,
    builder::{ArgExt, CommandExt},
};
use std::ops::BitOr;

/// A flag of [`Global`](super::Global).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GlobalFlag {
    Server,
    Context,
    Token,
    Org,
    App,
    Env,
    RequestId,
    Wait,
    NoWait,
    Timeout,
    Stale,
    Verbose,
    Wide,
    Json,
}

impl ArgExt for GlobalFlag {}

/// The set of global flags that a command uses. Its help lists only these, and it refuses the others.
///
/// Every command that can be run declares one, also if it has optional subcommands. A mere group of commands does not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Uses(u32);

impl CommandExt for Uses {}

impl Uses {
    /// No global flag at all.
    pub const NONE: Self = Self(0);
    /// The flags of a command that works on this machine.
    pub const LOCAL: Self = Self::NONE.with(GlobalFlag::Json);
    /// The flags that choose a server and a login.
    pub const CONNECTION: Self =
        Self::NONE.with(GlobalFlag::Server).with(GlobalFlag::Context).with(GlobalFlag::Token);
    /// The flags of a command that asks a server.
    pub const SERVER: Self =
        Self::CONNECTION.with(GlobalFlag::Timeout).with(GlobalFlag::Json).with(GlobalFlag::Verbose);
    /// The flags of a command that reads from a server.
    pub const READ: Self = Self::SERVER.with(GlobalFlag::Wide).with(GlobalFlag::Stale);
    /// The flags of a command that sends a write to a server.
    pub const WRITE: Self = Self::SERVER.with(GlobalFlag::RequestId);
    /// The flags of a command that can wait for what it has started.
    pub const WAIT: Self = Self::NONE.with(GlobalFlag::Wait).with(GlobalFlag::NoWait);
    /// The flag that chooses an org.
    pub const ORG: Self = Self::NONE.with(GlobalFlag::Org);
    /// The flags that choose an app.
    pub const APP: Self = Self::ORG.with(GlobalFlag::App);
    /// The flags that choose an environment.
    pub const ENV: Self = Self::APP.with(GlobalFlag::Env);

    /// Whether `arg` is a global flag that is not in this set.
    pub fn excludes(self, arg: &Arg) -> bool {
        arg.get::<GlobalFlag>().is_some_and(|flag| !self.contains(*flag))
    }

    fn contains(self, flag: GlobalFlag) -> bool {
        self.with(flag) == self
    }

    const fn with(self, flag: GlobalFlag) -> Self {
        Self(self.0 | (1 << flag as u32))
    }
}

impl BitOr for Uses {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl BitOr<GlobalFlag> for Uses {
    type Output = Self;

    fn bitor(self, flag: GlobalFlag) -> Self {
        self.with(flag)
    }
}

/// Marks a flag with which its command uses other global flags, such as `--data-dir` of `cluster fence`.
#[derive(Clone, Copy, Debug)]
pub struct Mode(pub Uses);

impl ArgExt for Mode {}

/// Marks an argument with some of whose values its command uses other global flags, such as `ready` of `wait`.
#[derive(Clone, Copy, Debug)]
pub struct ValueMode {
    /// What an error calls a value of this mode. Returns `None` for the other values.
    pub label: fn(&str) -> Option<&'static str>,
    /// The global flags of the command in this mode.
    pub uses: Uses,
}

impl ArgExt for ValueMode {}

/// Marks a flag without which its command would ignore some other flags of its own. If several flags have the same
/// mark, one of them is enough.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Enables {
    /// The flags of an action that must be confirmed.
    Confirmation,
    /// The data directory of a command that otherwise asks a server.
    DataDir,
}

impl ArgExt for Enables {}

impl Enables {
    /// The long names of the flags that are enabled.
    pub fn flags(self) -> &'static [&'static str] {
        match self {
            Self::Confirmation => &["explain", "confirm", "reason"],
            Self::DataDir => &["data-dir"],
        }
    }
}

/// Where the help of the program lists a command. Every visible command at the top level declares one.
#[derive(Clone, Copy, Debug)]
pub struct Listing {
    /// The heading above the command.
    pub group: Group,
    /// Lower ranks come first in a group. Ranks are ten apart, so that a new command fits between two others.
    pub rank: u16,
    /// Whether `holdfast --help` lists the command too. That list must fit on one screen.
    pub is_daily: bool,
}

impl CommandExt for Listing {}

impl Listing {
    /// A command that only `holdfast help --all` lists.
    pub fn new(group: Group, rank: u16) -> Self {
        Self { group, rank, is_daily: false }
    }

    /// A command that `holdfast --help` lists too.
    pub fn daily(group: Group, rank: u16) -> Self {
        Self { group, rank, is_daily: true }
    }
}

/// A group of commands in the help.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Group {
    Deploy,
    Look,
    Change,
    AddressesAndData,
    Access,
    Operate,
    Roles,
    Program,
}

impl Group {
    /// All groups, in the order of the help.
    pub const ALL: [Self; 8] = [
        Self::Deploy,
        Self::Look,
        Self::Change,
        Self::AddressesAndData,
        Self::Access,
        Self::Operate,
        Self::Roles,
        Self::Program,
    ];

    /// The heading in `holdfast help --all`.
    pub fn heading(self) -> &'static str {
        match self {
            Self::Deploy => "Deploy apps",
            Self::Look => "Look at apps",
            Self::Change => "Change apps",
            Self::AddressesAndData => "Addresses and data",
            Self::Access => "Users and access",
            Self::Operate => "Operate servers",
            Self::Roles => "Run Holdfast on a machine",
            Self::Program => "This program",
        }
    }

    /// The heading in `holdfast --help`, if the group has daily commands.
    pub fn daily_heading(self) -> Option<&'static str> {
        match self {
            Self::Deploy => Some("Deploy an app"),
            Self::Look => Some("Look at it"),
            Self::Change => Some("Change it"),
            Self::AddressesAndData | Self::Access | Self::Operate | Self::Roles | Self::Program => None,
        }
    }
}
