//! The scope of a role, for `tokens` and `users`.

use crate::{args::Global, context::Context, failure::Failure};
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
    /// The scopes that were typed. Variables, the saved context and the manifest add none.
    pub async fn typed(self, context: &Context, global: &Global) -> Result<Vec<RoleScope>, Failure> {
        let typed = global.typed.clone();
        let mut scopes = Vec::from_iter(self.cluster.then_some(RoleScope::Cluster));
        if typed.app.is_none() && typed.env.is_some() {
            return Err(Failure::usage("a role on an environment needs its app", "add --app NAME"));
        }
        if self.previews && (typed.app.is_none() || typed.env.is_some()) {
            return Err(Failure::usage(
                "a role on previews is on all previews of one app",
                "use --app NAME --previews, without --env",
            ));
        }
        if typed.app.is_none() && self.namespace.is_empty() {
            // HOLDFAST_ORG must not look as if it had limited the role.
            if typed.org.is_none() && global.org.is_some() && !self.cluster {
                own_org(context).await?;
            }
            scopes.extend(typed.org.map(RoleScope::Org));
            return Ok(scopes);
        }
        let org = match typed.org {
            Some(org) => org,
            None => own_org(context).await?,
        };
        scopes.extend(typed.app.map(|app| match typed.env {
            Some(env) => RoleScope::Env(org.clone(), app, env),
            None if self.previews => RoleScope::Previews(org.clone(), app),
            None => RoleScope::App(org.clone(), app),
        }));
        scopes.extend(self.namespace.into_iter().map(|path| RoleScope::Namespace(org.clone(), path)));
        Ok(scopes)
    }

    /// The same, if there must be one.
    pub async fn required(self, context: &Context, global: &Global) -> Result<Vec<RoleScope>, Failure> {
        let scopes = Some(self.typed(context, global).await?).filter(|scopes| !scopes.is_empty());
        let hint = "add --org, --app, --app with --env or --previews, --namespace or --cluster";
        scopes.ok_or_else(|| Failure::usage("name the scope of the role", hint))
    }
}

/// The org of the context, if the caller belongs to it.
async fn own_org(context: &Context) -> Result<Name, Failure> {
    let own = context.read(routes::WHOAMI, &[]).await?.org.filter(|own| *own == context.org);
    own.ok_or_else(|| {
        let what = format!("you do not belong to the org {}, so the role's org must be typed", context.org);
        Failure::usage(what, "add --org NAME")
    })
}
