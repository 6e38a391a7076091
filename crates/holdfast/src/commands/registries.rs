//! `registries`

use super::write_progress;
use crate::{args::declarations::Uses, context::Context, failure::Failure, password};
use clap::Subcommand;
use holdfast_api::{Code, RegistryLoginRequest, SecretText, routes};
use holdfast_formats::without_line_end;
use holdfast_oci::DockerConfig;
use holdfast_types::{
    limits,
    registry::{Credential, login_name, registry_name},
};
use std::io::{IsTerminal as _, Read as _};
use std::path::PathBuf;

#[derive(Debug, Subcommand)]
pub enum RegistriesVerb {
    /// List the registries that the org is logged in to
    #[command(add = Uses::READ | Uses::ORG)]
    List,
    /// Log in to a registry, for all apps of the org
    #[command(add = Uses::WRITE | Uses::ORG)]
    Login {
        /// The host and port, as in registry.example:5000; docker.io is Docker Hub
        registry: String,
        /// The user name, or what the registry needs instead: AWS, oauth2accesstoken, _json_key
        #[arg(long, short, value_name = "NAME")]
        username: String,
        /// Read the password from standard input (the default without a terminal)
        #[arg(long)]
        password_stdin: bool,
    },
    /// Log out of a registry
    #[command(add = Uses::WRITE | Uses::ORG)]
    Logout {
        /// The host and port of the registry
        registry: String,
    },
    /// Import logins from the configuration of Docker or Podman on this machine
    #[command(add = Uses::WRITE | Uses::ORG)]
    Import {
        /// The registries; without any, the available ones are listed
        registries: Vec<String>,
        /// A file in the format of Docker's config.json [default: the file of the current user]
        #[arg(long, value_name = "FILE")]
        from: Option<PathBuf>,
    },
}

/// Runs a subcommand of `registries`.
pub async fn run(context: &Context, verb: Option<RegistriesVerb>) -> Result<(), Failure> {
    match verb.unwrap_or(RegistriesVerb::List) {
        RegistriesVerb::List => context.list(routes::REGISTRIES, &[&context.org]).await,
        RegistriesVerb::Login { registry, username, password_stdin } => {
            let secret = if password_stdin || !std::io::stdin().is_terminal() {
                piped()?
            } else {
                password::ask_secret(&format!("password of {username}: "))?
            };
            log_in(context, registry, Credential { username, secret }).await
        }
        RegistriesVerb::Logout { registry } => {
            let done = context.write(routes::REGISTRY_LOGOUT, &[&context.org, &registry], &()).await?;
            write_progress::print_receipt(context, done).await
        }
        RegistriesVerb::Import { registries, from } => {
            import(context, registries, from.map_or_else(DockerConfig::of_user, DockerConfig::at)).await
        }
    }
}

/// All of standard input: some passwords are files of several lines.
fn piped() -> Result<String, Failure> {
    let mut text = String::new();
    let usage = "holdfast registries login REGISTRY --username NAME < password.txt";
    let read = std::io::stdin().take(limits::REGISTRY_SECRET_BYTES as u64 + 2).read_to_string(&mut text);
    read.map_err(|error| Failure::usage(format!("the password cannot be read: {error}"), usage))?;
    text.truncate(without_line_end(text.as_bytes()).len());
    if text.is_empty() { Err(Failure::usage("no password was given", usage)) } else { Ok(text) }
}

async fn log_in(context: &Context, registry: String, user: Credential) -> Result<(), Failure> {
    let password = SecretText::new(user.secret);
    let request = RegistryLoginRequest { registry, username: user.username, password };
    let done = context.write(routes::REGISTRY_LOGIN, &[&context.org], &request).await?;
    write_progress::print_receipt(context, done).await
}

async fn import(context: &Context, wanted: Vec<String>, file: DockerConfig) -> Result<(), Failure> {
    if wanted.is_empty() {
        let available = file.registries().map_err(unusable)?;
        let (logins, hint) = match available.first() {
            None => ("no logins".to_owned(), "holdfast registries login REGISTRY --username NAME".to_owned()),
            Some(first) => (
                format!("logins for {}", available.join(", ")),
                format!("holdfast registries import {first}"),
            ),
        };
        let what = format!("{} has {logins}; name the ones to import", file.path().display());
        return Err(Failure::usage(what, hint));
    }

    for registry in wanted {
        let name = registry_name(&registry);
        let Some(credential) = file.login(&name, "").await.map_err(unusable)? else {
            let what = format!("{} has no login for {name}", file.path().display());
            return Err(Failure::usage(what, format!("holdfast registries login {name} --username NAME")));
        };
        log_in(context, name, credential).await?;
    }
    Ok(())
}

fn unusable(error: holdfast_oci::DockerConfigError) -> Failure {
    Failure::usage(error.to_string(), "holdfast registries login REGISTRY --username NAME")
}

/// If a registry has refused access to an image, says how to log in to it, or how to import Docker's login for it.
pub fn with_registry_login_hint(mut failure: Failure, image: &str) -> Failure {
    if failure.problem.code != Code::RegistryUnauthorized {
        return failure;
    }
    let Some(name) = login_name(image) else { return failure };

    let has_docker_login = DockerConfig::of_user().registries().is_ok_and(|names| names.contains(&name));
    failure.problem.hint = Some(if has_docker_login {
        format!("holdfast registries import {name} (Docker's login on this machine), then the same command")
    } else {
        format!("holdfast registries login {name} --username NAME, then the same command")
    });
    failure
}
