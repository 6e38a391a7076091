//! Decides which private images a build may use as its base. A build gets an image only if the user or the push that
//! started it could name that image in `image.ref` of the build's environment. A fork gets none.

use holdfast_api::{
    Code,
    builds::{BaseImageAccess, PullLogin},
};
use holdfast_domain::{State, git::Identity, images};
use holdfast_oci::{Login, Reference, Trust};
use holdfast_server_http::{Caller, Http, Result, image_pinning, lookup::NodeBuild, refused};
use holdfast_types::{Digest, NodeId, registry::Repository};

/// How an agent pulls a base image; none if the image is public, so that the builder pulls it by itself.
///
/// `digest` is that of an image which an earlier build has got, and which its cache still has.
pub(crate) async fn access(
    http: &Http,
    build: &NodeBuild,
    reference: &str,
    digest: Option<Digest>,
) -> Result<Option<BaseImageAccess>> {
    // A layout would be a folder of the server or of the host.
    if !matches!(reference.parse(), Ok(Reference::Registry(_))) {
        return Err(refused(Code::ImageInvalid, "it is not the name of an image in a registry"));
    }

    let org = build.env.org;
    let is_pushed = Repository::of(reference).is_some();
    if !is_pushed && digest.is_none() && image_pinning::needs_no_rights(http, org, reference).await {
        return Ok(None);
    }

    let caller = deployer(&http.core.state(), build)?;
    let image = image_pinning::resolve(http, &caller, org, reference, digest).await?.pinned.clone();
    if is_pushed {
        images::check_pushed(&http.core.state(), build.env.id, &image)
            .map_err(|refusal| refused(Code::Forbidden, refusal.to_string()))?;
        return Ok(Some(BaseImageAccess { image, login: PullLogin::None, is_trusted: true }));
    }

    let rights = image_pinning::pull_rights(http, &caller, org, reference).await?;
    let login = match rights.login {
        Login::None => PullLogin::None,
        Login::Machine => PullLogin::Machine,
        Login::User(credential) => PullLogin::Org(credential),
    };
    Ok(Some(BaseImageAccess { image, login, is_trusted: rights.trust == Trust::Trusted }))
}

/// The caller who deploys the result of a build.
fn deployer(state: &State, build: &NodeBuild) -> Result<Caller> {
    if let Some((connected, number)) = build.push
        && let Some(connection) = state.git.get(&connected)
    {
        // A fork acts with the token of all pull requests, and must not use what was granted to those of the team.
        if connection.pushes.get(&number).is_none_or(|push| push.is_of_fork()) {
            return Err(refused(Code::Forbidden, "a pull request from a fork gets no private images"));
        }

        // A connection from version 1.0 acts on behalf of the user who made it. Newer ones have tokens of their own.
        if connection.identity == Identity::Maker {
            return Ok(build.owner);
        }
    }
    Caller::deploying_as(state, build.owner.actor())
}

/// The pushed images of a repository that the builds on a node may use as their base, newest first.
pub(crate) fn pushed_for_node<'a>(
    state: &'a State,
    node: NodeId,
    repository: &Repository,
) -> Vec<&'a Digest> {
    let Some(stored) = state.images.get(repository) else { return Vec::new() };

    let mut digests = Vec::new();
    for (run, _) in state.instances_on(node) {
        if let Some(build) = NodeBuild::running_on(state, node, run)
            && build.repository == *repository
            && let Ok(caller) = deployer(state, &build)
        {
            let pullable = caller.pullable_images(state, repository);
            digests.extend(stored.images.keys().filter(|digest| pullable.contains(digest)));
        }
    }
    digests.sort_by_key(|digest| std::cmp::Reverse(stored.images[*digest].at));
    digests
}
