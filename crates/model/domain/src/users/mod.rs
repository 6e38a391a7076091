//! Users: members of an org, their roles, passwords and identities.

pub(crate) mod decide;
pub mod second_factor;
pub(crate) mod state;

use crate::{ended_rights::HandOver, event::Role, state::Identity};
use holdfast_types::{Name, OrgId, PersonId};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UserCommand {
    /// `hash` is Argon2id over the password.
    Add { org: OrgId, name: Name, role: Role, hash: String },
    /// Gives a user another role, another password, or both.
    Set { person: PersonId, role: Option<Role>, hash: Option<String> },
    /// Removes a user. Its own tokens end with it, and so do those that it has made, unless they are handed over.
    Remove { person: PersonId, hand_over: HandOver },
    /// The user may log in as this identity of a provider, and as no other.
    Link { person: PersonId, identity: Identity },
    /// The user can no longer log in through a provider.
    Unlink { person: PersonId },
}
