//! Asks registries for the digest of an image reference, and caches their answers.

use futures_util::future::BoxFuture;
use holdfast_api::{Code, Problem};
use holdfast_oci::{Login, Platform, Registries, RegistryAccess, ResolveError, Trust};
use holdfast_types::{Digest, DurationMs, image::ResolvedImage, limits};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

/// How long an image is assumed to exist after a registry confirmed it.
const IMAGE_EXISTS_CACHE_TTL: DurationMs = DurationMs::from_secs(600);

/// A query to a registry or an OCI layout.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ImageQuery {
    /// As the user wrote it.
    pub reference: String,
    /// The digest that was shown to the user. Then only its existence is checked.
    pub pinned: Option<Digest>,
    /// Whether operators have used the registry.
    pub trust: Trust,
    pub login: Login,
}

/// A pending query.
pub type Resolving = BoxFuture<'static, std::result::Result<ResolvedImage, Problem>>;

/// Resolves image references. Tests replace it.
pub type Images = Arc<dyn Fn(ImageQuery) -> Resolving + Send + Sync>;

/// Recently resolved digests by login, so that an apply does not repeat the query of its plan.
#[derive(Default)]
pub(crate) struct ResolvedImages(Mutex<BTreeMap<ImageQuery, (Instant, Arc<ResolvedImage>)>>);

impl ResolvedImages {
    pub(crate) fn get(&self, query: &ImageQuery) -> Option<Arc<ResolvedImage>> {
        let seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (at, image) = seen.get(query)?;
        (at.elapsed() < Duration::from(IMAGE_EXISTS_CACHE_TTL)).then(|| image.clone())
    }

    pub(crate) fn add(&self, query: ImageQuery, image: Arc<ResolvedImage>) {
        let mut seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        seen.retain(|_, (at, _)| at.elapsed() < Duration::from(IMAGE_EXISTS_CACHE_TTL));
        if seen.len() < limits::REGISTRY_TOKENS {
            seen.insert(query, (Instant::now(), image));
        }
    }
}

/// Queries the registry or layout of the reference for an image for this platform.
pub(crate) fn from_registries(registries: Registries) -> Images {
    Arc::new(move |ImageQuery { reference, pinned, trust, login }| {
        let registries = registries.clone();
        Box::pin(async move {
            let access = RegistryAccess { registries: &registries, trust, login };
            let found = holdfast_oci::resolve(&reference, pinned, &Platform::host(), access).await;
            found.map_err(|error| problem(&error))?.with_defaults().await.map_err(|error| problem(&error))
        })
    })
}

/// The problem of a failed query.
pub fn problem(error: &ResolveError) -> Problem {
    let code = match error {
        ResolveError::Inside { is_sent: false, .. } => Code::Forbidden,
        ResolveError::Unauthorized { .. } => Code::RegistryUnauthorized,
        ResolveError::Inside { .. }
        | ResolveError::Unreachable { .. }
        | ResolveError::Untrusted { .. }
        | ResolveError::Limited { .. }
        | ResolveError::Store { .. } => Code::ImageUnavailable,
        ResolveError::NotFound { .. } => Code::ImageNotFound,
        ResolveError::Invalid { .. } | ResolveError::Mismatch { .. } => Code::ImageInvalid,
    };
    Problem::new(code, error.to_string()).with_path("image.ref")
}
