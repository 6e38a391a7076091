//! The keys of visitors' tickets and of maintenance links. Both are derived from the cluster's data key, so every server
//! has the same ones and the log has none. Edges get only what verifies them.

use super::{DataKey, KeyError, Keyring};
use holdfast_domain::State;
use holdfast_os::visit_tickets::{TicketKey, hash_secret};
use holdfast_types::{EnvId, hex, plan::EdgePlan};

impl Keyring {
    /// The key that signs tickets.
    ///
    /// # Errors
    /// The master key is missing, or the cluster has no data key yet.
    pub fn ticket_key(&self, state: &State) -> Result<TicketKey, KeyError> {
        Ok(TicketKey::new(&self.cluster_key(state)?.derive("visit ticket", "")))
    }

    /// The key in the team's link to an environment; `None` unless that is in maintenance.
    ///
    /// # Errors
    /// As [`Self::ticket_key`].
    pub fn maintenance_key(&self, state: &State, env: EnvId) -> Result<Option<String>, KeyError> {
        let Some(maintenance) = state.envs.get(&env).and_then(|env| env.maintenance.as_ref()) else {
            return Ok(None);
        };
        let key =
            self.cluster_key(state)?.derive("maintenance link", &format!("{env} {}", maintenance.event));
        Ok(Some(hex::encode(&key[..16])))
    }

    /// Adds to a plan what verifies tickets and links. Without the keys, edges admit no session and no link.
    pub fn add_visitor_keys(&self, state: &State, plan: &mut EdgePlan) {
        if let Some(login) = &mut plan.login {
            match self.ticket_key(state) {
                Ok(key) => login.public_key = Some(key.public_key()),
                Err(error) => tracing::error!(%error, "closing the routes that have a login"),
            }
        }

        for (env, maintenance) in &mut plan.maintenance {
            match self.maintenance_key(state, *env) {
                Ok(key) => maintenance.key_hash = key.map(|key| hash_secret(key.as_bytes())),
                Err(error) => tracing::error!(%env, %error, "the link of a maintenance does not work"),
            }
        }
    }

    fn cluster_key(&self, state: &State) -> Result<DataKey, KeyError> {
        let Some(wrapped) = &state.secrets.own else {
            return Err(KeyError::NotNow("it is not in the log".into()));
        };
        self.loaded_keys()?.require(wrapped.by)?.unwrap(None, wrapped)
    }
}
