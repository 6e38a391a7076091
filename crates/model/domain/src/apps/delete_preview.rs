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

    fn add_env(&mut self, state: &State, prefix: &str, id: EnvId, env: &Environment) {
        let newest = env.latest.map_or("none".into(), |deploy| deploy_text(state, deploy));
        let serving = env.serving.map_or("nothing".into(), |deploy| deploy_text(state, deploy));
        self.add(format!("{prefix}newest deploy"), newest);
        self.add(format!("{prefix}serves"), serving);

        if let Some(bundle) = state.secrets.bundles.get(&id) {
            let count = bundle.current().map_or(0, |version| version.values.len());
            self.add(format!("{prefix}secrets"), format!("{count}, in version {}", bundle.newest()));
        }

        let routes: Vec<String> = state.routes_of(id).map(|(_, route)| route.matches.to_string()).collect();
        let route_list = if routes.is_empty() { "none".into() } else { routes.join(", ") };
        self.add(format!("{prefix}routes"), route_list);

        for (process, replicas) in state.wanted(env) {
            self.add(format!("{prefix}instances of {process}"), replicas.to_string());
        }
        self.add_volumes(state, prefix, id);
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
