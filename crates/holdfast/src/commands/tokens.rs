//! `tokens` and `whoami`

use super::write_progress;
use crate::{args::Global, context::Context, failure::Failure, output};
use clap::Subcommand;
use holdfast_api::{TokenRequest, routes};
use holdfast_types::{DurationMs, Name, TokenId};

#[derive(Debug, Subcommand)]
pub enum TokensVerb {
    /// List tokens, without their secrets
    List,
    /// Create a token; its secret is printed only once
    Create {
        name: Name,
        /// The role: owner, admin, operator, developer, viewer or auditor
        #[arg(long)]
        role: holdfast_api::TokenRole,
        /// The lifetime of the token
        #[arg(long, default_value = "90d", value_name = "DURATION")]
        expires_in: DurationMs,
        /// Create a service principal, which can confirm the guarded actions that its scopes name
        #[arg(long)]
        service: bool,
        /// A scope of the service principal, as in confirm:cluster.promote; can be repeated
        #[arg(long, value_name = "SCOPE")]
        scope: Vec<String>,
    },
    /// Revoke a token
    Revoke {
        // Not `token`: that is the global argument with the secret.
        #[arg(id = "token_id", value_name = "TOKEN")]
        token: TokenId,
    },
}

/// Lists, makes, revokes.
pub async fn run(context: &Context, global: &Global, verb: Option<TokensVerb>) -> Result<(), Failure> {
    let done = match verb.unwrap_or(TokensVerb::List) {
        TokensVerb::List => return context.list(routes::TOKENS, &[]).await,
        TokensVerb::Create { name, role, expires_in, service, scope } => {
            // Only an org of this command line limits the token, not that of the saved context.
            let scopes = (service || !scope.is_empty()).then_some(scope);
            let request = TokenRequest { name, role, org: global.org.clone(), expires_in, scopes };
            context.write(routes::TOKEN_CREATE, &[], &request).await?
        }
        TokensVerb::Revoke { token } => context.write(routes::TOKEN_REVOKE, &[&token], &()).await?,
    };
    write_progress::print_receipt(context, done).await
}

/// Who the token is.
pub async fn whoami(context: &Context) -> Result<(), Failure> {
    let answer = context.read(routes::WHOAMI, &[]).await?;
    context.form.print(&answer, || {
        let org = answer.org.as_ref().map_or_else(|| "every org".to_owned(), ToString::to_string);
        let expires = answer.expires.map_or_else(|| "it is revoked".to_owned(), output::time);
        let name = answer.member.as_ref().map_or(String::new(), |name| format!(" ({name})"));
        output::line(&format!("{}{name} is {} of {org} until {expires}", answer.principal, answer.role));
    });
    Ok(())
}
