//! The cluster's registry, as its clients and nodes see it.

use crate::http_api::test_server::*;
use futures_util::{TryStreamExt as _, stream};
use holdfast_api::{ApplyRequest, Code, QuotaRequest, TokenRequest, TokenRole, routes};
use holdfast_oci::{Descriptor, ImageManifest, Platform, digest_of};
use holdfast_types::{Digest, DurationMs, quota::Resource, registry::Repository};
use serde_json::{Value, json};
use std::{fs, path::PathBuf};

fn repository(app: &str) -> Repository {
    Repository { org: name("main"), app: name(app) }
}

async fn upload(api: &TestServer, app: &str, digest: &Digest, content: &[u8]) -> Result<(), Code> {
    let owner = api.owner();
    let size = content.len() as u64;
    let (path, offset) =
        owner.start_upload(&repository(app), digest, size).await.map_err(|it| into_problem(it).code)?;
    let rest = stream::iter([Ok(content[offset as usize..].to_vec().into())]);
    owner.finish_upload(&path, digest, offset..size, rest).await.map_err(|it| into_problem(it).code)
}

/// The manifest of an image with one layer, and its configuration.
fn image(layer: &str, architecture: &str) -> (Vec<u8>, String) {
    let rootfs = json!({ "diff_ids": [digest_of(layer.as_bytes())] });
    let config = json!({ "os": "linux", "architecture": architecture, "rootfs": rootfs }).to_string();
    let of = |kind: &str, text: &str| {
        Descriptor::new(
            &format!("application/vnd.oci.image.{kind}"),
            digest_of(text.as_bytes()),
            text.len() as u64,
        )
    };
    (
        ImageManifest { config: of("config.v1+json", &config), layers: vec![of("layer.v1.tar", layer)] }
            .to_json(),
        config,
    )
}

async fn push_for(api: &TestServer, tag: &str, layer: &str, architecture: &str) {
    let (manifest, config) = image(layer, architecture);
    for blob in [layer, &config] {
        upload(api, "shop", &digest_of(blob.as_bytes()), blob.as_bytes()).await.expect("uploaded");
    }
    let request =
        api.bare("PUT", &format!("/v2/main/shop/manifests/{tag}")).basic_auth("anyone", Some(OWNER));
    assert_eq!(request.body(manifest).fetch().await.status(), 201);
}

/// Pushes an image of `shop` whose only layer is this text.
pub async fn push(api: &TestServer, tag: &str, layer: &str) {
    push_for(api, tag, layer, &Platform::host().architecture).await;
}

fn files(api: &TestServer) -> Vec<PathBuf> {
    let dir = fs::read_dir(api.images.path().join("main/shop"));
    dir.into_iter().flatten().map(|entry| entry.expect("an entry").path()).collect()
}

#[tokio::test]
async fn node_pulls_only_the_images_of_its_plan() {
    let api = TestServer::start().await;
    push(&api, "1", "first").await;
    push(&api, "2", "second").await;
    api.apply("holdfast.internal/main/shop:1").await;
    api.place(ONE).await;
    let pull = async |node: &str, layer: &str, from: u64| {
        let chunks = api.node(node).blob(&repository("shop"), &digest_of(layer.as_bytes()), from).await?;
        Ok(chunks.try_collect::<Vec<_>>().await?.concat())
    };
    assert_eq!(pull(NODE_ONE, "first", 2).await.ok(), Some(b"rst".to_vec()));
    assert_eq!(code(pull(NODE_ONE, "second", 0).await), Code::Forbidden);
    assert_eq!(code(pull(NODE_TWO, "first", 0).await), Code::Forbidden);

    // A damaged layer is not delivered, and can be pushed again.
    fs::write(api.images.path().join("main/shop").join(digest_of(b"first").hex()), "fir5t").expect("written");
    assert!(pull(NODE_ONE, "first", 0).await.is_err());
    assert_eq!(code(pull(NODE_ONE, "first", 0).await), Code::ImageNotFound);
    push(&api, "1", "first").await;
    assert_eq!(pull(NODE_ONE, "first", 0).await.ok(), Some(b"first".to_vec()));
}

#[tokio::test]
async fn layer_is_present_only_for_the_app_that_pushed_it() {
    let api = TestServer::start().await;
    push(&api, "1", "private").await;
    let owner = api.owner();
    let layer = digest_of(b"private");
    let blog = repository("blog");
    assert!(owner.has_blob(&repository("shop"), &layer).await.expect("an answer"));
    assert!(!owner.has_blob(&blog, &layer).await.expect("an answer"));
    let mount = api.bare("POST", &format!("/v2/main/blog/blobs/uploads/?mount={layer}&from=main/shop"));
    assert_eq!(mount.bearer_auth(OWNER).fetch().await.status(), 202, "an upload is asked for");
    let (manifest, _) = image("private", &Platform::host().architecture);
    assert_eq!(code(owner.push_manifest(&blog, &digest_of(&manifest), manifest).await), Code::ImageInvalid);
    let mut request = shop("holdfast.internal/main/shop:1");
    assert_eq!(code(api.client(FOREIGN).plan(&name("other"), &request).await), Code::Forbidden);
    request.manifest.app = name("blog");
    assert_eq!(code(owner.plan(&name("main"), &request).await), Code::Forbidden);
}

#[tokio::test]
async fn token_for_previews_pulls_only_what_it_has_sent() {
    const REFERENCE: &str = "holdfast.internal/main/shop:1";
    let api = TestServer::start().await;
    push(&api, "1", "private").await;
    api.apply(REFERENCE).await;
    let on = vec!["previews:main/shop".parse().expect("a scope")];
    let token = TokenRequest { on, ..token_request(TokenRole::Developer) };
    let token = api.write(routes::TOKEN_CREATE, &[], &token).await.expect("created");
    let secret = token.result.secret.expect("a secret");
    let ci = api.client(&secret);
    let own = repository("shop");
    let (manifest, config) = image("private", &Platform::host().architecture);
    let digest = digest_of(&manifest);
    let paths =
        ["manifests/1".to_owned(), format!("manifests/{digest}"), format!("blobs/{}", digest_of(b"private"))];
    let assert_pulls = async |expected: u16| {
        for path in &paths {
            let answer = api.bare("GET", &format!("/v2/main/shop/{path}")).bearer_auth(&secret).fetch().await;
            assert_eq!(answer.status().as_u16(), expected, "{path}");
        }
    };
    let expires = Some(DurationMs::from_secs(3600));
    let mut preview = ApplyRequest { env: name("pr-1"), expires, ..shop(REFERENCE) };
    preview.manifest.routes.clear();

    assert_pulls(404).await;
    let tags: Value = api.bare("GET", "/v2/main/shop/tags/list").bearer_auth(&secret).fetch_json().await;
    assert_eq!(tags["tags"], json!([]));
    assert_eq!(code(ci.plan(&name("main"), &preview).await), Code::Forbidden);
    assert_eq!(code(ci.push_manifest(&own, &digest, manifest.clone()).await), Code::ImageInvalid);

    for content in [b"private".to_vec(), config.into_bytes()] {
        let blob = digest_of(&content);
        let size = content.len() as u64;
        assert!(!ci.has_blob(&own, &blob).await.expect("an answer"));
        let (path, _) = ci.start_upload(&own, &blob, size).await.expect("started");
        ci.finish_upload(&path, &blob, 0..size, stream::iter([Ok(content.into())])).await.expect("sent");
    }
    ci.push_manifest(&own, &digest, manifest).await.expect("it has all of the content");
    assert_pulls(200).await;
    ci.plan(&name("main"), &preview).await.expect("its own image");
}

#[tokio::test]
async fn upload_goes_on_where_it_ended_and_only_right_content_is_stored() {
    let api = TestServer::start().await;
    let owner = api.owner();
    let shop = repository("shop");
    let digest = digest_of(b"0123456789");
    let (path, _) = owner.start_upload(&shop, &digest, 10).await.expect("started");
    let patch = async |range: &str| {
        let request = api.bare("PATCH", &path).bearer_auth(OWNER).header("content-range", range);
        request.body("0123").fetch().await.status().as_u16()
    };
    assert_eq!((patch("0-3").await, patch("0-3").await), (202, 416));
    let other = api.create_token(TokenRole::Developer).await;
    assert_eq!(api.bare("DELETE", &path).bearer_auth(other.secret).fetch().await.status(), 404);
    assert!(!owner.has_blob(&shop, &digest).await.expect("an answer"));
    assert_eq!(owner.start_upload(&shop, &digest, 10).await.ok(), Some((path, 4)));
    assert_eq!(upload(&api, "shop", &digest, b"012345678X").await, Err(Code::ImageInvalid));
    assert_eq!(files(&api), [] as [PathBuf; 0]);
    upload(&api, "shop", &digest, b"0123456789").await.expect("from the start");
    let content =
        api.bare("GET", &format!("/v2/main/shop/blobs/{digest}")).bearer_auth(OWNER).fetch_text().await;
    assert_eq!(content, "0123456789");
}

#[tokio::test]
async fn upload_over_the_quota_leaves_nothing() {
    let api = TestServer::start().await;
    let quota = QuotaRequest { name: name("shop"), limits: [(Resource::ImageSpace, Some(1 << 20))].into() };
    api.write(routes::APP_QUOTA_SET, MAIN_ORG, &quota).await.expect("set");
    let large = vec![7; 3 << 20];
    assert_eq!(upload(&api, "shop", &digest_of(&large), &large).await, Err(Code::QuotaExceeded));
    // Docker does not say the size before.
    let started = api.bare("POST", "/v2/main/shop/blobs/uploads/").bearer_auth(OWNER).fetch().await;
    let path = started.headers()["location"].to_str().expect("a path");
    let answer: Value = api.bare("PATCH", path).bearer_auth(OWNER).body(large.clone()).fetch_json().await;
    assert_eq!(answer["errors"][0]["code"], "DENIED", "{answer}");
    let pushed = api.owner().read(routes::PUSHED_IMAGES, &[&"main", &"shop"]).await.expect("a list");
    assert_eq!((pushed.used.bytes(), files(&api).len()), (0, 0));
    upload(&api, "blog", &digest_of(&large), &large).await.expect("another app has its own");
}

#[tokio::test]
async fn image_for_another_architecture_is_not_deployed() {
    let api = TestServer::start().await;
    push_for(&api, "1", "layer", "s390x").await;
    let refused = refusal(api.owner().plan(&name("main"), &shop("holdfast.internal/main/shop:1")).await);
    assert!(refused.code == Code::ImageInvalid && refused.detail.contains("linux/s390x"), "{refused:?}");
}

#[tokio::test]
async fn password_is_a_token_only_at_the_registry() {
    let api = TestServer::start().await;
    let anonymous = api.bare("GET", "/v2/").fetch().await;
    assert_eq!(
        (anonymous.status().as_u16(), &anonymous.headers()["www-authenticate"]),
        (401, &"Basic realm=\"holdfast\"".parse().expect("a header"))
    );
    for (path, secret, status) in [("/v2/", OWNER, 200), ("/v2/", VIEWER, 403), ("/v1/whoami", OWNER, 401)] {
        assert_eq!(
            api.bare("GET", path).basic_auth("token", Some(secret)).fetch().await.status(),
            status,
            "{path}"
        );
    }
}
