//! Releases with several images: their pins, who may use them, and warnings about their data.

use super::*;
use holdfast_api::{DeployRequest, ProcessSelection, RollbackQuery, ScaleRequest, TokenRequest};
use holdfast_domain::{DeployCommand, DeployFailure};
use holdfast_golden::assert_wording;
use holdfast_types::manifest::PullPolicy;
use std::sync::atomic::Ordering;

const CLOSED: &str = "oci:/closed:1";
const POSTGRES: &str = "registry.test/postgres:18";

/// `shop` with a process `db` of this image, and these volumes.
fn stack(db: &str, volumes: Value) -> ApplyRequest {
    let mut request = shop_with(IMAGE, volumes);
    let process = serde_json::from_value(json!({ "image": db, "memory": "64Mi" })).expect("a process");
    request.manifest.processes.insert(name("db"), process);
    request
}

fn data(process: &str, path: &str) -> Value {
    json!([{ "name": "data", "process": process, "path": path, "size": "100Mi" }])
}

fn deploy(image: &str, process: Option<&str>) -> DeployRequest {
    DeployRequest { image: image.into(), process: process.map(name) }
}

#[tokio::test]
async fn deploy_changes_one_pin_and_keeps_the_others() {
    let api = TestServer::start().await;
    let mut request = stack(POSTGRES, json!([]));
    let plan = api.owner().plan(&name("main"), &request).await.expect("planned");
    assert_eq!(plan.images, [(name("db"), pinned(POSTGRES)), (name("web"), pinned(IMAGE))].into());
    // The tag has moved since this digest was shown.
    let shown = pinned("earlier").digest;
    request.digests.insert(name("db"), shown.clone());
    api.write(routes::APPLY, MAIN_ORG, &request).await.expect("applied");

    let deployed = async |body| api.write(routes::DEPLOY, SHOP_PROD, &body).await.map(|it| it.result.images);
    let images = deployed(deploy("registry.test/shop:2", None)).await.expect("deployed");
    assert_eq!((&images["web"], &images["db"].digest), (&pinned("registry.test/shop:2"), &shown));
    let images = deployed(deploy(POSTGRES, Some("web"))).await.expect("deployed");
    assert_eq!((&images["web"], &images["db"].digest), (&pinned(POSTGRES), &shown));
    assert_wording!("no process is named", refusal(deployed(deploy(IMAGE, None)).await).detail);
    assert_eq!(code(deployed(deploy(IMAGE, Some("wbe"))).await), Code::NoSuchProcess);

    let query = RollbackQuery { target: Some("2".into()), reopen: false };
    let plan = api.owner().read_with(routes::ROLLBACK_PLAN, SHOP_PROD, &query).await.expect("planned");
    assert_eq!((plan.release.number, plan.release.author.as_str()), (2, "owner"));
    assert!(plan.changes.iter().any(|it| it.path == "processes.web.image" && it.after.is_none()), "{plan:?}");
}

/// A server where this request serves, and whose registry has then moved all tags.
async fn with_moved_tags(request: &ApplyRequest) -> VolumeFixture {
    let fixture = VolumeFixture::start().await;
    fixture.report_data(ready()).await;
    let api = &fixture.api;
    let deploy = api.write(routes::APPLY, MAIN_ORG, request).await.expect("applied").result.deploy;
    let deploy = deploy.expect("a deploy");
    api.submit(Command::Deploy(DeployCommand::StartRolling { deploy })).await;
    api.submit(Command::Deploy(DeployCommand::CutOver { deploy })).await;
    api.submit(Command::Deploy(DeployCommand::Succeed { deploy })).await;
    api.registry.has_moved_tags.store(true, Ordering::SeqCst);
    fixture
}

#[tokio::test]
async fn apply_keeps_an_image_with_data_until_it_is_pulled() {
    let request = stack(POSTGRES, data("db", "/var/lib/postgresql"));
    let fixture = with_moved_tags(&request).await;
    let api = &fixture.api;

    let plan = api.owner().plan(&name("main"), &request).await.expect("planned");
    assert_eq!(plan.images, [(name("db"), pinned(POSTGRES)), (name("web"), moved(IMAGE))].into());
    let newer = &plan.newer_images[0];
    assert_eq!((&newer.image, &newer.processes[..]), (&moved(POSTGRES), &[name("db")][..]));
    assert!(plan.warnings.contains(&newer.warning()), "{:?}", plan.warnings);

    let pulling = ApplyRequest { pull: true, ..request.clone() };
    let plan = api.owner().plan(&name("main"), &pulling).await.expect("planned");
    assert_eq!((&plan.images["db"], plan.newer_images.len()), (&moved(POSTGRES), 0));

    // Without names, a pull leaves the app's own image alone.
    let pulled = api.write(routes::PULL, SHOP_PROD, &ProcessSelection::default()).await.expect("pulled");
    assert_eq!(pulled.result.images, [(name("db"), moved(POSTGRES)), (name("web"), pinned(IMAGE))].into());
    let unknown = ProcessSelection { processes: vec![name("bd")] };
    assert_eq!(code(api.write(routes::PULL, SHOP_PROD, &unknown).await), Code::NoSuchProcess);
}

#[tokio::test]
async fn apply_that_only_misses_a_newer_image_is_refused() {
    let mut request = stack(POSTGRES, data("db", "/var/lib/postgresql"));
    request.manifest.processes.get_mut("web").expect("declared").pull = Some(PullPolicy::Missing);
    let fixture = with_moved_tags(&request).await;
    let api = &fixture.api;
    assert_eq!(code(api.write(routes::APPLY, MAIN_ORG, &request).await), Code::Conflict);

    // Kept images need no registry.
    api.registry.off.store(true, Ordering::SeqCst);
    request.manifest.processes.get_mut("web").expect("declared").args = vec!["fixed".to_owned()];
    api.owner().plan(&name("main"), &request).await.expect("planned");
    let applied = api.write(routes::APPLY, MAIN_ORG, &request).await.expect("applied");
    assert_eq!(applied.result.images, [(name("db"), pinned(POSTGRES)), (name("web"), pinned(IMAGE))].into());
}

#[tokio::test]
async fn console_updates_kept_images() {
    let fixture = with_moved_tags(&stack(POSTGRES, data("db", "/var/lib/postgresql"))).await;
    let api = &fixture.api;
    let visitor = crate::http_api::console::Visitor::new(api, OWNER).await;
    visitor.submit("/apps/shop/prod/deploys", "pull", &[("app", "shop"), ("env", "prod")]).await;

    let release = api.owner().read(routes::ENV, SHOP_PROD).await.expect("a status").release;
    assert_eq!(release.expect("a release").images["db"], moved(POSTGRES));
}

#[tokio::test]
async fn rollback_shows_what_it_undoes_of_a_failed_deploy() {
    let api = TestServer::start().await;
    let deploy = api.apply(IMAGE).await.result.deploy.expect("a deploy");
    api.submit(Command::Deploy(DeployCommand::StartRolling { deploy })).await;
    api.submit(Command::Deploy(DeployCommand::CutOver { deploy })).await;
    api.submit(Command::Deploy(DeployCommand::Succeed { deploy })).await;
    let deploy = api.apply(POSTGRES).await.result.deploy.expect("a deploy");
    let failure = DeployFailure::Deadline { waiting: String::new() };
    api.submit(Command::Deploy(DeployCommand::Fail { deploy, failure })).await;
    let plan = api.owner().read_with(routes::ROLLBACK_PLAN, SHOP_PROD, &RollbackQuery::default()).await;
    let changes = plan.expect("planned").changes;
    let paths: Vec<&str> = changes.iter().map(|change| change.path.as_str()).collect();
    assert_eq!(paths, ["image.ref", "image.digest", "deploy"]);
    assert_eq!((changes[0].before.as_deref(), changes[0].after.as_deref()), (Some(POSTGRES), Some(IMAGE)));
}

#[tokio::test]
async fn developer_gets_no_closed_image_of_another_process() {
    let fixture = VolumeFixture::start().await;
    fixture.report_data(ready()).await;
    let api = &fixture.api;
    let developer = api.client_with(TokenRole::Developer).await;
    let apply = async |request| developer.write(routes::APPLY, MAIN_ORG, api.id(), &request).await;
    let named = refusal(apply(stack(CLOSED, json!([]))).await);
    assert_eq!((named.code, named.path.as_deref()), (Code::Forbidden, Some("processes.db.image")));

    api.write(routes::APPLY, MAIN_ORG, &stack(CLOSED, data("db", "/data"))).await.expect("an owner may");
    let own = "registry.test/own:1";
    let mut refusals = vec![refusal(apply(stack(own, data("web", "/data"))).await)];
    for process in [None, Some("db")] {
        refusals
            .push(refusal(developer.write(routes::DEPLOY, SHOP_PROD, api.id(), &deploy(own, process)).await));
    }
    for refused in &refusals {
        assert_wording!("image cannot be pulled", super::without_reason(refused));
    }

    // A volume is as closed as the images that mount it, not as the others of its release.
    api.write(routes::APPLY, MAIN_ORG, &stack(CLOSED, data("web", "/data"))).await.expect("an owner may");
    apply(stack(own, data("db", "/data"))).await.expect("an open volume");
    let exposed = refusal(api.write(routes::DEPLOY, SHOP_PROD, &deploy(CLOSED, Some("db"))).await);
    assert_wording!("volume would be exposed", exposed.detail);
    api.write(routes::DEPLOY, SHOP_PROD, &deploy(CLOSED, None)).await.expect("web has no volume");
}

#[tokio::test]
async fn volume_gives_nothing_of_a_closed_namespace() {
    let fixture = VolumeFixture::start().await;
    fixture.report_data(ready()).await;
    let api = &fixture.api;
    let namespace = serde_json::from_value(json!({ "path": "payroll" })).expect("a request");
    api.write(routes::NAMESPACE_CREATE, MAIN_ORG, &namespace).await.expect("created");
    let unbound = shop_with(IMAGE, data("web", "/data"));
    let mut bound = shop_with(IMAGE, data("web", "/data"));
    bound.manifest.config.namespaces.push("payroll".parse().expect("a path"));
    api.write(routes::APPLY, MAIN_ORG, &bound).await.expect("applied");
    let on = vec!["env:main/shop/prod".parse().expect("a scope")];
    let token = TokenRequest { on, ..token_request(TokenRole::Operator) };
    let token = api.write(routes::TOKEN_CREATE, &[], &token).await.expect("created");
    let secret = token.result.secret.expect("a secret");
    let env = DATA.trim_end_matches("/volumes/data");
    let mut without_volume = unbound.clone();
    without_volume.manifest.volumes.clear();
    let mut with_secret = json!(without_volume);
    with_secret["secrets"] = json!({ "KEY": "value" });
    for (path, body) in [
        (format!("{DATA}/copy-in"), Value::Null),
        (format!("{DATA}/copy-out"), Value::Null),
        (format!("{DATA}/restore"), json!({ "snapshot": 1 })),
        (format!("{env}/runs"), json!({ "name": "web", "command": ["id"] })),
        (format!("{env}/secrets"), json!({ "secrets": { "KEY": "value" } })),
        (format!("{env}/secrets/rollback"), json!({ "version": 1 })),
        ("/v1/orgs/main/apply".to_owned(), json!(unbound)),
        ("/v1/orgs/main/apply".to_owned(), with_secret),
    ] {
        let request = api.bare("POST", &path).bearer_auth(&secret).request_id(api.id());
        let request = request.header("content-type", "application/json").body(body.to_string());
        let (status, refused) = problem(request).await;
        assert!(status == 403 && refused.detail.contains("payroll"), "{path}: {refused:?}");
    }
}

#[tokio::test]
async fn image_that_moves_its_data_beside_the_volume_is_confirmed_once() {
    let fixture = VolumeFixture::start().await;
    fixture.report_data(ready()).await;
    let api = &fixture.api;
    let volumes = || data("db", "/var/lib/postgresql/data");
    api.write(routes::APPLY, MAIN_ORG, &stack(IMAGE, volumes())).await.expect("applied");
    let upgrade = stack(POSTGRES, volumes());
    let plan = api.owner().plan(&name("main"), &upgrade).await.expect("planned");
    let uncovered: Vec<_> =
        plan.uncovered.iter().map(|it| (it.process.as_str(), it.path.as_str(), it.has_data)).collect();
    assert_eq!(uncovered, [("db", "/var/lib/postgresql", true)]);
    let applied = api.write(routes::APPLY, MAIN_ORG, &upgrade).await;
    let deployed = api.write(routes::DEPLOY, SHOP_PROD, &deploy(POSTGRES, Some("db"))).await;
    for refused in [applied, deployed] {
        assert_eq!(into_problem(refused.expect_err("not confirmed")).code, Code::ConfirmationRequired);
    }
    let mut confirmed = upgrade.clone();
    confirmed.allow_ephemeral.insert("/var/lib/postgresql".to_owned());
    api.write(routes::APPLY, MAIN_ORG, &confirmed).await.expect("applied");
    assert!(api.owner().plan(&name("main"), &upgrade).await.expect("planned").uncovered.is_empty());
}

#[tokio::test]
async fn warns_of_data_outside_volumes_and_refuses_split_data() {
    let fixture = VolumeFixture::start().await;
    fixture.report_data(ready()).await;
    let api = &fixture.api;
    // The warning about data outside volumes names its process and the instruction of the image.
    let loses_data = |lines: &[String], process: &str| {
        lines.iter().find(|line| line.contains("(VOLUME)") && line.contains(&format!(" {process} "))).cloned()
    };
    for (path, is_lost) in
        [("/var/lib", false), ("/var/lib/postgresql", false), ("/var/lib/postgresql/data", true)]
    {
        let plan =
            api.owner().plan(&name("main"), &stack(POSTGRES, data("db", path))).await.expect("planned");
        assert_eq!(loses_data(&plan.warnings, "db").is_some(), is_lost, "{path}: {:?}", plan.warnings);
    }

    // Beside the volume of the manifest, the `VOLUME` gets one of its own, unless the user lets its files go.
    let mut beside = stack(POSTGRES, data("db", "/data"));
    for (is_adopted, accepted) in [(true, None), (false, Some("/var/lib/postgresql".to_owned()))] {
        beside.allow_ephemeral.extend(accepted);
        let plan = api.owner().plan(&name("main"), &beside).await.expect("planned");
        assert_eq!(plan.changes.iter().any(|change| change.path.contains("db-postgresql")), is_adopted);
        assert!(plan.uncovered.is_empty() && loses_data(&plan.warnings, "db").is_none(), "{plan:?}");
    }

    let mut inside = stack(POSTGRES, data("db", "/data"));
    inside.manifest.volumes[0].path = Some("/var/lib/postgresql/data".to_owned());
    inside.manifest.volumes[0].name = name("inside");
    inside.start_empty.insert(name("inside"));
    api.write(routes::APPLY, MAIN_ORG, &inside).await.expect("applied");
    let scale = ScaleRequest { process: name("db"), replicas: 2, others: Default::default() };
    assert_eq!(code(api.write(routes::SCALE, SHOP_PROD, &scale).await), Code::Conflict);
    let notes = api.owner().read(routes::ENV, SHOP_PROD).await.expect("a status").notes;
    assert_wording!("notes of the status", notes.join("\n"));
    assert!(loses_data(&notes, "db").is_some_and(|note| note.contains("/var/lib/postgresql ")), "{notes:?}");
    let deployed = api.write(routes::DEPLOY, SHOP_PROD, &deploy(POSTGRES, Some("web"))).await;
    let warnings = deployed.expect("deployed").result.warnings;
    assert!(loses_data(&warnings, "web").is_none() && loses_data(&warnings, "db").is_none(), "{warnings:?}");
}
