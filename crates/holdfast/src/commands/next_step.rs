//! The default next step of a problem, if neither the server nor the command has a better one.
//!
//! Each step solves its problem: `tests/error_hints` runs them. A command in a step starts with `holdfast` and ends at the end
//! of the text or before a bracket, a semicolon or "or"; *the same command* is the one that was typed.

use super::Daily;
use crate::{context::Context, failure::Failure};
use holdfast_api::Code;

const APPS: &str = "holdfast apps list";

/// The command that lists what a command is about: there are the names that it can take, and those that are taken.
pub const fn list_command(command: &Daily) -> &'static str {
    match command {
        Daily::Nodes(_) => "holdfast nodes list",
        Daily::Routes(_) | Daily::Domain(_) => "holdfast routes list",
        Daily::Images { .. } => "holdfast images --pushed",
        Daily::Volumes(_) => "holdfast volumes list",
        Daily::Undelete(_) => "holdfast undelete",
        Daily::Tasks(_) => "holdfast tasks list",
        Daily::Db { .. } => "holdfast db",
        Daily::Git(_) => "holdfast git",
        Daily::Orgs(_) => "holdfast orgs list",
        Daily::Tokens(_) => "holdfast tokens list",
        Daily::Users(_) => "holdfast users list",
        Daily::Registries(_) => "holdfast registries list",
        Daily::Webhooks(_) => "holdfast webhooks list",
        Daily::Cluster(_) => "holdfast cluster status",
        Daily::Config(_) => "holdfast config list",
        Daily::Views(_) => "holdfast views list",
        Daily::Exec(_) | Daily::Shell(_) | Daily::Run(_) | Daily::PortForward(_) => "holdfast ps",
        Daily::Requests(_) => "holdfast events",
        Daily::Status => "holdfast apps list (a new app appears after its first apply)",
        _ => APPS,
    }
}

/// A failure with its next step.
pub fn with_step(mut failure: Failure, context: &Context, lists: &str) -> Failure {
    let problem = &mut failure.problem;

    // These steps replace the server's hint, because the server does not know the command line.
    let step = match problem.code {
        Code::RequestIdReused | Code::RequestVoided | Code::RequestAhead
            if context.has_given_request_id() =>
        {
            Some("the same command without --request-id")
        }
        Code::NotAWriter => Some("ask one of them to run the same command"),
        _ if problem.hint.is_some() => None,
        code => default_step(code, lists),
    };
    if let Some(step) = step {
        problem.hint = Some(step.to_owned());
    }
    failure
}

/// The step for a problem without a hint. Returns `None` if the code alone does not determine the step.
fn default_step(code: Code, lists: &str) -> Option<&str> {
    Some(match code {
        Code::Conflict if lists == APPS => "holdfast explain",
        Code::NotFound | Code::NameTaken | Code::TooMany | Code::Conflict => lists,
        Code::QuotaExceeded => "holdfast quotas",
        Code::InvalidManifest => "correct the manifest there, then the same command",
        Code::InvalidSchema => "correct the schema there, then the same command",
        Code::ImageNotFound => "name an existing image or push this one, then the same command",
        Code::RegistryUnauthorized => "holdfast registries login REGISTRY --username NAME",
        Code::ImageInvalid => "push the image again, then the same command",
        Code::ImageUnavailable => "when its registry answers, the same command",
        Code::BodyTooLarge => "send less data per command: binary values grow by a third when they are sent",
        Code::NotAReviewer => "ask one of them to run the same command",
        Code::ReviewRequired => "holdfast config draft NAMESPACE KEY=VALUE",
        Code::Unavailable | Code::NoQuorum => "holdfast cluster status",
        _ => return None,
    })
}
