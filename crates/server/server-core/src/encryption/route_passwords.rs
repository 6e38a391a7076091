//! Adds the hashes of routes' passwords to a plan that is about to be sent to an edge.
//!
//! They are made anew for each plan and stored on no server, so neither the log nor an answer to a user has one. Every
//! server makes the same hashes.

use super::{AssociatedData, KeyError, Keyring};
use base64::{Engine as _, engine::general_purpose::STANDARD_NO_PAD};
use holdfast_domain::State;
use holdfast_types::{
    EnvId, RouteId,
    manifest::{BasicAuth, PasswordHash},
    plan::EdgePlan,
};

impl Keyring {
    /// Why this server may be unable to add hashes and keys to the plan of an edge; `None` if it can, or if the plan needs
    /// none. It reads a missing master key again, at most once a second.
    pub async fn edge_plan_error(&self, state: &State) -> Option<KeyError> {
        let needs_key = state.routes.values().any(|route| {
            let is_in_maintenance = state.envs.get(&route.env).is_some_and(|env| env.maintenance.is_some());
            route.rules.basic_auth.is_some() || route.rules.login || is_in_maintenance
        });
        if !needs_key {
            return None;
        }
        self.current_error(state).await
    }

    /// Gives each route with `basic_auth` its hash. A route stays without one, and so is closed, if its secret is not set,
    /// is empty, or cannot be decrypted.
    pub fn hash_route_passwords(&self, state: &State, plan: &mut EdgePlan) {
        for (id, route) in &mut plan.routes {
            let Some(basic_auth) = &route.rules.basic_auth else { continue };
            match self.route_password(state, route.env, *id, basic_auth) {
                Ok(password) => route.password = password,
                Err(error) => {
                    tracing::error!(route = %id, %error, "closing a route whose password is sealed")
                }
            }
        }
    }

    fn route_password(
        &self,
        state: &State,
        env: EnvId,
        route: RouteId,
        basic_auth: &BasicAuth,
    ) -> Result<Option<PasswordHash>, KeyError> {
        let name = &basic_auth.secret;
        let Some(org) = state.org_of(env) else { return Ok(None) };
        let Some(bundle) = state.secrets.bundles.get(&env) else { return Ok(None) };
        let Some(value) = bundle.current().and_then(|current| current.values.get(name)) else {
            return Ok(None);
        };

        let master_keys = self.loaded_keys()?;
        let master_key = master_keys.require(bundle.key.by)?;
        let data_key = master_key.unwrap(Some(env), &bundle.key)?;
        let aad = AssociatedData::Secret { org, env, version: value.since, name };
        let text = data_key.open(&aad, &value.sealed)?;

        // A value from a file often ends with a line break, which no browser can send.
        let password = text.trim_end_matches(['\r', '\n']);
        if password.is_empty() {
            return Ok(None);
        }

        let salt = data_key.derive("route password", &format!("{route} {}", value.since));
        let credentials = STANDARD_NO_PAD.encode(format!("{}:{password}", basic_auth.user));
        Ok(Some(holdfast_os::hash_credentials(salt, credentials.as_bytes())))
    }
}
