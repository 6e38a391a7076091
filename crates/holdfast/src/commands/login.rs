//! `login` and `logout`: get a token with a name and a password, and save or revoke it.

use crate::{
    args::Global,
    commands::{second_factor, write_progress},
    context::{
        Context,
        saved::{SavedContexts, saved_path},
    },
    failure::Failure,
    files, output, password,
};
use clap::Args;
use holdfast_api::{ClientError, Code, LoginRequest, Outcome, OwnTokenRequest, Problem, routes};
use holdfast_types::{DurationMs, Name, RequestId};
use std::path::Path;

#[derive(Debug, Args)]
pub struct LoginArgs {
    /// The user; the password and the code of a second factor are prompted for, or read as lines from standard input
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
    /// Set up a second factor with an authenticator app; this revokes your other tokens
    #[arg(long)]
    pub enrol: bool,
}

/// Asks for the password, creates a token for the user, and saves the token for later commands.
///
/// The password opens a session, which is used only to create the token and is then closed.
pub async fn login(context: &Context, global: &Global, args: LoginArgs) -> Result<(), Failure> {
    let Some(path) = saved_path() else {
        let hint = "name a file with HOLDFAST_CONFIG";
        return Err(Failure::usage("no config file to save the token in", hint));
    };
    let mut saved = SavedContexts::load(Some(&path))?;
    saved.select_context(global)?;

    // Start a new context for a login to another server, so that the saved token is not overwritten.
    let is_other_server = saved.servers().join(",") != context.servers();
    if saved.token.is_some() && is_other_server {
        let new_context_name = saved.name_for(&context.servers());
        saved.create_and_select(new_context_name);
    }

    // The context that is now selected may have a token too. Overwrite that only with `--replace`.
    if saved.token.is_some() && !args.replace {
        let what = format!("{} has a token already, which may be the only copy", path.display());
        let hint = format!(
            "holdfast logout, another file in HOLDFAST_CONFIG, or: holdfast login {} --replace",
            args.name
        );
        return Err(Failure::usage(what, hint));
    }

    let password = password::ask(&format!("password of {}: ", args.name))?;
    let request = LoginRequest::new(args.name.as_str(), password);

    // The device file identifies this client, so that failed logins from other clients do not lock it out.
    let device_file = path.with_extension("device");
    let servers = context.servers();
    let device = read_device(&device_file, &servers);
    let session = if args.enrol {
        second_factor::enrol(context, request, device.as_deref()).await?
    } else {
        second_factor::log_in(context, request, device.as_deref()).await?
    };
    if let Some(device) = &session.device
        && let Err(error) = files::replace_private(&device_file, &format!("{servers}\n{device}"))
    {
        output::note(&format!("{} cannot be written: {error}", device_file.display()));
    }

    // Close the session before checking the response, so that it is closed even if no token was created.
    let token_request =
        OwnTokenRequest { name: args.token_name, role: args.role, expires_in: args.expires_in };
    let id = context.write_request_id();
    let token_response = session.create_token(id, &token_request).await;
    let user = session.answer.clone();
    if let Err(error) = session.logout().await {
        output::note(&format!("the session is still open until it expires: {error}"));
    }

    let receipt = token_response.map_err(|error| token_failure(&error, id, &args.name))?;
    let Some(secret) = receipt.result.secret else {
        let what = format!("request {id} already created a token; its secret was only in the first response");
        let problem = Problem::new(Code::Conflict, what).with_outcome(Outcome::Executed).with_request(id);
        return Err(problem.with_hint(format!("holdfast login {} (without --request-id)", args.name)).into());
    };

    saved.server = Some(context.servers());
    saved.token = Some(secret);
    // If no org is saved yet, save the user's org, unless this command has selected that org anyway.
    if saved.org.is_none() {
        saved.org = user.org.clone().filter(|org| *org != context.org);
    }
    saved.save(&path).map_err(|error| {
        let what = format!("the token cannot be saved in {}: {error}", path.display());
        Failure::usage(what, "name another file with HOLDFAST_CONFIG and log in again")
    })?;

    context.form.print(&user, || {
        output::line(&format!("{} is logged in as {} until the token expires", user.name, user.role))
    });
    Ok(())
}

/// Reads the id of this device, if the file has one for these servers. Its first line names the servers.
fn read_device(file: &Path, servers: &str) -> Option<String> {
    let text = std::fs::read_to_string(file).ok()?;
    let (file_servers, device) = text.split_once('\n')?;
    if file_servers == servers { Some(device.to_owned()) } else { None }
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
        let _ = saved.select_context(global)?;
        saved.token = None;
        saved.select(&before)?;
        saved.save(&path).map_err(|error| {
            let what = format!("the token is revoked, but is still saved in {}: {error}", path.display());
            Failure::usage(what, format!("rm {}", path.display()))
        })?;
    }
    write_progress::print_receipt(context, done).await
}
