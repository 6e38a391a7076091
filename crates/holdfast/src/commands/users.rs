//! `users`, `login` and `logout`

use super::{role_scopes::ScopeArgs, write_progress};
use crate::{
    args::Global,
    context::{
        Context,
        saved::{SavedContexts, saved_path},
    },
    failure::Failure,
    files, output, password,
};
use clap::{Args, Subcommand};
use holdfast_api::{
    ClientError, Code, GrantRequest, LoginRequest, Outcome, OwnTokenRequest, PasswordChange, PersonChange,
    PersonIdentity, PersonRequest, Problem, routes,
};
use holdfast_types::DurationMs;
use holdfast_types::{Name, RequestId};

#[derive(Debug, Subcommand)]
pub enum UsersVerb {
    /// List users
    List,
    /// Create a user; the password is prompted for, or read as one line from standard input
    ///
    /// Its role is on what --org, --app, --env, --namespace and --cluster name. Without them it is on your org and, in the
    /// first org, on the cluster.
    Create {
        name: Name,
        /// The role: owner, admin, operator, developer, viewer or auditor
        #[arg(long)]
        role: holdfast_api::TokenRole,
        #[command(flatten)]
        on: ScopeArgs,
        /// Create the user without a password, to log in only through a linked login provider
        #[arg(long)]
        no_password: bool,
    },
    /// Give a user a role on an org, an app, an environment, a namespace or the cluster
    Grant {
        name: Name,
        /// The role: owner, admin, operator, developer, viewer or auditor
        #[arg(long)]
        role: holdfast_api::TokenRole,
        #[command(flatten)]
        on: ScopeArgs,
    },
    /// Take away a user's role on an org, an app, an environment, a namespace or the cluster
    Revoke {
        name: Name,
        #[command(flatten)]
        on: ScopeArgs,
    },
    /// Link a user to an identity of a login provider
    Link {
        name: Name,
        /// The issuer URL of the provider, exactly as the provider reports it
        #[arg(long, value_name = "URL")]
        issuer: String,
        /// The subject of the identity; users who log in without a link are shown theirs
        #[arg(long, value_name = "TEXT")]
        subject: String,
    },
    /// Unlink a user from its login provider; the sessions opened through it and their tokens end
    Unlink { name: Name },
    /// Change the role or password of a user; sessions and tokens of the old password end
    Set {
        name: Name,
        /// The new role: owner, admin, operator, developer, viewer or auditor
        #[arg(long)]
        role: Option<holdfast_api::TokenRole>,
        /// Prompt for a new password, or read it as one line from standard input
        #[arg(long)]
        password: bool,
    },
    /// Delete a user with its sessions and tokens
    Delete { name: Name },
    /// Change your own password; your sessions and tokens end. Both passwords are prompted for, or read as two lines
    /// from standard input
    Password,
}

#[derive(Debug, Args)]
pub struct LoginArgs {
    /// The user; the password is prompted for, or read as one line from standard input
    pub name: Name,
    /// The role of the token [default: the role of the user]
    #[arg(long)]
    pub role: Option<holdfast_api::TokenRole>,
    /// The name of the token
    #[arg(long, default_value = "login", value_name = "NAME")]
    pub token_name: Name,
    /// The lifetime of the token
    #[arg(long, default_value = "12h", value_name = "DURATION")]
    pub expires_in: DurationMs,
    /// Replace the saved token, which may be the only copy
    #[arg(long)]
    pub replace: bool,
}

/// Lists, adds, changes, removes.
pub async fn run(context: &Context, global: &Global, verb: Option<UsersVerb>) -> Result<(), Failure> {
    let done = match verb.unwrap_or(UsersVerb::List) {
        UsersVerb::List => return context.list(routes::MEMBERS, &[]).await,
        UsersVerb::Create { name, role, on, no_password } => {
            let on = on.typed(context, global).await?;
            let prompted = (!no_password).then(|| password::ask_new(&format!("password of {name}: ")));
            let password = prompted.transpose()?;
            let request = PersonRequest { name, role, on, password };
            context.write(routes::MEMBER_ADD, &[], &request).await?
        }
        UsersVerb::Set { name, role, password } => {
            if role.is_none() && !password {
                let what = "nothing to change: pass --role or --password";
                return Err(Failure::usage(what, format!("holdfast users set {name} --password")));
            }
            let prompted = password.then(|| password::ask_new(&format!("new password of {name}: ")));
            let change = PersonChange { role, password: prompted.transpose()? };
            context.write(routes::MEMBER_SET, &[&name], &change).await?
        }
        UsersVerb::Grant { name, role, on } => {
            let request = GrantRequest { role: Some(role), on: on.required(context, global).await? };
            context.write(routes::MEMBER_GRANT, &[&name], &request).await?
        }
        UsersVerb::Revoke { name, on } => {
            let request = GrantRequest { role: None, on: on.required(context, global).await? };
            context.write(routes::MEMBER_GRANT, &[&name], &request).await?
        }
        UsersVerb::Delete { name } => context.write(routes::MEMBER_REMOVE, &[&name], &()).await?,
        UsersVerb::Link { name, issuer, subject } => {
            let identity = PersonIdentity { issuer, subject };
            context.write(routes::MEMBER_LINK, &[&name], &identity).await?
        }
        UsersVerb::Unlink { name } => context.write(routes::MEMBER_UNLINK, &[&name], &()).await?,
        UsersVerb::Password => {
            let current = password::ask("current password: ")?;
            let change = PasswordChange { current, password: password::ask_new("new password: ")? };
            let done = context.write(routes::OWN_PASSWORD, &[], &change).await?;
            context.form.note("your sessions and tokens were revoked; next: holdfast login NAME --replace");
            done
        }
    };
    write_progress::print_receipt(context, done).await
}

/// Asks for the password, makes a token of the member's own, and saves it for the commands that follow.
/// The session it takes for that ends at once.
pub async fn login(context: &Context, global: &Global, args: LoginArgs) -> Result<(), Failure> {
    let Some(path) = saved_path() else {
        let hint = "name a file with HOLDFAST_CONFIG";
        return Err(Failure::usage("no config file to save the token in", hint));
    };
    let mut saved = SavedContexts::load(Some(&path))?;
    saved.choose(global)?;
    if saved.token.is_some() && saved.servers().join(",") != context.servers() {
        saved.begin(saved.name_for(&context.servers()));
    }
    if saved.token.is_some() && !args.replace {
        let what = format!("{} has a token already, which may be the only copy", path.display());
        let hint = format!(
            "holdfast logout, another file in HOLDFAST_CONFIG, or: holdfast login {} --replace",
            args.name
        );
        return Err(Failure::usage(what, hint));
    }
    let password = password::ask(&format!("password of {}: ", args.name))?;
    let request = LoginRequest { name: args.name.to_string(), password };
    // Identifies this client, so that failed logins of others do not lock it out.
    let known = path.with_extension("device");
    let servers = context.servers();
    let device = std::fs::read_to_string(&known).unwrap_or_default();
    let device = device.split_once('\n').filter(|(of, _)| *of == servers).map(|(_, device)| device);
    let session = context.client.login(&request, device).await.map_err(Failure::of_read)?;
    if let Some(device) = &session.device
        && let Err(error) = files::replace_private(&known, &format!("{servers}\n{device}"))
    {
        output::note(&format!("{} cannot be written: {error}", known.display()));
    }
    let token = OwnTokenRequest { name: args.token_name, role: args.role, expires_in: args.expires_in };
    let id = context.intent();
    let made = session.create_token(id, &token).await;
    let who = session.answer.clone();
    let ended = session.logout().await;
    if let Err(error) = ended {
        output::note(&format!("the session is still open until it expires: {error}"));
    }
    let receipt = made.map_err(|error| token_failure(&error, id, &args.name))?;
    let Some(secret) = receipt.result.secret else {
        let what = format!("request {id} already created a token; its secret was only in the first response");
        let failed = Problem::new(Code::Conflict, what).with_outcome(Outcome::Executed).with_request(id);
        return Err(failed.with_hint(format!("holdfast login {} (without --request-id)", args.name)).into());
    };
    saved.server = Some(context.servers());
    saved.token = Some(secret);
    saved.org = saved.org.or(who.org.clone().filter(|org| *org != context.org));
    saved.save(&path).map_err(|error| {
        let what = format!("the token cannot be saved in {}: {error}", path.display());
        Failure::usage(what, "name another file with HOLDFAST_CONFIG and log in again")
    })?;
    context.form.print(&who, || {
        output::line(&format!("{} is logged in as {} until the token expires", who.name, who.role))
    });
    Ok(())
}

/// There was no answer with a token. If one was created, its secret is lost, and it expires.
fn token_failure(error: &ClientError, id: RequestId, name: &Name) -> Failure {
    match error {
        ClientError::Unknown { .. } | ClientError::BadAnswer { .. } => {
            let what = format!("{error}; a token may have been created, but its secret was not received");
            Problem::new(Code::UnknownOutcome, what)
                .with_request(id)
                .with_hint(format!("holdfast login {name} (the other token, if there is one, will expire)"))
                .into()
        }
        ClientError::Problem(problem) => Failure::of_write(problem.clone()),
        ClientError::NotSent { .. } => Failure::not_executed(error, id),
    }
}

/// Revokes the current token and forgets it.
pub async fn logout(context: &Context, global: &Global) -> Result<(), Failure> {
    let who = context.read(routes::WHOAMI, &[]).await?;
    let Some(token) = who.token else {
        return Err(Failure::usage("there is no token to revoke", "holdfast whoami"));
    };
    let done = context.write(routes::OWN_TOKEN_REVOKE, &[&token], &()).await?;
    if let Some(path) = saved_path() {
        let mut saved = SavedContexts::load(Some(&path))?;
        let before = saved.name();
        let _ = saved.choose(global)?;
        saved.token = None;
        saved.select(&before)?;
        saved.save(&path).map_err(|error| {
            let what = format!("the token is revoked, but is still saved in {}: {error}", path.display());
            Failure::usage(what, format!("rm {}", path.display()))
        })?;
    }
    write_progress::print_receipt(context, done).await
}
