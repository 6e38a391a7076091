//! Helpers of all tests.

use holdfast_oci::{FetchError, Login, Platform, Registries, RegistryAccess, Trust, resolve};
use holdfast_testkit::oci::Layout;
use holdfast_types::Digest;
use tempfile::TempDir;

/// An empty layout in a new directory.
pub fn temp_layout() -> (TempDir, Layout) {
    let dir = tempfile::tempdir().expect("a directory");
    let layout = Layout::new(dir.path().join("layout"));
    (dir, layout)
}

/// The digest of a reference for this machine.
pub async fn digest_of(
    reference: &str,
    registries: &Registries,
    trust: Trust,
    login: Login,
) -> Result<Digest, FetchError> {
    let access = RegistryAccess { registries, trust, login };
    let pinned = resolve(reference, None, &Platform::host(), access).await?.pinned;
    assert_eq!(pinned.reference, reference);
    Ok(pinned.digest)
}
