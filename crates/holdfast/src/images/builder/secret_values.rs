//! Gets the values of a build's secrets from its environment.

use crate::{
    failure::Failure,
    images::{agent_link::AgentLink, build_engine::failure, file_sync::Recipe},
    manifest::BuildSecret,
};
use holdfast_api::{
    SecretText,
    builds::{BuildCall, BuildJob},
    git::VALUES_OF_PREVIEWS,
};
use holdfast_types::SecretKey;
use std::collections::{BTreeMap, BTreeSet};

/// What the builds of one run get as secrets.
#[derive(Default)]
pub(super) struct SecretValues {
    pub(super) secrets: BTreeMap<SecretKey, SecretText>,
    /// The values that are plain variables of the environment. The output does not hide them.
    pub(super) variables: BTreeMap<SecretKey, String>,
}

impl SecretValues {
    /// Fails unless the environment has a value that is not empty for each name.
    pub(super) async fn fetch(
        agent: &AgentLink,
        job: &BuildJob,
        recipes: &[Recipe],
    ) -> Result<Self, Failure> {
        let mut values = Self::default();
        let mut secret_names = BTreeSet::new();
        let mut missing = Vec::new();
        for name in names(recipes)? {
            match job.variables.get(&name) {
                Some(Some(value)) => _ = values.variables.insert(name, value.clone()),
                Some(None) => _ = secret_names.insert(name),
                None => missing.push(name),
            }
        }

        let is_of_fork =
            job.checkout.as_ref().and_then(|checkout| checkout.pull).is_some_and(|pull| pull.is_fork);
        if is_of_fork && !(missing.is_empty() && secret_names.is_empty()) {
            missing.extend(secret_names);
            let needed = list(&missing);
            return Err(failure(format!(
                "it needs {needed}, and a pull request from a fork gets no secrets"
            )));
        }
        if !missing.is_empty() {
            return Err(failure(format!("it needs {}; {}", list(&missing), advice(job, &missing))));
        }

        if !secret_names.is_empty() {
            values.secrets = agent.ask_server(BuildCall::Secrets(secret_names)).await?;
        }
        let empty: Vec<SecretKey> =
            values.all().filter(|(_, value)| value.is_empty()).map(|(name, _)| name.clone()).collect();
        if !empty.is_empty() {
            let text =
                format!("it needs a value that is not empty for {}; {}", list(&empty), advice(job, &empty));
            return Err(failure(text));
        }
        Ok(values)
    }

    /// Each name with its value.
    pub(super) fn all(&self) -> impl Iterator<Item = (&SecretKey, &str)> {
        let secrets = self.secrets.iter().map(|(name, value)| (name, value.reveal()));
        secrets.chain(self.variables.iter().map(|(name, value)| (name, value.as_str())))
    }
}

/// The secrets of the environment that these builds name.
fn names(recipes: &[Recipe]) -> Result<BTreeSet<SecretKey>, Failure> {
    let mut names = BTreeSet::new();
    for (id, secret) in recipes.iter().flat_map(|recipe| &recipe.build.secrets) {
        if let BuildSecret::Env(name) = secret
            && let Ok(name) = name.parse::<SecretKey>()
        {
            names.insert(name);
        } else {
            return Err(failure(format!(
                "on the cluster, the build secret {id} must be a secret of the environment: set one with holdfast \
                 secrets set NAME, and write secrets.{id}.env = \"NAME\" (in a Compose file, environment: NAME)"
            )));
        }
    }
    Ok(names)
}

fn list(names: &[SecretKey]) -> String {
    let noun = if names.len() == 1 { "the secret" } else { "the secrets" };
    format!("{noun} {}", Vec::from_iter(names.iter().map(SecretKey::as_str)).join(", "))
}

/// How to set these names, of which there is at least one.
fn advice(job: &BuildJob, names: &[SecretKey]) -> String {
    let is_pull_request = job.checkout.as_ref().is_some_and(|checkout| checkout.pull.is_some());
    let env = if is_pull_request { VALUES_OF_PREVIEWS } else { job.env.as_str() };
    let how = if names.len() == 1 { "set it with" } else { "set each as in" };
    format!("{how}: holdfast secrets set {} --app {} --env {env}", names[0], job.app)
}
