//! The cluster's registry: the OCI distribution protocol (specification 1.1, push and pull), with a repository per app.
//!
//! The contacted server takes the content. Only the record of a manifest goes to the leader.

use axum::{
    Json,
    body::Body,
    extract::{FromRequestParts, Request},
    http::{HeaderMap, Method, StatusCode, header, request::Parts},
    response::{IntoResponse as _, Response},
};
use futures_util::StreamExt as _;
use holdfast_api::{Code, PushedImageRow, UPLOAD_OFFSET, UPLOAD_STALL, routes};
use holdfast_domain::{
    Command, State,
    images::{ImageCommand, Pullable, Push},
};
use holdfast_oci::{ClusterImages as _, Platform, References, digest_of};
use holdfast_server_cluster::Forwarded;
use holdfast_server_http::{
    ApiError, Caller, Delegation, FromPath as _, Http, PathParams, Permission, Query, RawRequest, Read,
    Result, Write,
    image_resolver::problem,
    layers::forwarding::{self, Dispatch},
    lookup::{NodeBuild, parsed},
    permissions::PermissionRoles as _,
    refused,
    response::{HOLDFAST_EVENT, RegistryContent},
    submission,
};
use holdfast_server_storage::images::{
    CHUNK_BYTES, ImageStore, PushedImages, Quota, StoreError, Upload, blocking,
};
use holdfast_types::{ByteSize, Digest, DurationMs, RoleScope, quota::Resource, registry::Repository};
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeSet;

/// What the images of an app may take on each server, unless it has a quota.
const DEFAULT_QUOTA: ByteSize = ByteSize::from_mib(20 << 10);
/// How long a refused upload is read on, so that its client gets the answer.
const DRAIN_WAIT: DurationMs = DurationMs::from_secs(5);
/// The header with the digest of an answer.
const DIGEST: &str = "docker-content-digest";

/// A request to a repository.
pub(crate) struct RegistryRequest {
    http: Http,
    caller: Caller,
    images: PushedImages,
    repository: Repository,
    path: PathParams,
}

impl FromRequestParts<Http> for RegistryRequest {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, http: &Http) -> Result<Self> {
        let caller = Caller::from_request_parts(parts, http).await?;
        let path = PathParams::from_request_parts(parts, http).await?;
        let state = http.core.state();
        // A node uploads for a build, with the rights of that build's user.
        let (caller, repository) = if caller.node().is_ok() {
            let build = NodeBuild::find(&state, &caller, &path)?;
            (build.owner, build.repository)
        } else {
            (caller, Repository::find(&state, &caller, &path)?)
        };
        // This server might not know that a token was revoked.
        if forwarding::cut_off(http).is_some() {
            return Err(refused(Code::NoQuorum, "this server has no recent contact with a leader"));
        }
        Ok(Self { http: http.clone(), caller, images: http.pushed_images()?.clone(), repository, path })
    }
}

fn quota(state: &State, repository: &Repository) -> Quota {
    let mut app_limit = None;
    let mut org_limit = None;
    if let Some(&org) = state.org_names.get(&repository.org) {
        app_limit = state.limits(org, Some(&repository.app)).get(&Resource::ImageSpace).copied();
        org_limit = state.limits(org, None).get(&Resource::ImageSpace).copied();
    }
    Quota { app: app_limit.unwrap_or(DEFAULT_QUOTA.bytes()), org: org_limit.unwrap_or(u64::MAX) }
}

/// `GET …/apps/{app}/images`: lists the images that the caller may pull, newest first.
pub(crate) async fn list(read: Read, repository: Repository) -> Result<holdfast_api::PushedImages> {
    let state = &read.state;
    let org = read.caller.org(state, repository.org.as_str())?;
    let stored = state.images.get(&repository).cloned().unwrap_or_default();
    let released = state.released_images(&repository);
    let pullable = state.pullable_images(read.caller.actor(), &repository);

    let mut images = Vec::new();
    for (digest, image) in stored.images.iter().filter(|(digest, _)| pullable.contains(digest)) {
        let tags = stored.tags.iter().filter(|(_, tag)| tag.digest == *digest);

        // List the environments that use the image, but only those that the caller may see.
        let mut environments = Vec::new();
        for &env in released.get(digest).into_iter().flatten() {
            if read.caller.reaches(state, state.named_env_scope(org, &repository.app, env)) {
                environments.push(env.clone());
            }
        }

        images.push(PushedImageRow {
            digest: digest.clone(),
            tags: tags.map(|(name, _)| name.clone()).collect(),
            size: image.size,
            environments,
            pushed: image.at,
        });
    }
    images.sort_by_key(|row| std::cmp::Reverse(row.pushed));

    let quota = quota(state, &repository);
    Ok(holdfast_api::PushedImages {
        architecture: Platform::host().architecture,
        can_build: read.http.can_build(),
        used: ByteSize::from_bytes(read.http.pushed_images()?.store.used(&repository)),
        quota: ByteSize::from_bytes(quota.app.min(quota.org)),
        images,
    })
}

/// `DELETE …/apps/{app}/images/{reference}`
pub(crate) async fn remove(write: Write, repository: Repository) -> Result<Command> {
    Ok(Command::Image(ImageCommand::Remove(repository, write.path["reference"].to_owned())))
}

/// `GET /v2/`
pub(crate) async fn ping() -> Response {
    Json(json!({})).into_response()
}

/// `GET /v2/…/tags/list`
pub(crate) async fn tags(call: RegistryRequest) -> Response {
    let state = call.http.core.state();
    let pullable = call.pullable();
    let all = state.images.get(&call.repository).into_iter().flat_map(|stored| stored.tags.iter());
    let tags: Vec<_> = all.filter(|(_, tag)| pullable.contains(&tag.digest)).map(|(name, _)| name).collect();
    Json(json!({ "name": call.repository.to_string(), "tags": tags })).into_response()
}

/// `GET /v2/…/blobs/{digest}`. `HEAD` looks only on this server, because its client is about to push here.
pub(crate) async fn blob(method: Method, call: RegistryRequest) -> Result<Response> {
    let RegistryRequest { images, repository, .. } = &call;
    let digest = parsed::<Digest>(&call.path["digest"])?;

    // A blob that is closed to the caller counts as unknown. A push then sends it, and so shows that it has the
    // content.
    if !call.closed_blobs([digest.clone()].into()).await.is_empty() {
        return Err(call.unknown(RegistryContent::Blob, digest.as_str()));
    }

    let (size, body) = if method == Method::HEAD {
        (images.with_store(repository, &digest, ImageStore::keep).await, Body::empty())
    } else {
        let chunks = images.read(repository.clone(), digest.clone(), 0).await;
        let size = images.with_store(repository, &digest, ImageStore::blob).await.map(|(_, size)| size);
        match chunks {
            Ok(chunks) => (size, Body::from_stream(chunks)),
            Err(_) => (None, Body::empty()),
        }
    };
    let size = size.ok_or_else(|| call.unknown(RegistryContent::Blob, digest.as_str()))?;
    Ok(content("application/octet-stream", &digest, size, body))
}

/// `GET /v2/…/manifests/{reference}`
pub(crate) async fn manifest(call: RegistryRequest) -> Result<Response> {
    let state = call.http.core.state();
    let reference = &call.path["reference"];
    let stored = state.images.get(&call.repository).and_then(|images| images.find(reference));
    let Some(digest) = stored.filter(|digest| call.pullable().contains(digest)) else {
        return Err(call.unknown(RegistryContent::Manifest, reference));
    };

    // Any failure is reported as not found, because only then do clients push the manifest again.
    let manifest = call.images.manifest(&call.repository, digest).await;
    let (bytes, references) = manifest.map_err(|error| refused(Code::NotFound, error.to_string()))?;
    Ok(content(references.media_type, digest, bytes.len() as u64, bytes.into()))
}

fn content(media_type: &str, digest: &Digest, size: u64, body: Body) -> Response {
    let headers = [
        ("content-type", media_type.to_owned()),
        ("content-length", size.to_string()),
        ("x-content-type-options", "nosniff".to_owned()),
        (DIGEST, digest.to_string()),
    ];
    (headers, body).into_response()
}

/// The query of an upload.
#[derive(Deserialize)]
pub(crate) struct UploadQuery {
    /// The digest of the whole blob, which ends the upload.
    digest: Option<Digest>,
    /// An extension of Holdfast: the blob of which the caller may have sent a part before.
    resume: Option<Digest>,
    /// An extension of Holdfast: the size of the blob, so that one that does not fit is refused before it is sent.
    size: Option<u64>,
}

/// `POST /v2/…/blobs/uploads/`. A request to mount a blob of another repository is an ordinary upload.
pub(crate) async fn start(call: RegistryRequest, Query(query): Query<UploadQuery>) -> Result<Response> {
    let key =
        query.resume.map_or_else(|| call.http.core.random().u128().to_string(), |blob| blob.to_string());
    let id = digest_of(key.as_bytes()).hex().to_owned();
    let lock = call.images.store.lock(&call.repository, &call.own(&id)).await;
    let quota = call.quota();
    let upload = blocking(move || lock.start(quota, query.size.unwrap_or(0))).await?;
    Ok(call.progress(StatusCode::ACCEPTED, &id, upload.length))
}

/// `GET`, `PATCH`, `PUT` and `DELETE /v2/…/blobs/uploads/{upload}`
pub(crate) async fn upload(
    method: Method,
    call: RegistryRequest,
    Query(query): Query<UploadQuery>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response> {
    let id = &call.path["upload"];
    let quota = call.quota();
    let lock = call.images.store.lock(&call.repository, &call.own(id)).await;
    let upload = blocking(move || lock.resume(quota))
        .await
        .ok_or_else(|| call.unknown(RegistryContent::Upload, id))?;

    match (method, query.digest) {
        (Method::PATCH, _) => {
            let upload = receive(upload, &headers, body).await?;
            Ok(call.progress(StatusCode::ACCEPTED, id, upload.length))
        }
        (Method::PUT, Some(digest)) => {
            let upload = receive(upload, &headers, body).await?;
            call.finish(upload, digest).await
        }
        (Method::PUT, None) => Err(refused(Code::InvalidRequest, "the query has no digest")),
        (Method::DELETE, _) => {
            blocking(move || upload.cancel()).await;
            Ok(StatusCode::NO_CONTENT.into_response())
        }
        _ => Ok(call.progress(StatusCode::NO_CONTENT, id, upload.length)),
    }
}

/// `GET /v1/node/builds/{run}/blobs/{digest}`
pub(crate) async fn has_blob(call: RegistryRequest) -> Result<StatusCode> {
    blob(Method::HEAD, call).await.map(|_| StatusCode::NO_CONTENT)
}

/// `PUT /v1/node/builds/{run}/blobs/{digest}`
pub(crate) async fn upload_whole(call: RegistryRequest, body: Body) -> Result<Response> {
    let digest = parsed::<Digest>(&call.path["digest"])?;
    let id = call.own(&call.http.core.random().u128().to_string());
    let lock = call.images.store.lock(&call.repository, &id).await;
    let quota = call.quota();
    let upload = blocking(move || lock.start(quota, 0)).await?;
    call.finish(receive(upload, &HeaderMap::new(), body).await?, digest).await
}

/// Appends a request's body to an upload. If the body is cut off, the part that has arrived is kept.
async fn receive(mut upload: Upload, headers: &HeaderMap, body: Body) -> Result<Upload> {
    check_range(headers, upload.length)?;

    let mut chunks = body.into_data_stream();
    let mut buffer = Vec::new();
    let interruption = loop {
        match tokio::time::timeout(UPLOAD_STALL.into(), chunks.next()).await {
            Ok(Some(Ok(chunk))) => buffer.extend_from_slice(&chunk),
            Ok(Some(Err(error))) => break Some(error.to_string()),
            Ok(None) => break None,
            Err(_elapsed) => break Some(format!("nothing arrived for {UPLOAD_STALL}")),
        }
        if buffer.len() < CHUNK_BYTES {
            continue;
        }

        let bytes = std::mem::take(&mut buffer);
        upload = match blocking(move || upload.append(&bytes)).await {
            Ok(upload) => upload,
            Err(error) => {
                // The rest of the body is read, so that a client that is still sending gets the error.
                let drain = async { while let Some(Ok(_)) = chunks.next().await {} };
                let _drained = tokio::time::timeout(DRAIN_WAIT.into(), drain).await;
                return Err(error.into());
            }
        };
    };

    upload = blocking(move || upload.append(&buffer)).await?;
    match interruption {
        Some(why) => Err(refused(Code::Unavailable, format!("the upload was cut: {why}"))),
        None => Ok(upload),
    }
}

/// Refuses a `Content-Range` header that does not begin at the present length of the upload.
fn check_range(headers: &HeaderMap, length: u64) -> Result<()> {
    let Some(range) = headers.get(header::CONTENT_RANGE).and_then(|range| range.to_str().ok()) else {
        return Ok(());
    };
    let start = range.trim_start_matches("bytes ").split('-').next();
    if start.and_then(|start| start.parse().ok()) == Some(length) {
        return Ok(());
    }

    let mut error = refused(Code::InvalidRequest, format!("the upload goes on at byte {length}"));
    error.problem.status = StatusCode::RANGE_NOT_SATISFIABLE.as_u16();
    Err(error)
}

/// `PUT /v2/…/manifests/{reference}`: stores an image on this server, and has the leader record it.
pub(crate) async fn push(call: RegistryRequest, RawRequest { parts, body }: RawRequest) -> Result<Response> {
    let RegistryRequest { http, caller, repository, .. } = &call;
    let digest = digest_of(&body);
    let references =
        References::parse(&body).map_err(|error| refused(Code::ImageInvalid, error.to_string()))?;

    // The reference is a digest or a tag. A build may not move a tag.
    let reference = &call.path["reference"];
    let is_of_build = call.path.get("run").is_some();
    let tag = match reference.parse::<Digest>() {
        Ok(wanted) if wanted == digest => None,
        Ok(wanted) => return Err(StoreError::Mismatch { wanted, found: digest }.into()),
        Err(_) if holdfast_oci::is_tag(reference) && !is_of_build => Some(reference.to_owned()),
        Err(_) => return Err(refused(Code::InvalidRequest, "expected a tag or a SHA-256 digest")),
    };

    // A server that forwards a push has already stored the image.
    if parts.extensions.get::<Forwarded>().is_none() {
        call.store_image(&digest, body.clone(), &references).await?;
    }

    let request = Request::from_parts(parts, body.into());
    let dispatched =
        forwarding::to_leader_and_catch_up(http, &routes::IMAGE_PUSH.declared(), request).await?;
    if let Dispatch::Answered(answer) = dispatched {
        return Ok(*answer);
    }

    let scopes = deploy_scopes(&http.core.state(), caller, repository);
    let push = Push {
        digest: digest.clone(),
        size: ByteSize::from_bytes(references.blobs.iter().map(|blob| blob.size).sum()),
        children: references.manifests.into_iter().map(|child| child.digest).collect(),
        tag: tag.map(|tag| (tag, scopes)),
        is_for_preview: call.is_for_preview(),
    };
    let command = Command::Image(ImageCommand::Push(repository.clone(), push));
    let event = submission::decide(http, caller.actor(), Some(caller.judged), command).await?;
    Ok(([(HOLDFAST_EVENT, event.to_string())], call.created("manifests", &digest)).into_response())
}

/// The parts of a repository's app to which a caller may deploy.
fn deploy_scopes(state: &State, caller: &Caller, repository: &Repository) -> Vec<RoleScope> {
    let app = repository.scope();
    let mut scopes = Vec::new();
    for (scope, role) in state.roles_of(caller.actor()) {
        if scope.overlaps(&app) && Permission::Deploy.is_of(role) {
            scopes.push(if scope.contains(&app) { app.clone() } else { scope.clone() });
        }
    }
    scopes
}

/// The query of a node's pull.
#[derive(Deserialize)]
pub(crate) struct PullQuery {
    #[serde(default)]
    from: u64,
}

/// `GET /v1/node/images/{org}/{app}/{digest}`
pub(crate) async fn of_node(
    axum::extract::State(http): axum::extract::State<Http>,
    caller: Caller,
    path: PathParams,
    Query(PullQuery { from }): Query<PullQuery>,
) -> Result<Response> {
    let node = caller.node()?;
    let state = http.core.state();
    let images = http.pushed_images()?;
    let repository = Repository { org: parsed(&path["org"])?, app: parsed(&path["app"])? };
    let digest: Digest = parsed(&path["digest"])?;

    // A node gets a blob only if it belongs to an image in the node's plan, or to one that a build there may use.
    let mut refusal = refused(Code::Forbidden, format!("no image in the plan of this node has {digest}"));
    let base_images = crate::base_images::pushed_for_node(&state, node, &repository);
    for image in state.images_of_node(node, &repository).into_iter().chain(base_images) {
        match images.manifest(&repository, image).await {
            Ok((_, parts)) if *image == digest || parts.blobs.iter().any(|blob| blob.digest == digest) => {
                let chunks = images.read(repository, digest, from).await.map_err(|error| problem(&error))?;
                return Ok(Body::from_stream(chunks).into_response());
            }
            Ok(_) => {}
            Err(error) => refusal = problem(&error).into(),
        }
    }
    Err(refusal)
}

impl RegistryRequest {
    /// Stores a complete upload as a blob.
    async fn finish(&self, upload: Upload, digest: Digest) -> Result<Response> {
        let blob = digest.clone();
        blocking(move || upload.finish(&blob)).await?;
        if self.pullable() != Pullable::All {
            self.images.with_store(&self.repository, &digest, ImageStore::note_sent).await?;
        }
        Ok(self.created("blobs", &digest))
    }

    fn pullable(&self) -> Pullable {
        self.caller.pullable_images(&self.http.core.state(), &self.repository)
    }

    /// Whether the request comes from the build of a preview. Such a build may fill only half of the space, like a
    /// token for previews.
    fn is_for_preview(&self) -> bool {
        self.caller.delegation == Some(Delegation::Preview)
    }

    /// Selects the blobs that the caller may not know of, even if the server has them.
    async fn closed_blobs(&self, blobs: BTreeSet<Digest>) -> BTreeSet<Digest> {
        self.images.closed_blobs(&self.repository, self.pullable(), blobs).await
    }

    fn quota(&self) -> Option<Quota> {
        let state = self.http.core.state();
        let Quota { app, org } = quota(&state, &self.repository);
        let divisor =
            if self.is_for_preview() { 2 } else { state.image_share(self.caller.actor(), &self.repository) };
        Some(Quota { app: app / divisor, org: org / divisor })
    }

    /// The name of this caller's upload with an id. Others who know the id cannot reach it.
    fn own(&self, id: &str) -> String {
        digest_of(format!("{} {id}", self.caller.actor()).as_bytes()).hex().to_owned()
    }

    fn unknown(&self, what: RegistryContent, name: &str) -> ApiError {
        what.unknown(Code::NotFound, &format!("{} has no {name:.200}", self.repository))
    }

    fn progress(&self, status: StatusCode, id: &str, length: u64) -> Response {
        let headers = [
            (
                "location",
                routes::UPLOAD.filled(&[self.repository.org.as_str(), self.repository.app.as_str(), id]),
            ),
            ("range", format!("0-{}", length.saturating_sub(1))),
            (UPLOAD_OFFSET, length.to_string()),
        ];
        (status, headers).into_response()
    }

    fn created(&self, kind: &str, digest: &Digest) -> Response {
        let location = format!("/v2/{}/{kind}/{digest}", self.repository);
        (StatusCode::CREATED, [("location", location), (DIGEST, digest.to_string())]).into_response()
    }

    /// Checks that all blobs of a manifest are here, stores the manifest, and has a second server copy the image.
    async fn store_image(
        &self,
        digest: &Digest,
        manifest: bytes::Bytes,
        references: &References,
    ) -> Result<()> {
        let Self { images, repository, .. } = self;
        let blob_digests: BTreeSet<Digest> =
            references.blobs.iter().map(|blob| blob.digest.clone()).collect();
        let hidden_blobs = self.closed_blobs(blob_digests).await;
        for blob in &references.blobs {
            // Behind a load balancer, another server may have received the blob, so try to fetch it. A failure shows up
            // in the size check below.
            let _missing = images.ensure(repository, &blob.digest).await;

            // A blob that is hidden from the caller counts as missing, unless it was recently uploaded to another
            // server. `ImageStore::keep` returns the size of a stored blob, and protects the blob from removal for a
            // while.
            let may_use = !hidden_blobs.contains(&blob.digest)
                || images.was_sent_elsewhere(repository, &blob.digest).await;
            let stored_size = if may_use {
                images.with_store(repository, &blob.digest, ImageStore::keep).await
            } else {
                None
            };
            if stored_size != Some(blob.size) {
                let detail = format!("{repository} has no {} of {} bytes", blob.digest, blob.size);
                return Err(RegistryContent::Blob
                    .unknown(Code::ImageInvalid, &detail)
                    .with_hint("push the image again"));
            }
        }

        let has_manifest = images.with_store(repository, digest, ImageStore::keep).await.is_some();
        if !has_manifest {
            let lock = images.store.lock(repository, digest.hex()).await;
            let quota = self.quota();
            let digest = digest.clone();
            blocking(move || {
                let announced_size = 0;
                let upload = lock.start(quota, announced_size)?;
                // A crash may have left the beginning of the manifest in this upload.
                let rest = manifest.get(upload.length as usize..).unwrap_or_default();
                upload.append(rest)?.finish(&digest)
            })
            .await?;
        }

        images.replicate(repository, digest).await.map_err(|why| {
            let detail =
                format!("no second server has taken the image, so it would be lost with this one: {why}");
            refused(Code::Unavailable, detail).with_hint("holdfast cluster status")
        })
    }
}
