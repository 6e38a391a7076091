//! Who may visit the routes that have a login, by the plan in effect ([`holdfast_types::visit`]).

use holdfast_os::visit_tickets::hash_secret;
use holdfast_types::{
    EnvId, HostName, RoleScope, Timestamp, hex,
    visit::{LoginEvents, LoginPlan, Visitor, VisitorId},
};
use hyper::header::HeaderValue;
use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

/// The visitors of one plan, indexed. The default admits no one.
#[derive(Debug, Default)]
pub struct Visitors {
    /// Where visitors log in.
    pub console: Option<HostName>,
    /// The key that verifies tickets.
    pub public_key: Option<[u8; 32]>,
    scopes: BTreeMap<EnvId, RoleScope>,
    by_id: HashMap<VisitorId, Arc<KnownVisitor>>,
    by_token_hash: HashMap<[u8; 32], VisitorId>,
}

/// A visitor, with the values of the headers that name it to apps.
#[derive(Debug)]
pub struct KnownVisitor {
    pub planned: Visitor,
    pub name: HeaderValue,
    pub identity: HeaderValue,
}

impl Visitors {
    pub fn of(plan: &LoginPlan) -> Self {
        let mut visitors = Self {
            console: plan.console.clone(),
            public_key: plan.public_key,
            scopes: plan.envs.clone(),
            ..Self::default()
        };

        for planned in &plan.visitors {
            let Ok(name) = HeaderValue::from_str(&planned.name) else { continue };
            let identity = HeaderValue::from_str(&planned.identity.to_string()).expect("an id is plain text");
            if let Some(hash) = planned.token_hash.as_deref().and_then(hex::decode) {
                visitors.by_token_hash.insert(hash, planned.id);
            }
            visitors
                .by_id
                .insert(planned.id, Arc::new(KnownVisitor { planned: planned.clone(), name, identity }));
        }
        visitors
    }

    /// The token for visiting that has this secret, whatever it may visit.
    pub fn token(&self, secret: &[u8]) -> Option<VisitorId> {
        if self.by_token_hash.is_empty() {
            return None;
        }
        self.by_token_hash.get(&hash_secret(secret)).copied()
    }

    /// A visitor, if it may visit an environment now after this login.
    pub fn admitted(
        &self,
        id: VisitorId,
        login: LoginEvents,
        env: EnvId,
        now: Timestamp,
    ) -> Option<&Arc<KnownVisitor>> {
        let scope = self.scopes.get(&env)?;
        self.by_id.get(&id).filter(|visitor| visitor.planned.may_visit(scope, login, now))
    }
}
