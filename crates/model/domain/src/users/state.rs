//! Users of an org, their identities, and the scopes of programs.

use crate::{
    event::{Envelope, Event, Role},
    state::{Granted, Origin, State},
};
use holdfast_types::{EventId, Name, OrgId, ParseError, PersonId, Timestamp, TokenId};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fmt, str::FromStr};

const SCOPE_CHARS: usize = 64;

/// A user. Removed users are remembered, because events refer to them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Person {
    /// The org it belongs to.
    pub org: OrgId,
    /// The name is unique among users that are not removed.
    pub name: Name,
    /// The highest role of the user.
    pub role: Role,
    /// The roles of the user on their scopes.
    pub granted: Granted,
    /// Argon2id over its password, with salt and parameters, as text; empty if it has none.
    pub hash: String,
    /// The event that last set its password, or enabled or reset its second factor. Sessions with an older one are closed.
    pub password: EventId,
    /// Who else may know the password.
    pub password_origin: Origin,
    /// The factor whose code a login by password needs too.
    pub second_factor: Option<super::second_factor::SecondFactor>,
    /// The identity with which it can log in through a provider.
    pub link: Option<Link>,
    /// The last event that replaced or removed its password or identity, or reset its second factor. A thief of those may have
    /// acted as the user before.
    pub logins_revoked: EventId,
    /// The event that last changed it.
    pub changed: EventId,
    /// The time of that event.
    pub changed_at: Timestamp,
    pub removed: Option<EventId>,
    /// The number of events about this user so far.
    pub sequence: u64,
}

impl Person {
    /// Whether it was not removed.
    pub const fn is_present(&self) -> bool {
        self.removed.is_none()
    }

    /// The scopes of the user, each with this role.
    pub fn with_role(&self, role: Role) -> crate::Roles {
        self.granted.roles.keys().map(|scope| (scope.clone(), role)).collect()
    }

    /// Whether a session is still valid that was opened with the password or identity set by this event.
    pub fn proves(&self, event: EventId) -> bool {
        let linked = self.link.as_ref().is_some_and(|link| link.event == event);
        self.is_present() && (self.password == event || linked)
    }
}

/// An identity of an OpenID provider. A subject is unique within its issuer and, by the standard, never
/// reassigned; names and addresses may be.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Identity {
    /// The provider's URL, as it says itself.
    pub issuer: String,
    /// The provider's id of the user.
    pub subject: String,
}

/// The identity that a person may log in as.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    pub identity: Identity,
    /// The event that linked it. Sessions with an older one are closed.
    pub event: EventId,
    /// Who chose the identity.
    pub origin: Origin,
}

/// What a service principal may do besides what its role lets it: `confirm:cluster.promote` lets it
/// confirm that one guarded act, `secrets:reveal` be shown secrets.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Scope(String);

impl Scope {
    /// The scope that lets one confirm an act, whose words are `cluster promote NAME`: the noun and the
    /// verb count, the target does not.
    pub fn of_act(act: &str) -> Self {
        let words: Vec<&str> = act.split_whitespace().take(2).collect();
        Self(format!("confirm:{}", words.join(".")))
    }

    /// Whether it lets one be shown secrets.
    pub fn reveals_secrets(&self) -> bool {
        self.0 == REVEAL
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The scope that lets one be shown secrets.
const REVEAL: &str = "secrets:reveal";

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<Scope> for String {
    fn from(scope: Scope) -> Self {
        scope.0
    }
}

impl TryFrom<String> for Scope {
    type Error = ParseError;

    fn try_from(text: String) -> Result<Self, ParseError> {
        text.parse()
    }
}

impl FromStr for Scope {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let act = text.strip_prefix("confirm:").and_then(|act| act.split_once('.'));
        match act {
            None if text == REVEAL => Ok(Self(text.to_owned())),
            Some((noun, verb)) if is_word(noun) && is_word(verb) && text.len() <= SCOPE_CHARS => {
                Ok(Self(text.to_owned()))
            }
            _ => Err(ParseError::new(
                "scope",
                text,
                "expected confirm:NOUN.VERB, as in confirm:cluster.promote, or secrets:reveal",
            )),
        }
    }
}

fn is_word(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|letter| letter.is_ascii_lowercase() || letter == '-')
}

/// The user or program that a token belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Holder {
    /// A member of the org, and it ends with that member.
    Person(PersonId),
    /// A program. It confirms the guarded acts that its scopes name, and no others.
    Service(BTreeSet<Scope>),
}

impl State {
    /// Applies an event that adds, changes or removes the user `id`.
    pub(crate) fn apply_person(&mut self, envelope: &Envelope, id: PersonId) {
        // Work out who set a new password or link. This reads the user's old credentials, so it has to come first.
        let origin = match &envelope.event {
            Event::UserAdded { hash, .. } | Event::UserPasswordChanged { hash, .. } if !hash.is_empty() => {
                self.origin_of(envelope.actor, Some(id))
            }
            Event::UserLinked { .. } => self.origin_of(envelope.actor, Some(id)),
            _ => Origin::default(),
        };

        if let Event::UserAdded { org, name, role, hash, .. } = envelope.event.clone() {
            self.person_names.insert(name.clone(), id);
            let person = Person {
                org,
                name,
                role,
                granted: Granted::new(self.default_roles(org, role), envelope.id),
                hash,
                password: envelope.id,
                password_origin: origin,
                second_factor: None,
                link: None,
                logins_revoked: EventId::ZERO,
                changed: envelope.id,
                changed_at: envelope.at,
                removed: None,
                sequence: envelope.sequence,
            };
            self.people.insert(id, person);
            return;
        }

        let Some(person) = self.people.get_mut(&id) else { return };
        person.changed = envelope.id;
        person.changed_at = envelope.at;
        person.sequence = envelope.sequence;

        match envelope.event.clone() {
            Event::UserRoleChanged { role, .. } => {
                person.granted.set(person.with_role(role), envelope.id);
                person.role = role;
            }
            Event::RolesSet { roles, .. } => {
                let highest_role = person.granted.set(roles, envelope.id);
                if let Some(highest_role) = highest_role {
                    person.role = highest_role;
                }
            }
            Event::UserPasswordChanged { hash, .. } => {
                person.hash = hash;
                person.password = envelope.id;
                person.logins_revoked = envelope.id;
                person.password_origin = origin;
            }
            Event::UserLinked { identity, .. } => {
                let link = Link { identity: identity.clone(), event: envelope.id, origin };
                let old_link = person.link.replace(link);
                if let Some(old_link) = old_link {
                    person.logins_revoked = envelope.id;
                    self.identities.remove(&old_link.identity);
                }
                self.identities.insert(identity, id);
            }
            Event::UserUnlinked { .. } => {
                person.logins_revoked = envelope.id;
                if let Some(link) = person.link.take() {
                    self.identities.remove(&link.identity);
                }
            }
            Event::UserRemoved { .. } => {
                person.removed = Some(envelope.id);
                person.hash.clear();
                person.second_factor = None;
                self.person_names.remove(&person.name);
                if let Some(link) = person.link.take() {
                    self.identities.remove(&link.identity);
                }
                self.invalidate_tokens_of(id);
            }
            _ => {}
        }
    }

    fn invalidate_tokens_of(&mut self, person: PersonId) {
        let holder = Some(Holder::Person(person));
        let tokens: Vec<TokenId> =
            self.tokens.iter().filter(|(_, token)| token.holder == holder).map(|(id, _)| *id).collect();
        for token in tokens {
            self.invalidate_token(token);
        }
    }
}
