//! The manifest of an `apply`, which differs for a preview.

use crate::{
    context::{Context, DEFAULT_ENV},
    failure::Failure,
    manifest::{self, Loaded, Target},
};
use holdfast_api::{Code, routes};
use holdfast_types::Name;

/// The manifest for the environment of the context, and whether that is a preview. Without `--expires` the server says so.
pub async fn manifest_for(
    context: &Context,
    mut loaded: Loaded,
    read_for: Target<'_>,
) -> Result<(Loaded, bool), Failure> {
    if let Target::Env(env) = read_for {
        if !is_preview(context, &loaded.manifest.app).await? {
            return Ok((loaded, false));
        }
        loaded =
            manifest::load(&loaded.name, &loaded.text, &loaded.home, Target::Preview(env), &loaded.consent)?;
    }
    context.form.note(
        "note: a preview takes host names, ports, schedules, backups, namespaces and allow_from only from \
         [environments.preview]",
    );
    Ok((loaded, true))
}

async fn is_preview(context: &Context, app: &Name) -> Result<bool, Failure> {
    if context.env.as_str() == DEFAULT_ENV {
        return Ok(false);
    }
    match context.client.read(routes::ENV, &[&context.org, app, &context.env]).await {
        Ok(status) => Ok(status.expires.is_some()),
        // The plan creates it, or says which role is missing.
        Err(error) if matches!(error.code(), Some(Code::NotFound | Code::Forbidden)) => Ok(false),
        Err(error) => Err(Failure::of_read(error)),
    }
}
