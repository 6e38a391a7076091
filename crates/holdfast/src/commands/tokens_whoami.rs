//! `tokens` and `whoami`

use super::{role_scopes::ScopeArgs, short_ids::IdArg, write_progress};
use crate::{
    args::{Global, declarations::Uses},
    context::Context,
    failure::Failure,
    output,
};
use clap::Subcommand;
use holdfast_api::{GrantRequest, RoleRow, TokenRequest, TokenRole, routes};
use holdfast_types::{DurationMs, Name, RoleScope, TokenId};

#[derive(Debug, Subcommand)]
pub enum TokensVerb {
    /// List tokens, without their secrets
    #[command(add = Uses::READ)]
    List,
    /// Create a token; its secret is printed only once
    ///
    /// Its role is on what --org, --app, --env, --previews, --namespace and --cluster name. Without them it is on your org
    /// and, in the first org, on the cluster.
    #[command(add = Uses::WRITE | Uses::ENV)]
    Create {
        /// The name of the new token
        name: Name,
        /// The role: owner, admin, operator, developer, viewer, auditor or visitor
        #[arg(long)]
        role: TokenRole,
        #[command(flatten)]
        on: ScopeArgs,
        /// The lifetime of the token
        #[arg(long, default_value = "90d", value_name = "DURATION")]
        expires_in: DurationMs,
        /// Create a service principal, which can confirm the guarded actions that its scopes name
        #[arg(long)]
        service: bool,
        /// A scope of the service principal, as in confirm:cluster.promote. Can be repeated
        #[arg(long, value_name = "SCOPE")]
        scope: Vec<String>,
    },
    /// Give a token a role on an org, an app, an environment, a namespace or the cluster
    ///
    /// The token's creator has seen its secret, so the token gets only roles that its creator could give.
    #[command(add = Uses::WRITE | Uses::ENV)]
    Grant {
        /// The id of the token, as `holdfast tokens list` shows it
        #[arg(id = "token_id", value_name = "TOKEN")]
        token: IdArg<TokenId>,
        /// The role: owner, admin, operator, developer, viewer, auditor or visitor
        #[arg(long)]
        role: TokenRole,
        #[command(flatten)]
        on: ScopeArgs,
    },
    /// Revoke a token
    #[command(add = Uses::WRITE)]
    Revoke {
        // Not `token`: that is the global argument with the secret.
        /// The id of the token, as `holdfast tokens list` shows it
        #[arg(id = "token_id", value_name = "TOKEN")]
        token: IdArg<TokenId>,
    },
}

/// Runs a subcommand of `tokens`.
pub async fn run(context: &Context, global: &Global, verb: Option<TokensVerb>) -> Result<(), Failure> {
    let done = match verb.unwrap_or(TokensVerb::List) {
        TokensVerb::List => return context.list(routes::TOKENS, &[]).await,
        TokensVerb::Create { name, role, on, expires_in, service, scope } => {
            let on = on.given_scopes(context, global).await?;
            let scopes = (service || !scope.is_empty()).then_some(scope);
            let request = TokenRequest { name, role, on, org: None, expires_in, scopes };
            context.write(routes::TOKEN_CREATE, &[], &request).await?
        }
        TokensVerb::Grant { token, role, on } => {
            let request = GrantRequest { role: Some(role), on: on.required_scopes(context, global).await? };
            let token = whole_id(context, token).await?;
            context.write(routes::TOKEN_GRANT, &[&token], &request).await?
        }
        TokensVerb::Revoke { token } => {
            let token = whole_id(context, token).await?;
            context.write(routes::TOKEN_REVOKE, &[&token], &()).await?
        }
    };
    write_progress::print_receipt(context, done).await
}

pub(super) async fn whole_id(context: &Context, token: IdArg<TokenId>) -> Result<TokenId, Failure> {
    let known = async { Ok(context.rows(routes::TOKENS, &[]).await?.iter().map(|row| row.id).collect()) };
    token.resolve("holdfast tokens", known).await
}

/// Prints whom the token belongs to, and what its roles allow.
pub async fn whoami(context: &Context) -> Result<(), Failure> {
    let answer = context.read(routes::WHOAMI, &[]).await?;
    context.form.print(&answer, || {
        let org = answer.org.as_ref().map_or_else(|| "every org".to_owned(), ToString::to_string);
        let expires = answer.expires.map_or_else(|| "it is revoked".to_owned(), output::time);
        let name = answer.member.as_ref().map_or(String::new(), |name| format!(" ({name})"));
        output::line(&format!("{}{name} is {} of {org} until {expires}", answer.principal, answer.role));
        for RoleRow { role, on } in &answer.roles {
            output::line(&format!("  {role} on {on}: {}", abilities(*role, on)));
        }
    });
    Ok(())
}

/// What a role allows on a scope.
const fn abilities(role: TokenRole, on: &RoleScope) -> &'static str {
    match (role, on) {
        (TokenRole::Owner, RoleScope::Cluster) => {
            "operate and add nodes and servers; manage orgs, users and tokens"
        }
        (TokenRole::Admin, RoleScope::Cluster) => "operate nodes and servers; manage orgs, users and tokens",
        (TokenRole::Operator, RoleScope::Cluster) => "operate nodes and servers, set quotas",
        (TokenRole::Auditor, RoleScope::Cluster) => "read nodes, servers, users, tokens and the audit log",
        (TokenRole::Developer | TokenRole::Viewer, RoleScope::Cluster) => "read the status of the servers",
        (TokenRole::Visitor, RoleScope::Cluster | RoleScope::Namespace(..)) => "nothing",
        (TokenRole::Visitor, _) => "visit the sites that have a login",
        (TokenRole::Owner | TokenRole::Admin, _) => "read, change, delete; manage users and tokens",
        (TokenRole::Operator, _) => "read, change, delete",
        (TokenRole::Developer, RoleScope::Previews(..)) => "create, read, change, delete",
        (TokenRole::Developer, _) => "read, change",
        (TokenRole::Viewer, _) => "read",
        (TokenRole::Auditor, _) => "read without logs; read users, tokens and the audit log",
    }
}
