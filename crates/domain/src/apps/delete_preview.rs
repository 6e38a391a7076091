//! What is shown before an app or an environment is deleted.

use crate::{
    confirmation::Content,
    state::{Environment, State},
};
use holdfast_types::{AppId, DeployId, EnvId};

impl Content {
    /// Lists what an environment declares, serves, routes and stores.
    pub fn of_env(state: &State, id: EnvId) -> Self {
        let mut content = Self::default();
        if let Some(env) = state.envs.get(&id) {
            content.add_env(state, "", id, env);
        }
        content
    }

    /// The same of every environment of an app.
    pub fn of_app(state: &State, app: AppId) -> Self {
        let mut content = Self::default();
        for (id, env) in environments(state, app) {
            content.add_env(state, &format!("{} ", env.name), id, env);
        }
        content
    }

    fn add_env(&mut self, state: &State, before: &str, id: EnvId, env: &Environment) {
        let mut add = |name: &str, value: String| self.add(format!("{before}{name}"), value);
        add("newest deploy", env.latest.map_or("none".into(), |deploy| deploy_text(state, deploy)));
        add("serves", env.serving.map_or("nothing".into(), |deploy| deploy_text(state, deploy)));
        if let Some(bundle) = state.secrets.bundles.get(&id) {
            let count = bundle.current().map_or(0, |version| version.values.len());
            add("secrets", format!("{count}, in version {}", bundle.newest()));
        }
        let routes: Vec<String> = state.routes_of(id).map(|(_, route)| route.matches.to_string()).collect();
        add("routes", if routes.is_empty() { "none".into() } else { routes.join(", ") });
        for (process, replicas) in state.wanted(env) {
            add(&format!("instances of {process}"), replicas.to_string());
        }
        self.add_volumes(state, before, id);
    }
}

/// The environments of an app that are not deleted.
pub(crate) fn environments(state: &State, app: AppId) -> impl Iterator<Item = (EnvId, &Environment)> {
    let of_app = state.envs.iter().filter(move |(id, env)| env.app == app && !state.is_deleted(**id));
    of_app.map(|(id, env)| (*id, env.as_ref()))
}

fn deploy_text(state: &State, id: DeployId) -> String {
    let release = state.deploys.get(&id).and_then(|deploy| state.releases.get(&deploy.release));
    match release {
        Some(release) => format!("{id} of release {}", release.number),
        None => id.to_string(),
    }
}
