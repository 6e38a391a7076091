//! `users`

use super::{role_scopes::ScopeArgs, second_factor, short_ids::IdArg, tokens_whoami, write_progress};
use crate::{
    args::{Global, declarations::Uses},
    context::Context,
    failure::Failure,
    password, prompt,
};
use clap::Subcommand;
use holdfast_api::{
    GrantRequest, PasswordChange, PersonChange, PersonIdentity, PersonRemoval, PersonRequest, TokenRole,
    routes,
};
use holdfast_os::{Clock as _, SystemClock};
use holdfast_types::{Name, TokenId};

#[derive(Debug, Subcommand)]
pub enum UsersVerb {
    /// List users
    #[command(add = Uses::READ)]
    List,
    /// Create a user; the password is prompted for, or read as one line from standard input
    ///
    /// Its role is on what --org, --app, --env, --namespace and --cluster name. Without them it is on your org and, in the
    /// first org, on the cluster.
    #[command(add = Uses::WRITE | Uses::ENV)]
    Create {
        /// The name of the user
        name: Name,
        /// The role: owner, admin, operator, developer, viewer, auditor or visitor
        #[arg(long)]
        role: holdfast_api::TokenRole,
        #[command(flatten)]
        on: ScopeArgs,
        /// Create the user without a password, to log in only through a linked login provider
        #[arg(long)]
        no_password: bool,
    },
    /// Give a user a role on an org, an app, an environment, a namespace or the cluster
    ///
    /// A password, link or token of the user ends if it was set by someone who could not give this role. The command says
    /// what has ended, and how the user logs in again.
    #[command(add = Uses::WRITE | Uses::ENV)]
    Grant {
        /// The name of the user
        name: Name,
        /// The role: owner, admin, operator, developer, viewer, auditor or visitor
        #[arg(long)]
        role: holdfast_api::TokenRole,
        #[command(flatten)]
        on: ScopeArgs,
    },
    /// Take away a user's role on an org, an app, an environment, a namespace or the cluster
    #[command(add = Uses::WRITE | Uses::ENV)]
    Revoke {
        /// The name of the user
        name: Name,
        #[command(flatten)]
        on: ScopeArgs,
    },
    /// Link a user to an identity of a login provider
    #[command(add = Uses::WRITE)]
    Link {
        /// The name of the user
        name: Name,
        /// The issuer URL of the provider, exactly as the provider reports it
        #[arg(long, value_name = "URL")]
        issuer: String,
        /// The subject of the identity; users who log in without a link are shown theirs
        #[arg(long, value_name = "TEXT")]
        subject: String,
    },
    /// Unlink a user from its login provider; the sessions opened through it and their tokens end
    #[command(add = Uses::WRITE)]
    Unlink {
        /// The name of the user
        name: Name,
    },
    /// Change the role or password of a user; sessions and tokens of the old password end
    #[command(add = Uses::WRITE)]
    Set {
        /// The name of the user
        name: Name,
        /// The new role: owner, admin, operator, developer, viewer, auditor or visitor
        #[arg(long)]
        role: Option<holdfast_api::TokenRole>,
        /// Prompt for a new password, or read it as one line from standard input
        #[arg(long)]
        password: bool,
    },
    /// Delete a user with its sessions, its tokens, and the tokens that it has made
    ///
    /// On a terminal it asks whether to keep each service token that the user has made.
    #[command(add = Uses::WRITE)]
    Delete {
        /// The name of the user
        name: Name,
        /// Keep the token with this name or id working; the deleted user may still know its secret. Can be repeated
        #[arg(long, value_name = "TOKEN")]
        hand_over: Vec<String>,
        /// The user with whom the kept tokens end from now on. Default: you
        #[arg(long, value_name = "USER")]
        to: Option<Name>,
    },
    /// Change your own password; your sessions and tokens end. Both passwords are prompted for, or read as two lines
    /// from standard input
    #[command(add = Uses::WRITE)]
    Password,
    /// Manage second factors; to set up your own, run `holdfast login NAME --enrol`
    SecondFactor {
        #[command(subcommand)]
        verb: second_factor::SecondFactorVerb,
    },
}

/// Runs a subcommand of `users`.
pub async fn run(context: &Context, global: &Global, verb: Option<UsersVerb>) -> Result<(), Failure> {
    let done = match verb.unwrap_or(UsersVerb::List) {
        UsersVerb::List => return context.list(routes::MEMBERS, &[]).await,
        UsersVerb::Create { name, role, on: scope_args, no_password } => {
            let scopes = scope_args.given_scopes(context, global).await?;
            let password =
                if no_password { None } else { Some(password::ask_new(&format!("password of {name}: "))?) };
            let request = PersonRequest { name, role, on: scopes, password };
            context.write(routes::MEMBER_ADD, &[], &request).await?
        }
        UsersVerb::Set { name, role, password: sets_password } => {
            if role.is_none() && !sets_password {
                let what = "nothing to change: pass --role or --password";
                return Err(Failure::usage(what, format!("holdfast users set {name} --password")));
            }
            let mut change = PersonChange { role, password: None };
            if sets_password {
                change.password = Some(password::ask_new(&format!("new password of {name}: "))?);
            }
            context.write(routes::MEMBER_SET, &[&name], &change).await?
        }

        UsersVerb::Grant { name, role, on } => {
            let request = GrantRequest { role: Some(role), on: on.required_scopes(context, global).await? };
            let done = context.write(routes::MEMBER_GRANT, &[&name], &request).await?;
            if role != TokenRole::Visitor {
                context.form.note(&format!(
                    "Earlier logins do not gain the role. To use it, {name} logs in again: holdfast login {name} --replace"
                ));
            }
            done
        }
        UsersVerb::Revoke { name, on } => {
            // Granting no role removes the role that the user has in these scopes.
            let request = GrantRequest { role: None, on: on.required_scopes(context, global).await? };
            context.write(routes::MEMBER_GRANT, &[&name], &request).await?
        }
        UsersVerb::Delete { name, hand_over, to } => {
            let hand_over = tokens_to_keep(context, &name, hand_over).await?;
            if hand_over.is_empty() {
                context.write(routes::MEMBER_REMOVE, &[&name], &()).await?
            } else {
                context.write(routes::MEMBER_REMOVAL, &[&name], &PersonRemoval { hand_over, to }).await?
            }
        }

        UsersVerb::Link { name, issuer, subject } => {
            let identity = PersonIdentity { issuer, subject };
            context.write(routes::MEMBER_LINK, &[&name], &identity).await?
        }
        UsersVerb::Unlink { name } => context.write(routes::MEMBER_UNLINK, &[&name], &()).await?,
        UsersVerb::SecondFactor { verb } => return second_factor::run(context, verb).await,
        UsersVerb::Password => {
            let current = password::ask("current password: ")?;
            let change = PasswordChange { current, password: password::ask_new("new password: ")? };
            let done = context.write(routes::OWN_PASSWORD, &[], &change).await?;
            context.form.note(
                "Your sessions and tokens were revoked. Log in again with: holdfast login NAME --replace",
            );
            done
        }
    };
    write_progress::print_receipt(context, done).await
}

/// The tokens that `--hand-over` names. Without that flag, a terminal is asked about each service token of the user.
async fn tokens_to_keep(context: &Context, user: &Name, named: Vec<String>) -> Result<Vec<TokenId>, Failure> {
    let mut kept = Vec::new();
    for token in named {
        kept.push(token_of(context, user, &token).await?);
    }
    if !kept.is_empty() || !prompt::has_terminal() {
        return Ok(kept);
    }

    let now = SystemClock.now();
    for token in context.rows(routes::TOKENS, &[]).await? {
        if token.scopes.is_none() || !token.ends_with(user, now) {
            continue;
        }
        let question = format!(
            "{user} has made the service token {} ({}), and may know its secret. Keep it working? [y/N] ",
            token.name, token.role
        );
        if matches!(prompt::ask(&question)?.to_ascii_lowercase().as_str(), "y" | "yes") {
            kept.push(token.id);
        }
    }
    Ok(kept)
}

/// The token with this id, or the only one with this name that ends with the user.
async fn token_of(context: &Context, user: &Name, text: &str) -> Result<TokenId, Failure> {
    if let Ok(id) = text.parse::<IdArg<TokenId>>() {
        return tokens_whoami::whole_id(context, id).await;
    }

    let mut tokens = context.rows(routes::TOKENS, &[]).await?;
    tokens.retain(|token| token.name.as_str() == text && token.ends_with(user, SystemClock.now()));
    match tokens.as_slice() {
        [token] => Ok(token.id),
        _ => {
            let problem =
                format!("{user} has made {} valid tokens of that name; name one by its id", tokens.len());
            Err(Failure::usage(problem, "holdfast tokens"))
        }
    }
}
