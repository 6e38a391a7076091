//! A bucket of an S3-compatible server (s3s, over real sockets, with signatures checked).

use crate::fixture::*;
use holdfast_backup_store::{Deletion, Location};
use holdfast_restic::Error;
use holdfast_types::{DurationMs, volume::Proof};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use s3s::{
    S3Request, S3Result,
    access::{S3Access, S3AccessContext},
    auth::SimpleAuth,
    dto::ListObjectsV2Input,
    service::S3ServiceBuilder,
};
use std::{
    fs,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, Ordering},
    },
};
use tokio::net::TcpListener;

/// How many more requests for packs are served; after that, all requests are refused. Whether deleting is forbidden. And
/// whether lists of snapshots are empty.
#[derive(Clone)]
struct Allowance(Arc<AtomicI64>, Arc<AtomicBool>, Arc<AtomicBool>);

impl Allowance {
    fn set(&self, requests: i64) {
        self.0.store(requests, Ordering::SeqCst);
    }
}

#[async_trait::async_trait]
impl S3Access for Allowance {
    async fn check(&self, request: &mut S3AccessContext<'_>) -> S3Result<()> {
        if request.method() == "DELETE" && self.1.load(Ordering::SeqCst) {
            return Err(s3s::s3_error!(AccessDenied));
        }
        let cost = i64::from(request.uri().path().contains("/data/"));
        if self.0.fetch_sub(cost, Ordering::SeqCst) >= cost && request.credentials().is_some() {
            Ok(())
        } else {
            Err(s3s::s3_error!(AccessDenied))
        }
    }

    async fn list_objects_v2(&self, request: &mut S3Request<ListObjectsV2Input>) -> S3Result<()> {
        if self.2.load(Ordering::SeqCst) {
            request.input.prefix = request.input.prefix.as_ref().map(|it| it.replace("snapshots", "nothing"));
        }
        Ok(())
    }
}

/// Makes a bucket the store of the fixture.
fn serve(fixture: &mut RepositoryFixture) -> Allowance {
    let root = fixture.dir.path().join("s3");
    let allowance = Allowance(Arc::new(i64::MAX.into()), Arc::default(), Arc::default());
    fs::create_dir_all(root.join("backups")).unwrap();
    let mut builder = S3ServiceBuilder::new(s3s_fs::FileSystem::new(root).unwrap());
    builder.set_auth(SimpleAuth::from_single("the-user", "the-secret"));
    builder.set_access(allowance.clone());
    let service = builder.build();
    let listener = fixture.runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    fixture.runtime.spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let service = service.clone();
            let served = auto::Builder::new(TokioExecutor::new());
            tokio::spawn(async move { served.serve_connection(TokioIo::new(socket), service).await.is_ok() });
        }
    });
    let variables = [
        ("AWS_ENDPOINT", &*endpoint),
        ("AWS_ALLOW_HTTP", "true"),
        ("AWS_DEFAULT_REGION", "us-east-1"),
        ("AWS_ACCESS_KEY_ID", "the-user"),
        ("AWS_SECRET_ACCESS_KEY", "the-secret"),
    ];
    fixture.store.variables = variables.map(|(name, value)| (name.into(), value.into())).into();
    fixture.store.url = "s3://backups/of/this/org".into();
    allowance
}

#[test]
fn backup_resumes_without_loss_after_bucket_failure() {
    let mut fixture = RepositoryFixture::new(30 * MIB);
    fixture.write(0, 26 * MIB, 1);
    let allowance = serve(&mut fixture);
    assert!(matches!(fixture.open(), Err(Error::NoRepository { .. })));
    let repository = fixture.init().unwrap();

    allowance.set(2);
    let made = repository.back_up(&fixture.source(), &|_, _| ());
    assert!(matches!(made, Err(Error::Store { .. })), "{made:?}");
    allowance.set(i64::MAX);
    assert_eq!(repository.list().unwrap(), []);
    let first = fixture.back_up(&repository);
    assert!((9 * MIB..11 * MIB).contains(&first.added.bytes()), "two packs were there: {first:?}");

    // A store failure is not reported as corruption, and an interrupted prune is harmless.
    allowance.set(2);
    let restored = fixture.restore(&repository, &first);
    assert!(matches!(restored, Err(Error::Store { .. })), "{restored:?}");
    allowance.set(i64::MAX);
    fixture.write(MIB, 24 * MIB, 2);
    let second = fixture.back_up(&repository);
    allowance.set(2);
    let pruned = repository.prune(&[first.id]);
    assert!(matches!(pruned, Err(Error::Store { .. })), "{pruned:?}");
    allowance.set(i64::MAX);
    fixture.assert_is_image(&fixture.restore(&repository, &second).unwrap());
    repository.prune(&[]).unwrap();

    assert!(fixture.restic(&["snapshots", "--json"]).contains(&second.id));
    // s3s returns an empty list for restic's pack listing, so restic checks the bucket's files directly.
    fixture.store.url = format!("{}/s3/backups/of/this/org", fixture.dir.path().display());
    fixture.assert_restic_restores();
}

#[test]
fn wrong_credentials_or_bucket_are_store_errors() {
    let mut fixture = RepositoryFixture::new(MIB);
    serve(&mut fixture);
    let url = std::mem::replace(&mut fixture.store.url, "s3://mistyped/prefix".into());
    assert!(matches!(fixture.open(), Err(Error::Store { .. })));
    fixture.store.url = url;
    fixture.store.variables.insert("AWS_SECRET_ACCESS_KEY".into(), "a guess".into());
    assert!(matches!(fixture.init(), Err(Error::Store { .. })));
    fixture.store.variables.remove("AWS_ACCESS_KEY_ID");
    fixture.store.variables.remove("AWS_SECRET_ACCESS_KEY");
    let error = fixture.init().unwrap_err().to_string();
    assert!(error.contains("403"), "the request goes to the bucket, not the metadata service: {error}");
}

#[test]
fn bucket_that_forbids_deleting_keeps_backups_and_proofs() {
    let mut fixture = RepositoryFixture::filled(MIB);
    let allowance = serve(&mut fixture);
    let settings = holdfast_backup_store::settings_from(&fixture.store.variables);
    let location = Location::bucket(settings, &fixture.store.url).unwrap();
    assert_eq!(fixture.runtime.block_on(location.probe(1)).unwrap(), Deletion::Allowed);
    allowance.1.store(true, Ordering::SeqCst);
    assert_eq!(fixture.runtime.block_on(location.probe(2)).unwrap(), Deletion::Forbidden);

    // Each step leaves its lock behind.
    let repository = fixture.init().unwrap();
    let first = fixture.back_up(&repository);
    repository.prune(std::slice::from_ref(&first.id)).unwrap();
    let second = fixture.back_up(&repository);
    fixture.assert_is_image(&fixture.restore(&repository, &second).unwrap());

    let proof = Some(Proof { at: second.at, restored_in: DurationMs::from_secs(1), with_command: true });
    for (backup, proof) in [(&first, proof), (&second, proof), (&first, None)] {
        repository.store_proof(&backup.id, proof).unwrap();
    }
    let contents = fixture.open().unwrap().contents().unwrap();
    assert_eq!(contents.label, "org/app/env/data");
    assert_eq!(contents.backups.iter().map(|backup| backup.proof).collect::<Vec<_>>(), [None, proof]);
    assert_eq!(Vec::from_iter(contents.failed), [first.id]);
}

#[test]
fn incomplete_listing_prunes_nothing() {
    let mut fixture = RepositoryFixture::filled(MIB);
    let allowance = serve(&mut fixture);
    let writer = fixture.init().unwrap();
    let backup = fixture.back_up(&writer);
    let later = fixture.open().unwrap();
    later.expect_backups(&[backup.id.clone(), "0".repeat(64)]);
    allowance.2.store(true, Ordering::SeqCst);
    for repository in [&writer, &later] {
        let pruned = repository.prune(&[]);
        assert!(matches!(pruned, Err(Error::Store { .. })), "{pruned:?}");
    }
    allowance.2.store(false, Ordering::SeqCst);
    fixture.assert_is_image(&fixture.restore(&later, &backup).unwrap());
}
