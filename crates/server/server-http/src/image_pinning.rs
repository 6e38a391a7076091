//! Pins the images of a manifest to digests before a deploy is decided, with the logins that its org has.

use crate::{
    caller::Caller,
    image_resolver::{ImageQuery, problem},
    response::{ApiError, Result, refused},
    state::Http,
};
use futures_util::{StreamExt as _, TryStreamExt as _, future::BoxFuture, stream};
use holdfast_api::{Code, Problem};
use holdfast_domain::{images::Pullable, previews::PreviewRefusal};
use holdfast_oci::{Login, Platform, RegistryAccess, Source, Trust};
use holdfast_types::{
    Digest, Name, OrgId,
    image::{Pins, ResolvedImage},
    limits,
    manifest::Manifest,
    plan::{PinnedImage, registry_of},
    registry::{Repository, login_name},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Images of one request that are resolved at a time.
const CONCURRENT_QUERIES: usize = 8;

/// Whether a registry may have an internal address: operators allow it for an org by deploying from it there.
pub fn trust(http: &Http, caller: &Caller, org: OrgId, registry: &str) -> Trust {
    let state = http.core.state();
    if caller.pulls_as_operator(&state) || state.registries.contains(&(org, registry.to_owned())) {
        Trust::Trusted
    } else {
        Trust::Untrusted
    }
}

/// A reference, and the digest that it must have.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WantedImage {
    pub(crate) reference: String,
    pub(crate) digest: Option<Digest>,
}

impl WantedImage {
    fn new(reference: &str, digest: Option<Digest>) -> Self {
        Self { reference: reference.to_owned(), digest }
    }
}

/// An image that a reference of a manifest stands for, whatever its tag names now.
#[derive(Clone, Debug)]
pub enum Choice {
    /// The one with this digest, which a plan has shown, for example.
    Digest(Digest),
    /// One of the environment's current release. No registry is asked; the access to it is checked with the command.
    Deployed(Arc<ResolvedImage>),
}

/// What a registry is asked for, if anything.
fn query_for(reference: &str, choice: Option<Choice>) -> Option<WantedImage> {
    match choice {
        None => Some(WantedImage::new(reference, None)),
        Some(Choice::Digest(digest)) => Some(WantedImage::new(reference, Some(digest))),
        Some(Choice::Deployed(_)) => None,
    }
}

/// Resolves every image of a manifest to a digest.
///
/// `choose` takes the name of a process or task, or none for the app. Where it chooses nothing, the tag is looked up.
pub fn pin<'a>(
    http: &'a Http,
    caller: &'a Caller,
    org: OrgId,
    manifest: &'a Manifest,
    choose: impl Fn(Option<&Name>) -> Option<Choice> + Send + Sync + 'a,
) -> BoxFuture<'a, Result<Pins>> {
    Box::pin(async move {
        let wanted =
            manifest.images().filter_map(|(name, reference)| query_for(reference, choose(name))).collect();
        let resolved = match resolve_all(http, caller, org, wanted).await {
            Ok(resolved) => resolved,
            Err((failed_image, error)) => {
                let first_use = manifest.images().find(|(name, reference)| {
                    query_for(reference, choose(*name)).as_ref() == Some(&failed_image)
                });
                return Err(at_image(error, manifest, first_use.and_then(|(name, _)| name)));
            }
        };

        check_layers(http, caller, org, manifest).await?;

        Ok(Pins::new(manifest, |name, reference| match choose(name) {
            None => resolved[&WantedImage::new(reference, None)].clone(),
            Some(Choice::Digest(digest)) => resolved[&WantedImage::new(reference, Some(digest))].clone(),
            Some(Choice::Deployed(image)) => image,
        }))
    })
}

/// Points an error at the process or task that names the image.
pub fn at_image(mut error: ApiError, manifest: &Manifest, workload: Option<&Name>) -> ApiError {
    if workload.is_some() {
        let path = manifest.image_path(workload);
        error.problem.detail = format!("{path}: {}", error.problem.detail);
        error.problem.path = Some(path);
    }
    error
}

/// Fails unless the `source` of each folder is a pushed image that the caller may deploy.
async fn check_layers(http: &Http, caller: &Caller, org: OrgId, manifest: &Manifest) -> Result<()> {
    let mut layers = BTreeSet::new();
    for (name, workload) in manifest.workloads() {
        for folder in workload.folders.iter().filter(|folder| folder.source.is_some()) {
            let Some(PinnedImage { reference, digest }) = folder.layer() else {
                let detail = format!("the files of the folder {} of {name} have not been sent", folder.path);
                let hint = "run `holdfast apply` in the project's folder".to_owned();
                return Err(refused(Code::ImageNotFound, detail).with_hint(hint));
            };
            layers.insert(WantedImage { reference, digest: Some(digest) });
        }
    }

    match resolve_all(http, caller, org, layers).await {
        Ok(_) => Ok(()),
        Err((_, error)) => Err(error),
    }
}

/// Resolves references concurrently. The error is that of the first one that fails.
pub(crate) async fn resolve_all(
    http: &Http,
    caller: &Caller,
    org: OrgId,
    all: BTreeSet<WantedImage>,
) -> std::result::Result<BTreeMap<WantedImage, Arc<ResolvedImage>>, (WantedImage, ApiError)> {
    let queries = stream::iter(all).map(|wanted| async move {
        match resolve(http, caller, org, &wanted.reference, wanted.digest.clone()).await {
            Ok(image) => Ok((wanted, image)),
            Err(error) => Err((wanted, error)),
        }
    });
    queries.buffered(CONCURRENT_QUERIES).try_collect().await
}

/// Resolves an image reference with the caller's rights. The image was either pushed to this cluster or is in an
/// external registry. Takes at most [`limits::IMAGE_RESOLVE_TIMEOUT`].
pub async fn resolve(
    http: &Http,
    caller: &Caller,
    org: OrgId,
    reference: &str,
    pinned: Option<Digest>,
) -> Result<Arc<ResolvedImage>> {
    // An image that was pushed to this cluster needs no external registry.
    if let Some((repository, name)) = Repository::of(reference) {
        // The role is checked before the lookup, so that the error does not reveal whether the image exists.
        if !caller.reaches_into(&http.core.state(), &repository.scope()) {
            return Err(refused(
                Code::Forbidden,
                format!("you have no role on {repository}, whose image this is"),
            ));
        }

        let pullable = caller.pullable_images(&http.core.state(), &repository);
        let wanted = WantedImage::new(reference, pinned);
        let image = resolve_pushed(http, &repository, &pullable, name, &wanted).await?;
        return Ok(Arc::new(image));
    }

    let PullRights { caller, trust, login } = pull_rights(http, caller, org, reference).await?;
    let has_login = matches!(login, Login::User(_));

    let query = ImageQuery { reference: reference.to_owned(), pinned, trust, login };
    let image = query_source(http, query).await?;

    // A caller who may deploy only previews can use another environment's image only if that image is public. To find
    // out, query the registry again without the login.
    if has_login && is_closed_to_previews(http, &caller, org, &image.pinned.digest) {
        let pinned = Some(image.pinned.digest.clone());
        let anonymous = ImageQuery { reference: reference.to_owned(), pinned, trust, login: Login::None };
        match query_source(http, anonymous).await {
            Ok(_) => {}
            Err(error) if error.problem.code == Code::ImageUnavailable => return Err(error),
            Err(_) => return Err(closed_to_previews_error(reference)),
        }
    }
    Ok(image)
}

/// The rights with which an external registry is asked for an image.
pub struct PullRights {
    /// The user whose roles count. A Git push may have been granted another user's rights for the image.
    caller: Caller,
    /// Whether the registry may have an internal address.
    pub trust: Trust,
    /// The login at the registry.
    pub login: Login,
}

/// The rights of a caller at the registry of an image. Only [`resolve`] says whether the caller may use the image.
pub async fn pull_rights(http: &Http, caller: &Caller, org: OrgId, reference: &str) -> Result<PullRights> {
    let caller = caller.for_image(&http.core.state(), reference);
    let trust = trust(http, &caller, org, &registry_of(reference).unwrap_or_default());
    let is_operator = caller.pulls_as_operator(&http.core.state());
    Ok(PullRights { caller, trust, login: login(http, is_operator, org, reference).await? })
}

/// Whether no right of a caller would help to pull an image of an external registry: it is public, or its registry does
/// not answer and the org has no login there.
pub async fn needs_no_rights(http: &Http, org: OrgId, reference: &str) -> bool {
    let has_login =
        login_name(reference).is_some_and(|name| http.core.state().logins.get(org, &name).is_some());
    let anonymous = ImageQuery {
        reference: reference.to_owned(),
        pinned: None,
        trust: Trust::Untrusted,
        login: Login::None,
    };
    match query_source(http, anonymous).await {
        Ok(_) => true,
        Err(error) => error.problem.code == Code::ImageUnavailable && !has_login,
    }
}

/// Where to fetch the layers of an image. Fails unless the caller may pull it.
pub(crate) async fn source(http: &Http, caller: &Caller, org: OrgId, image: &PinnedImage) -> Result<Source> {
    let PinnedImage { reference, digest } = image;
    resolve(http, caller, org, reference, Some(digest.clone())).await?;

    let source = if let Some((repository, _)) = Repository::of(reference) {
        let registries = http.registries.clone().with_cluster(Arc::new(http.pushed_images()?.clone()));
        Source::new(&repository.reference(digest), &registries, Trust::Trusted, Login::None)
    } else {
        let PullRights { trust, login, .. } = pull_rights(http, caller, org, reference).await?;
        Source::new(reference, &http.registries, trust, login)
    };
    source.map_err(|error| refused(Code::ImageUnavailable, error.to_string()))
}

/// Whether the caller may deploy only to previews, and only other environments of the org run this image.
fn is_closed_to_previews(http: &Http, caller: &Caller, org: OrgId, digest: &Digest) -> bool {
    let state = http.core.state();
    let actor = caller.actor();
    state.org_scope(org).is_some_and(|scope| state.deploys_only_previews(actor, &scope))
        && state.is_image_of_others(actor, org, digest)
}

fn closed_to_previews_error(reference: &str) -> ApiError {
    refused(Code::Forbidden, PreviewRefusal::Image(reference.to_owned()).to_string())
}

/// Resolves the tag or digest `name` of an image that was pushed to the cluster.
async fn resolve_pushed(
    http: &Http,
    repository: &Repository,
    pullable: &Pullable,
    name: &str,
    wanted: &WantedImage,
) -> Result<ResolvedImage> {
    let reference = &wanted.reference;
    let tag_or_digest = match &wanted.digest {
        Some(digest) => digest.as_str(),
        None => name,
    };

    let state = http.core.state();
    let Some(digest) = state.images.get(repository).and_then(|images| images.find(tag_or_digest)) else {
        let hint = format!("push it; holdfast images --pushed --app {} lists what there is", repository.app);
        return Err(
            refused(Code::ImageNotFound, format!("the servers do not have {reference}")).with_hint(hint)
        );
    };
    if !pullable.contains(digest) {
        return Err(closed_to_previews_error(reference));
    }

    let registries = http.registries.clone().with_cluster(Arc::new(http.pushed_images()?.clone()));
    let access = RegistryAccess { registries: &registries, trust: Trust::Trusted, login: Login::None };
    let resolved = holdfast_oci::resolve(&repository.reference(digest), None, &Platform::host(), access)
        .await
        .map_err(|error| problem(&error))?;

    let mut image = resolved.with_defaults().await.map_err(|error| problem(&error))?;

    // The image was resolved by digest, but keeps the reference that the user wrote.
    reference.clone_into(&mut image.pinned.reference);
    Ok(image)
}

/// Fails unless an image resolves with the rights that developers have once an operator has deployed it.
pub(crate) async fn resolve_for_developers(http: &Http, org: OrgId, image: &PinnedImage) -> Result<()> {
    let PinnedImage { reference, digest } = image.clone();
    let trust = if login_name(&reference).is_some() { Trust::Trusted } else { Trust::Untrusted };
    let login = login(http, false, org, &reference).await?;
    query_source(http, ImageQuery { reference, pinned: Some(digest), trust, login }).await?;
    Ok(())
}

async fn query_source(http: &Http, mut query: ImageQuery) -> Result<Arc<ResolvedImage>> {
    if let Some(image) = http.resolved_images.get(&query) {
        return Ok(image);
    }

    let resolving = (http.images)(query.clone());
    let Ok(resolved) = tokio::time::timeout(limits::IMAGE_RESOLVE_TIMEOUT.into(), resolving).await else {
        let detail = format!(
            "{}: its source did not answer within {}",
            query.reference,
            limits::IMAGE_RESOLVE_TIMEOUT
        );
        return Err(refused(Code::ImageUnavailable, detail));
    };

    let image = Arc::new(resolved?);
    query.pinned = Some(image.pinned.digest.clone());
    http.resolved_images.add(query, image.clone());
    Ok(image)
}

/// The org's login at the registry. Operators without one use the machine's Docker configuration, which is not meant for
/// other users.
async fn login(http: &Http, is_operator: bool, org: OrgId, reference: &str) -> Result<Login> {
    let state = http.core.state();
    if let Some(name) = login_name(reference)
        && let Some(login) = state.logins.get(org, &name)
    {
        let decrypted = http.core.decrypt_login(org, &name, login).await.map_err(Problem::from)?;
        return Ok(Login::User(decrypted));
    }

    Ok(if is_operator { Login::Machine } else { Login::None })
}
