//! The image store with a real registry that is killed, with layouts, with small disks,
//! and with the files that a crash may leave.

use holdfast_agent_host::tenant::Tenant;
use holdfast_agent_images::{Access, Evict, ImageError, ImageErrorKind, ImageStore, UnpackedImage};
use holdfast_egress::Policy;
use holdfast_testkit::oci::{Fake, FaultyResponse, Layer, Layout, Registry, digest};
use holdfast_types::{
    Digest,
    plan::{PinnedImage, Reason},
};
use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        mpsc::{SyncSender, sync_channel},
    },
    time::Duration,
};
use tokio::task::JoinHandle;

struct Fixture {
    dir: tempfile::TempDir,
    layout: Layout,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let layout = Layout::new(dir.path().join("layout"));
        Self { dir, layout }
    }

    fn images(&self) -> PathBuf {
        self.dir.path().join("images")
    }

    fn store(&self) -> ImageStore {
        ImageStore::open(&self.images(), Policy::default()).expect("opened")
    }

    /// Adds an image to the layout, and pins it there.
    fn add_image(&mut self, tag: &str, layers: &[Layer]) -> PinnedImage {
        let digest = self.layout.image(tag, layers);
        pin(self.layout.reference(tag), &digest)
    }

    /// Reads the blob of the layout that the path of a request names.
    fn blobs(&self) -> impl Fn(&str) -> Vec<u8> + Send + Sync + use<> {
        let dir = self.layout.path.join("blobs/sha256");
        move |path| fs::read(dir.join(path.rsplit(':').next().expect("a digest"))).expect("a known blob")
    }

    /// The stored layers, by chain id.
    fn layers(&self) -> Vec<String> {
        names(&self.images().join("layers"))
    }
}

fn pin(reference: impl Into<String>, digest: &Digest) -> PinnedImage {
    PinnedImage { reference: reference.into(), digest: digest.clone() }
}

fn pin_at(registry: &Fake, digest: &Digest) -> PinnedImage {
    pin(format!("127.0.0.1:{}/shop:1", registry.port), digest)
}

#[track_caller]
fn assert_error(error: &ImageError, reason: Reason, parts: &[&str]) {
    assert_eq!(error.reason(), reason, "{error}");
    assert!(parts.iter().all(|part| error.to_string().contains(part)), "not all of {parts:?}: {error}");
}

/// A file as an instance sees it: from the uppermost layer that has it.
fn text(image: &UnpackedImage, name: &str) -> String {
    let found = image.layers.iter().rev().find_map(|layer| fs::read_to_string(layer.join(name)).ok());
    found.unwrap_or_else(|| panic!("no layer has {name}"))
}

/// Two layers: the upper replaces a file and removes another.
fn two_layers() -> [Layer; 2] {
    [
        Layer::files(&[("etc/a", "lower"), ("etc/b", "lower")]),
        Layer::files(&[("etc/a", "upper"), ("etc/.wh.b", ""), ("new", "upper")]),
    ]
}

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).expect("readable");
    entries.map(|entry| entry.expect("an entry").file_name().into_string().expect("text")).collect()
}

#[tokio::test]
async fn an_image_is_pulled_by_digest_and_kept() {
    let mut fixture = Fixture::new();
    let wanted = fixture.layout.image("1", &two_layers());
    let registry = Registry::start(fixture.dir.path());
    let image = pin(registry.push(&fixture.layout, "1", "shop"), &wanted);
    let store = fixture.store();
    assert!(store.cached(&wanted).is_none());
    let found = store.ensure(&image).await.expect("pulled");
    assert_eq!((text(&found, "etc/a"), text(&found, "new")), ("upper".into(), "upper".into()));
    let removed = fs::symlink_metadata(found.layers[1].join("etc/b")).expect("a mark");
    assert_eq!((removed.file_type().is_char_device(), removed.rdev()), (true, 0));
    let config = &found.config;
    assert_eq!(config.entrypoint, ["/bin/app"]);
    assert_eq!(config.cmd, ["serve"]);
    assert_eq!((config.user.as_str(), config.working_dir.as_str()), ("1000:1000", "/srv"));
    assert_eq!(config.env, ["A=b"]);
    assert_eq!(config.stop_signal.as_deref(), Some("SIGQUIT"));
    assert!(Arc::ptr_eq(&found, &store.ensure(&image).await.expect("cached")));
    assert!(names(&fixture.images().join("tmp")).is_empty(), "nothing half made is left");
}

#[tokio::test]
async fn fm_k_cached_image_needs_no_registry() {
    let mut fixture = Fixture::new();
    let first = fixture.layout.image("1", &two_layers());
    let second = fixture.layout.image("2", &[]);
    let mut registry = Registry::start(fixture.dir.path());
    let one = pin(registry.push(&fixture.layout, "1", "shop"), &first);
    let two = pin(registry.push(&fixture.layout, "2", "shop"), &second);
    let store = fixture.store();
    store.ensure(&one).await.expect("pulled");
    registry.kill();
    store.ensure(&one).await.expect("from the cache");
    // Also after a restart, and by another reference to the same digest.
    let again = fixture.store();
    assert_eq!(again.cached(&first).expect("still there").config.user, "1000:1000");
    again.ensure(&pin("registry.invalid/other:9", &first)).await.expect("the digest is what counts");
    let error = again.ensure(&two).await.expect_err("was never pulled");
    let parts = [two.reference.as_str(), second.as_str(), "retrying", "cannot be reached"];
    assert_error(&error, Reason::ImageUnavailable, &parts);
}

#[tokio::test]
async fn an_image_is_read_from_an_oci_layout() {
    let mut fixture = Fixture::new();
    let wanted = fixture.layout.image("1", &two_layers());
    let found = fixture.store().ensure(&pin(fixture.layout.reference("1"), &wanted)).await.expect("read");
    assert_eq!(text(&found, "new"), "upper");
    drop(found);
    let store = fixture.store();
    let nothing = BTreeSet::new();
    store.evict_unused(&nothing, Evict::AsNeeded).expect("evicted");
    assert!(store.cached(&wanted).is_some(), "it was used a moment ago, and there is space");
    store.evict_unused(&nothing, Evict::Everything).expect("evicted");
    assert!(store.cached(&wanted).is_none() && fixture.layers().is_empty());
    let missing = digest(b"nothing");
    let error =
        fixture.store().ensure(&pin(fixture.layout.reference("1"), &missing)).await.expect_err("not there");
    assert_eq!(error.reason(), Reason::ImageNotFound);
    let error = fixture.store().ensure(&pin("oci:/nowhere/at/all", &missing)).await.expect_err("not there");
    assert_eq!(error.reason(), Reason::ImageNotFound, "{error}");
}

#[tokio::test]
async fn a_missing_image_is_reported_as_not_found() {
    let mut fixture = Fixture::new();
    let there = fixture.layout.image("1", &[]);
    let registry = Registry::start(fixture.dir.path());
    let reference = registry.push(&fixture.layout, "1", "shop");
    let store = fixture.store();
    store.ensure(&pin(&reference, &there)).await.expect("there");
    let missing = digest(b"never pushed");
    let error = store.ensure(&pin(&reference, &missing)).await.expect_err("missing");
    assert_error(&error, Reason::ImageNotFound, &[missing.as_str(), "push it"]);
}

#[tokio::test]
async fn a_wrong_digest_is_refused_and_leaves_no_files() {
    let mut fixture = Fixture::new();
    let layers = two_layers();
    let upper = digest(&layers[1].packed);
    let upper_size = layers[1].packed.len();
    let wanted = fixture.layout.image("1", &layers);
    type Spoil = fn(Vec<u8>) -> FaultyResponse;
    let flip: Spoil = |mut bytes| {
        bytes[20] ^= 1;
        FaultyResponse::Bytes(bytes)
    };
    let cases: [(&str, Spoil, Reason); 6] = [
        ("flipped", flip, Reason::ImageInvalid),
        ("longer", |bytes| FaultyResponse::Bytes([bytes, vec![0]].concat()), Reason::ImageInvalid),
        ("shorter", |bytes| FaultyResponse::Bytes(bytes[..bytes.len() - 1].to_vec()), Reason::ImageInvalid),
        ("endless", FaultyResponse::Endless, Reason::ImageInvalid),
        ("cut", FaultyResponse::Cut, Reason::ImageUnavailable),
        ("gone", |_| FaultyResponse::Status("404 Not Found"), Reason::ImageNotFound),
    ];
    assert!(upper_size > 20);
    for spoiled in [wanted.clone(), upper] {
        for (name, spoil, reason) in cases {
            let blob = fixture.blobs();
            let target = spoiled.clone();
            let fake = Fake::start(move |path| {
                if path.ends_with(target.hex()) {
                    spoil(blob(path))
                } else {
                    FaultyResponse::Bytes(blob(path))
                }
            });
            let images = fixture.dir.path().join(format!("images-{name}"));
            let store = ImageStore::open(&images, Policy::default()).expect("opened");
            let error = store.ensure(&pin_at(&fake, &wanted)).await.expect_err(name);
            assert_eq!(error.reason(), reason, "{name}: {error}");
            assert!(names(&images.join("tmp")).is_empty(), "{name}");
            // Complete blobs are reused by the next attempt.
            let is_tried_again = reason == Reason::ImageUnavailable;
            assert!(is_tried_again || names(&images.join("layers")).is_empty(), "{name}");
            assert!(
                !images.join("blobs/sha256").join(spoiled.hex()).exists(),
                "{name}: a false blob was kept"
            );
            fs::remove_dir_all(images).expect("removed");
        }
    }
}

#[tokio::test]
async fn a_layer_that_differs_from_its_diff_id_is_refused() {
    let mut fixture = Fixture::new();
    let mut layer = Layer::files(&[("a", "1")]);
    layer.diff_id = digest(b"something else");
    let image = fixture.add_image("1", &[layer]);
    let other = fixture.layout.image_for("other", &[], "riscv64");
    let store = fixture.store();
    let error = store.ensure(&image).await.expect_err("a false diff_id");
    assert_error(&error, Reason::ImageInvalid, &["layer 1", "configuration says"]);
    let error =
        store.ensure(&pin(fixture.layout.reference("other"), &other)).await.expect_err("another platform");
    assert_error(&error, Reason::ImageInvalid, &["linux/riscv64"]);
}

#[tokio::test]
async fn an_archive_that_escapes_is_refused_as_an_image() {
    let mut fixture = Fixture::new();
    let mut header = tar::Header::new_gnu();
    header.as_old_mut().name[..8].copy_from_slice(b"../../x\0");
    header.set_size(0);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_cksum();
    let image = fixture.add_image("1", &[Layer::gzip(header.as_bytes())]);
    let error = fixture.store().ensure(&image).await.expect_err("it escapes");
    assert_error(&error, Reason::ImageInvalid, &["leave the image's root"]);
    assert!(!fixture.images().join("x").exists() && !fixture.dir.path().join("x").exists());
}

#[tokio::test]
async fn a_registry_may_not_redirect_to_private_addresses_by_default() {
    let mut fixture = Fixture::new();
    let wanted = fixture.layout.image("1", &two_layers());
    let inner = serve(&fixture);
    let blob = fixture.blobs();
    let manifest = wanted.clone();
    let port = inner.port;
    let outer = Fake::start(move |path| {
        if path.ends_with(manifest.hex()) {
            FaultyResponse::Bytes(blob(path))
        } else {
            FaultyResponse::Redirect(format!("http://127.0.0.1:{port}{path}"))
        }
    });
    let image = pin_at(&outer, &wanted);
    let error = fixture.store().ensure(&image).await.expect_err("a blob is inside");
    assert_error(&error, Reason::ImageUnavailable, &["--egress-allow"]);
    assert_eq!(inner.connections(), 0);
    let allowed = Policy::new(vec!["127.0.0.1".parse().expect("a network")]);
    let store = ImageStore::open(&fixture.images(), allowed).expect("opened");
    store.ensure(&image).await.expect("pulled from where the registry says");
}

#[tokio::test]
async fn concurrent_requests_for_an_image_cause_one_pull() {
    let mut fixture = Fixture::new();
    let wanted = fixture.layout.image("1", &two_layers());
    let fake = serve(&fixture);
    let store = fixture.store();
    let image = pin_at(&fake, &wanted);
    let all: Vec<_> = (0..32).map(|_| ensure(&store, &image)).collect();
    let first = store.ensure(&image).await.expect("pulled");
    for each in all {
        assert!(Arc::ptr_eq(&first, &each.await.expect("not cancelled").expect("pulled")));
    }
    assert_eq!(fake.connections(), 4, "a manifest, a configuration and two layers");
}

#[tokio::test]
async fn fm_a2_partial_layer_is_unused_after_crash_or_power_loss() {
    let mut fixture = Fixture::new();
    let wanted = fixture.layout.image("1", &two_layers());
    let image = pin(fixture.layout.reference("1"), &wanted);
    let found = fixture.store().ensure(&image).await.expect("read");
    let files = found.layers[1].clone();
    let marker = files.with_file_name("complete");
    let settled = || !fs::read_to_string(&marker).expect("marked").contains("boot");
    while !settled() {
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
    let whole = fs::read_to_string(&marker).expect("marked");
    // Each of these can remain after a power failure or on a damaged disk.
    let cut = whole.replacen('{', "{\"boot\":\"another\",", 1);
    let damages: [(&str, &str); 6] = [
        ("no marker", ""),
        ("half a marker", &whole[..whole.len() / 2]),
        ("an empty marker", ""),
        ("another version", "{\"version\":2}"),
        ("not known to be on the disk when the power was cut", &cut),
        ("no files", &whole),
    ];
    for (name, bytes) in damages {
        match name {
            "no marker" => fs::remove_file(&marker).expect("removed"),
            _ => fs::write(&marker, bytes).expect("written"),
        }
        if name == "no files" {
            fs::remove_dir_all(&files).expect("removed");
        } else {
            fs::write(files.join("etc/a"), "").expect("written");
        }
        fs::create_dir_all(fixture.images().join("tmp/layer-0/diff/half")).expect("made");
        fs::write(fixture.images().join("tmp/blob-0"), "half").expect("written");
        let store = fixture.store();
        assert!(store.cached(&wanted).is_none(), "{name}");
        assert!(names(&fixture.images().join("tmp")).is_empty(), "{name}");
        assert_eq!(fixture.layers().len(), 1, "{name}: the layer below is as good as before");
        let found = store.ensure(&image).await.expect("made anew");
        assert_eq!(text(&found, "etc/a"), "upper", "{name}");
    }
    // Until a reboot, data that is not on disk yet is in memory: instances run from it.
    let here = fs::read_to_string("/proc/sys/kernel/random/boot_id").expect("a boot has an id");
    let unsettled = whole.replacen('{', &format!("{{\"boot\":\"{}\",", here.trim()), 1);
    fs::write(&marker, unsettled).expect("written");
    assert!(fixture.store().cached(&wanted).is_some());
    // A damaged blob is detected and fetched again, as is one that was removed by hand.
    for blob in names(&fixture.images().join("blobs/sha256")) {
        fs::write(fixture.images().join("blobs/sha256").join(blob), "damaged").expect("written");
    }
    let store = fixture.store();
    fs::remove_dir_all(&files).expect("removed by hand");
    assert_eq!(text(&store.ensure(&image).await.expect("fetched again"), "etc/a"), "upper");
}

/// Text that compresses badly.
fn noise(seed: u32, length: usize) -> String {
    let next = |state: &u32| Some(state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223));
    let states = std::iter::successors(Some(seed), next).take(length);
    states.map(|state| char::from(b' ' + (state >> 24) as u8 % 90)).collect()
}

/// A registry that serves the layout.
fn serve(fixture: &Fixture) -> Fake {
    let blob = fixture.blobs();
    Fake::start(move |path| FaultyResponse::Bytes(blob(path)))
}

/// A registry that serves the layout. It sends this blob only after the test allows it.
fn serve_gated(fixture: &Fixture, gated: Digest) -> (Fake, SyncSender<()>) {
    let blob = fixture.blobs();
    let (go_on, proceed) = sync_channel(1);
    let proceed = Mutex::new(proceed);
    let fake = Fake::start(move |path| {
        if path.ends_with(gated.hex()) {
            proceed.lock().expect("one at a time").recv().expect("the test continues");
        }
        FaultyResponse::Bytes(blob(path))
    });
    (fake, go_on)
}

/// Waits until the pull has this progress.
async fn wait_for_status(store: &ImageStore, image: &Digest, wanted: &str) {
    let reached = async {
        while store.pull_progress(image).is_none_or(|note| note.text != wanted) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), reached).await.expect("the pull progresses");
}

fn ensure(store: &ImageStore, image: &PinnedImage) -> JoinHandle<Result<Arc<UnpackedImage>, ImageError>> {
    let store = store.clone();
    let image = image.clone();
    tokio::spawn(async move { store.ensure(&image).await })
}

fn in_mb(bytes: usize) -> String {
    format!("{:.0}", bytes as f64 / 1e6)
}

#[tokio::test]
async fn pull_progress_is_reported() {
    let mut fixture = Fixture::new();
    let [one, two] = [1, 2].map(|seed| Layer::files(&[("noise", &noise(seed, 3_000_000))]));
    let here = in_mb(one.packed.len());
    let all = in_mb(one.packed.len() + two.packed.len());
    let gated = digest(&two.packed);
    let wanted = fixture.layout.image("1", &[one, two]);
    let (fake, go_on) = serve_gated(&fixture, gated);
    let store = fixture.store();
    let image = pin_at(&fake, &wanted);
    let pull = ensure(&store, &image);
    wait_for_status(&store, &wanted, &format!("pulling its image: {here} of {all} MB")).await;
    go_on.send(()).expect("the registry waits");
    pull.await.expect("not cancelled").expect("pulled");
    assert_eq!(store.pull_progress(&wanted), None);
}

#[tokio::test]
async fn concurrent_pulls_fetch_shared_layer_once() {
    let mut fixture = Fixture::new();
    let below = || Layer::files(&[("noise", &noise(1, 3_000_000))]);
    let shared = below();
    let gated = digest(&shared.packed);
    let all = in_mb(shared.packed.len());
    let layers = |name: &str| [below(), Layer::files(&[("name", name)])];
    let images = ["one", "two"].map(|name| fixture.layout.image(name, &layers(name)));
    let (fake, go_on) = serve_gated(&fixture, gated);
    let store = fixture.store();
    let pulls = images.each_ref().map(|digest| ensure(&store, &pin_at(&fake, digest)));
    for digest in &images {
        wait_for_status(&store, digest, &format!("pulling its image: 0 of {all} MB")).await;
    }
    go_on.send(()).expect("the registry waits");
    for (pull, name) in pulls.into_iter().zip(["one", "two"]) {
        assert_eq!(text(&pull.await.expect("not cancelled").expect("pulled"), "name"), name);
    }
    assert_eq!(fake.connections(), 7, "two manifests, two configurations, three layers");
}

#[tokio::test]
async fn partial_layer_download_is_resumed_and_verified() {
    let mut fixture = Fixture::new();
    let layers = two_layers();
    let packed = layers[0].packed.clone();
    let wanted = fixture.layout.image("1", &layers);
    let registry = Registry::start(fixture.dir.path());
    let image = pin(registry.push(&fixture.layout, "1", "shop"), &wanted);
    let store = fixture.store();
    let partial = fixture.images().join("partial").join(digest(&packed).hex());
    fs::write(&partial, vec![b'x'; packed.len() / 2]).expect("written");
    let error = store.ensure(&image).await.expect_err("what is there is no part of it");
    assert_eq!(error.reason(), Reason::ImageUnavailable, "{error}");
    fs::write(&partial, &packed[..packed.len() / 2]).expect("written");
    assert_eq!(text(&store.ensure(&image).await.expect("the rest came"), "etc/a"), "upper");
    assert!(names(&fixture.images().join("partial")).is_empty());
}

#[tokio::test]
async fn shared_layers_are_kept_while_referenced() {
    let mut fixture = Fixture::new();
    let base = || Layer::files(&[("base", "the same")]);
    let release = |text: &str| Layer::files(&[("release", text)]);
    let [one, two] = ["1", "2"].map(|tag| fixture.add_image(tag, &[base(), release(tag)]));
    let _disk = SmallDisk::mount(fixture.images());
    let store = fixture.store();
    let (first, second) = tokio::join!(store.ensure(&one), store.ensure(&two));
    let first = first.expect("read");
    let second = second.expect("read");
    assert_eq!((fixture.layers().len(), &first.layers[0]), (3, &second.layers[0]));
    // A disk this small is always nearly full, so every unused image is removed.
    drop((first, second));
    store.evict_unused(&BTreeSet::from([two.digest.clone()]), Evict::AsNeeded).expect("evicted");
    assert_eq!(fixture.layers().len(), 2);
    let second = store.cached(&two.digest).expect("kept");
    assert_eq!((text(&second, "base"), text(&second, "release")), ("the same".into(), "2".into()));
    assert!(fixture.store().cached(&one.digest).is_none(), "also after a restart");
}

#[tokio::test]
async fn root_disk_is_collected_with_its_image() {
    let mut fixture = Fixture::new();
    let [one, two] = ["1", "2"].map(|tag| fixture.add_image(tag, &[Layer::files(&[("release", tag)])]));
    let store = fixture.store();
    let disks = fixture.images().join("disks");
    for image in [&one, &two] {
        store.ensure(image).await.expect("read");
        fs::write(disks.join(image.digest.hex()), vec![1; 1 << 20]).expect("written");
    }
    fs::write(disks.join(digest(b"no image").hex()), "").expect("written");
    let store = fixture.store();
    assert_eq!(names(&disks).len(), 2, "one without an image is deleted at the start");
    let freed =
        store.evict_unused(&BTreeSet::from([two.digest.clone()]), Evict::Everything).expect("evicted");
    assert!(freed.bytes() >= 1 << 20, "{freed}");
    assert_eq!(names(&disks), [two.digest.hex()]);
}

/// Pulls as a developer of an org.
async fn restricted(
    store: &ImageStore,
    org: &str,
    image: &PinnedImage,
) -> Result<Arc<UnpackedImage>, ImageError> {
    let access = Access::restricted(&org.parse().expect("a name"), image);
    store.ensure_as(image, access, std::future::ready(None)).await
}

#[tokio::test]
async fn restricted_pull_gets_only_what_its_source_delivers() {
    let mut fixture = Fixture::new();
    let secret = || Layer::files(&[("source", "private")]);
    let layer = digest(&secret().packed);
    let closed = fixture.add_image("closed", &[secret()]);
    let named = fixture.layout.image("named", &[secret()]);
    let forged = Layer { diff_id: secret().diff_id, ..Layer::files(&[("source", "own")]) };
    let forged = fixture.layout.image("forged", &[forged]);
    let store = fixture.store();
    store.ensure(&closed).await.expect("read");
    fs::write(fixture.images().join("partial").join(layer.hex()), secret().packed).expect("written");
    let blob = fixture.blobs();
    let hollow = Fake::start(move |path| {
        if path.ends_with(layer.hex()) {
            FaultyResponse::Status("404 Not Found")
        } else {
            FaultyResponse::Bytes(blob(path))
        }
    });
    for (wanted, reason) in [
        (&closed.digest, Reason::ImageNotFound),
        (&named, Reason::ImageNotFound),
        (&forged, Reason::ImageInvalid),
    ] {
        let error = restricted(&store, "main", &pin_at(&hollow, wanted)).await.expect_err("not delivered");
        assert_eq!(error.reason(), reason, "{error}");
    }
    fs::set_permissions(fixture.dir.path(), PermissionsExt::from_mode(0o700)).expect("set");
    let error = restricted(&store, "main", &closed).await.expect_err("a closed layout");
    assert_error(&error, Reason::ImageNotFound, &["not accessible to all users"]);
    assert_eq!(text(&store.ensure(&closed).await.expect("cached"), "source"), "private");
}

#[tokio::test]
async fn restricted_pull_proves_access_once_and_shares_layers() {
    let mut fixture = Fixture::new();
    let first = fixture.add_image("1", &two_layers());
    let second = fixture.layout.image("2", &two_layers());
    let fake = serve(&fixture);
    let store = fixture.store();
    let one = pin_at(&fake, &first.digest);
    let two = pin_at(&fake, &second);
    let cached = store.ensure(&first).await.expect("read");
    assert_eq!(restricted(&store, "main", &one).await.expect("pulled").layers, cached.layers);
    assert_eq!((fake.connections(), fixture.layers().len()), (3, 2), "a configuration and two layers");
    let store = fixture.store();
    restricted(&store, "main", &one).await.expect("cached, also after a restart");
    restricted(&store, "main", &two).await.expect("pulled");
    assert_eq!(fake.connections(), 5, "a manifest and a configuration");
    restricted(&store, "other", &one).await.expect("pulled");
    assert_eq!((fake.connections(), fixture.layers().len()), (8, 2), "another org proves it again");
    assert!(names(&fixture.images().join("tmp")).is_empty());
}

/// A disk of a few megabytes.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn mount(path: PathBuf) -> Self {
        fs::create_dir_all(&path).expect("made");
        rustix::mount::mount("tmpfs", &path, "tmpfs", rustix::mount::MountFlags::empty(), c"size=12m")
            .expect("a tmpfs can be mounted: run as root");
        Self(path)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _best_effort = rustix::mount::unmount(&self.0, rustix::mount::UnmountFlags::DETACH);
    }
}

#[tokio::test]
async fn full_disk_is_reported_and_unused_images_are_evicted() {
    let mut fixture = Fixture::new();
    // Text that does not compress: a layer takes its size twice, packed and unpacked.
    let big = |seed, megabytes: usize| [Layer::files(&[("big", &noise(seed, megabytes << 20))])];
    let one = fixture.add_image("1", &big(1, 2));
    let two = fixture.add_image("2", &big(2, 2));
    let three = fixture.add_image("3", &big(3, 4));
    let _disk = SmallDisk::mount(fixture.images());
    let store = fixture.store();
    let held = store.ensure(&one).await.expect("fits");
    drop(store.ensure(&two).await.expect("fits"));
    let error = store.ensure(&three).await.expect_err("does not fit");
    assert!(error.kind == ImageErrorKind::DiskFull, "{error}");
    let parts = ["free disk", "holdfast images", "need more than 3Mi", "left", "--data-dir"];
    assert_error(&error, Reason::DiskFull, &parts);
    for half_made in ["tmp", "partial"] {
        assert!(names(&fixture.images().join(half_made)).is_empty(), "what did not fit was given back");
    }
    // A disk this small is always nearly full, so everything is removed except images that are kept or in
    // use.
    let freed = store.evict_unused(&BTreeSet::from([two.digest.clone()]), Evict::AsNeeded).expect("evicted");
    assert!(freed.bytes() < 1 << 20, "{freed}: documents, and no layer");
    assert!(store.cached(&one.digest).is_some() && store.cached(&two.digest).is_some());
    let freed = store.evict_unused(&BTreeSet::new(), Evict::AsNeeded).expect("evicted");
    assert!(freed.bytes() >= 2 << 20, "{freed}");
    assert!(store.cached(&two.digest).is_none());
    assert_eq!(fixture.layers().len(), 1);
    assert_eq!(text(&held, "big").len(), 2 << 20);
    drop(held);
    store.evict_unused(&BTreeSet::new(), Evict::AsNeeded).expect("evicted");
    store.ensure(&three).await.expect("fits now");
}

fn as_app(store: &ImageStore, app: &str) -> ImageStore {
    store.for_tenant(tenant(app))
}

fn tenant(app: &str) -> Tenant {
    Tenant::new("acme", app, "prod")
}

#[tokio::test]
async fn slow_pulls_of_one_app_hold_up_no_other() {
    use futures_util::FutureExt;
    let mut fixture = Fixture::new();
    let common = fixture.add_image("1", &two_layers());
    let store = fixture.store();
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let hog = as_app(&store, "hog");
    let address = silent.local_addr().expect("bound");
    for number in 0..20 {
        let slow = pin(format!("{address}/slow:{number}"), &digest(&[number]));
        assert!(hog.ensure(&slow).now_or_never().is_none());
    }
    let mut queued = std::pin::pin!(hog.ensure(&common));
    assert!(queued.as_mut().now_or_never().is_none());
    let note = store.pull_wait(&common.digest, &tenant("hog")).expect("it waits");
    assert_eq!(note, "waiting to pull its image: too many image pulls: acme/hog/prod has 10 of 16");
    assert_eq!(store.pull_wait(&common.digest, &tenant("shop")), None);
    as_app(&store, "shop").ensure(&common).await.expect("pulled");
    queued.await.expect("cached by now");
}

#[tokio::test]
async fn images_of_one_app_leave_room_for_another() {
    let mut fixture = Fixture::new();
    let mut image = |seed: u32, bytes| {
        fixture.add_image(&seed.to_string(), &[Layer::files(&[("big", &noise(seed, bytes))])])
    };
    let many: Vec<_> = (1..=24).map(|seed| image(seed, 512 << 10)).collect();
    let small = image(25, 100 << 10);
    let _disk = SmallDisk::mount(fixture.images());
    let mut refusal = None;
    for image in &many {
        // The share outlasts a restart.
        refusal = as_app(&fixture.store(), "hog").ensure(image).await.err();
        if refusal.is_some() {
            break;
        }
    }
    assert_error(&refusal.expect("not all fit"), Reason::DiskFull, &["images of acme/hog", "their share"]);
    let store = fixture.store();
    as_app(&store, "shop").ensure(&small).await.expect("there is room");
    fs::write(fixture.images().join("partial/interrupted"), "part").expect("written");
    store.evict_unused(&BTreeSet::new(), Evict::Everything).expect("evicted");
    assert!(names(&fixture.images().join("partial")).is_empty());
}
