//! The scope of a role, for `tokens` and `users`.

use crate::{
    args::{Global, TypedScope},
    context::Context,
    failure::Failure,
};
use clap::Args;
use holdfast_api::routes;
use holdfast_types::{Name, NamespacePath, RoleScope};

/// Scopes besides the one of `--org`, `--app` and `--env`.
#[derive(Debug, Args)]
pub struct ScopeArgs {
    /// The role is on the cluster: nodes, servers, keys, orgs and their quotas
    #[arg(long)]
    cluster: bool,
    /// The role is only on the previews of --app, and may create them
    #[arg(long)]
    previews: bool,
    /// The role is on this configuration namespace and those below it. Can be repeated
    #[arg(long, value_name = "PATH")]
    namespace: Vec<NamespacePath>,
}

impl ScopeArgs {
    /// Returns the scopes of a role, as given by flags on the command line.
    ///
    /// An org, app or environment that comes from an environment variable, the saved context or the manifest does not
    /// become a scope.
    pub async fn given_scopes(self, context: &Context, global: &Global) -> Result<Vec<RoleScope>, Failure> {
        let TypedScope { org, app, env } = global.typed.clone();
        if app.is_none() && env.is_some() {
            return Err(Failure::usage("a role on an environment needs its app", "add --app NAME"));
        }
        let names_whole_app = app.is_some() && env.is_none();
        if self.previews && !names_whole_app {
            return Err(Failure::usage(
                "a role on previews is on all previews of one app",
                "use --app NAME --previews, without --env",
            ));
        }

        let mut scopes = Vec::new();
        if self.cluster {
            scopes.push(RoleScope::Cluster);
        }

        let has_narrower_scope = app.is_some() || !self.namespace.is_empty();
        if !has_narrower_scope {
            if let Some(org) = org {
                scopes.push(RoleScope::Org(org));
            } else if global.org.is_some() && !self.cluster {
                // The org comes from HOLDFAST_ORG and not from `--org`, so it does not become a scope. The user may
                // still expect the role to apply there, so fail unless it is the user's own org.
                require_own_org(context).await?;
            }
            return Ok(scopes);
        }

        let org = match org {
            Some(org) => org,
            None => require_own_org(context).await?,
        };
        match (app, env) {
            (Some(app), Some(env)) => scopes.push(RoleScope::Env(org.clone(), app, env)),
            (Some(app), None) if self.previews => scopes.push(RoleScope::Previews(org.clone(), app)),
            (Some(app), None) => scopes.push(RoleScope::App(org.clone(), app)),
            (None, _) => {}
        }
        for path in self.namespace {
            scopes.push(RoleScope::Namespace(org.clone(), path));
        }
        Ok(scopes)
    }

    /// Returns the scopes that the command line names, and fails if it names none.
    pub async fn required_scopes(
        self,
        context: &Context,
        global: &Global,
    ) -> Result<Vec<RoleScope>, Failure> {
        let scopes = self.given_scopes(context, global).await?;
        if scopes.is_empty() {
            let hint = "add --org, --app, --app with --env or --previews, --namespace or --cluster";
            return Err(Failure::usage("name the scope of the role", hint));
        }
        Ok(scopes)
    }
}

/// Returns the org of the context. Fails if the user does not belong to it.
async fn require_own_org(context: &Context) -> Result<Name, Failure> {
    let own = context.read(routes::WHOAMI, &[]).await?.org.filter(|own| *own == context.org);
    own.ok_or_else(|| {
        let what = format!("you do not belong to the org {}, so the role's org must be typed", context.org);
        Failure::usage(what, "add --org NAME")
    })
}
