//! Asks the server how the release of an environment was built, so that the next build keeps what it has.

use crate::{
    context::{Context, DEFAULT_ENV},
    failure::Failure,
};
use holdfast_api::{ClientError, Code, built_release::BuiltRelease, routes};
use holdfast_types::{Name, registry::Repository};

/// The note for a release whose image the servers lack.
pub const LACKS_IMAGE: &str = "note: the servers lack the deployed image, which says from which files and with which \
                               versions it was built; these are chosen anew";

/// The release that the environment of the context runs. A new preview or staging environment has that of `prod`, so
/// that it is built in the same way. There is none until a deploy has succeeded.
///
/// # Errors
/// The server cannot be asked. An environment or an image that the user may not read counts as missing.
pub async fn read(context: &Context, app: &Name) -> Result<Option<BuiltRelease>, Failure> {
    if let Some(release) = of_environment(context, app, &context.env).await? {
        return Ok(Some(release));
    }
    if context.env.as_str() == DEFAULT_ENV {
        return Ok(None);
    }

    let prod = DEFAULT_ENV.parse().expect("the default is a valid name");
    let release = of_environment(context, app, &prod).await?;
    // A role on previews may not pull the image, and then nothing is known of its build.
    Ok(release.filter(|release| !release.lacks_image))
}

async fn of_environment(context: &Context, app: &Name, env: &Name) -> Result<Option<BuiltRelease>, Failure> {
    let client = &context.client;
    let status = if_visible(client.read(routes::ENV, &[&context.org, app, env]).await)?;
    if status.is_none_or(|status| status.serving.is_none()) {
        return Ok(None);
    }
    let Some(current) = if_visible(client.read(routes::ENV_MANIFEST, &[&context.org, app, env]).await)?
    else {
        return Ok(None);
    };

    let repository = &Repository { org: context.org.clone(), app: app.clone() };
    let reading = BuiltRelease::read(&current.manifest, repository, |digest| async move {
        if_visible(client.image_document(repository, &digest).await)
    });
    reading.await.map(Some)
}

/// Treats what is missing or forbidden as empty. The plan creates an environment, or says which role is missing.
///
/// # Errors
/// Any other error of the read.
pub fn if_visible<T>(response: Result<T, ClientError>) -> Result<Option<T>, Failure> {
    match response {
        Ok(value) => Ok(Some(value)),
        Err(error) if matches!(error.code(), Some(Code::NotFound | Code::Forbidden)) => Ok(None),
        Err(error) => Err(Failure::of_read(error)),
    }
}
