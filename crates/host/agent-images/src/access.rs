//! Which cached content a pull may use.
//!
//! A digest is no secret: knowing one must not give the content. A restricted pull therefore uses only what its own
//! repository has delivered to a restricted pull of its own org. It downloads and verifies anything else, and then shares
//! the copy on disk. Other pulls are for operators, who can read the host's disk anyway.

use holdfast_oci::{Login, Trust, repository_of};
use holdfast_types::{
    Digest, Name,
    plan::{InstanceSpec, PinnedImage},
    registry::{Credential, Repository, login_name},
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeSet;

/// The rights of a pull.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Access(Option<Origin>);

/// A repository that has delivered some content.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Origin {
    /// The org that pulled the content.
    org: Name,
    repository: String,
}

/// The origins of a cached image or layer.
#[derive(Debug, Default)]
pub struct Origins(Mutex<BTreeSet<Origin>>);

impl Access {
    /// The rights of this machine.
    pub const MACHINE: Self = Self(None);

    /// The rights of an org's developers, for one image.
    pub fn restricted(org: &Name, image: &PinnedImage) -> Self {
        Self(Some(Origin { org: org.clone(), repository: repository_of(&image.reference) }))
    }

    /// The rights with which the image of an instance is pulled.
    pub fn of(spec: &InstanceSpec) -> Self {
        if spec.restricted_pull { Self::restricted(&spec.org, &spec.image) } else { Self::MACHINE }
    }

    /// The rights for the layer that an image has in this blob.
    ///
    /// Previews share the cluster's repository of their app with production, and their configuration can name the hash of
    /// any unpacked layer. The server has checked only the blobs of their manifest. So a cached layer of a pushed image
    /// counts only if the same blob has delivered it.
    pub fn for_layer(&self, blob: &Digest) -> Self {
        match &self.0 {
            Some(Origin { org, repository }) if Repository::of(repository).is_some() => {
                Self(Some(Origin { org: org.clone(), repository: format!("{repository}@{blob}") }))
            }
            _ => self.clone(),
        }
    }

    pub fn is_restricted(&self) -> bool {
        self.0.is_some()
    }

    /// What a pull with these rights proves.
    pub fn origin(&self) -> Option<Origin> {
        self.0.clone()
    }

    /// Whether cached content may be used without a download.
    pub fn may_use(&self, origins: &Origins) -> bool {
        let Some(own) = &self.0 else { return true };
        origins.0.lock().contains(own)
    }

    /// The name of a download or a lock. Only pulls with the same rights share them.
    pub fn key(&self, digest: &Digest) -> Digest {
        let Some(own) = &self.0 else { return digest.clone() };
        let text = serde_json::to_vec(&(own, digest)).expect("plain data");
        Digest::from_sha256(Sha256::digest(text).into())
    }

    /// The server has checked the address of a registry. The path of a layout may lead elsewhere by now.
    pub fn trust(&self, image: &PinnedImage) -> Trust {
        let is_layout = login_name(&image.reference).is_none();
        if self.is_restricted() && is_layout { Trust::Untrusted } else { Trust::Trusted }
    }

    /// The org's login. Without one, only unrestricted pulls use the machine's.
    pub fn login(&self, credential: Option<Credential>) -> Login {
        if self.is_restricted() { credential.map_or(Login::None, Login::User) } else { credential.into() }
    }
}

impl Origins {
    pub fn add(&self, origins: impl IntoIterator<Item = Origin>) {
        self.0.lock().extend(origins);
    }

    pub fn all(&self) -> BTreeSet<Origin> {
        self.0.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layer_of_a_pushed_image_needs_the_same_blob() {
        let blob = Digest::from_sha256([1; 32]);
        let other = Digest::from_sha256([2; 32]);
        let org: Name = "main".parse().expect("a name");
        for (reference, is_shared) in
            [("holdfast.internal/main/shop:1", false), ("registry.test/shop:1", true)]
        {
            let image = PinnedImage { reference: reference.to_owned(), digest: Digest::from_sha256([3; 32]) };
            let access = Access::restricted(&org, &image);
            let origins = Origins::default();
            origins.add(access.origin());
            origins.add(access.for_layer(&blob).origin());
            assert!(access.for_layer(&blob).may_use(&origins), "{reference}");
            assert_eq!(access.for_layer(&other).may_use(&origins), is_shared, "{reference}");
        }
    }
}
