//! Every route against every role: permitted roles pass, all others are rejected without side effects.

use crate::http_api::{access::everything, test_server::*};
use holdfast_api::{Client, Code, TokenRole, routes};
use std::{collections::BTreeSet, fs, path::Path};

/// Method and path of each route that the access table allows for this column.
fn of_column(column: &str) -> BTreeSet<(String, String)> {
    let page = holdfast_server::access();
    let cells = |line: &str| line.split('|').map(|cell| cell.trim().to_owned()).collect::<Vec<_>>();
    let mut lines = page.lines().filter(|line| line.starts_with('|'));
    let head = cells(lines.next().expect("a head"));
    let at = head.iter().position(|cell| cell == column).expect("a column");
    let rows = lines.skip(1).map(cells).filter(|row| row[at] == "yes");
    rows.map(|row| (row[1].clone(), row[2].trim_matches('`').to_owned())).collect()
}

#[tokio::test]
async fn docs_list_permissions_per_role() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference/access.md");
    let written = holdfast_server::access();
    if std::env::var_os("UPDATE_ACCESS").is_some() {
        fs::write(&path, &written).expect("docs can be written");
    }
    let copy = fs::read_to_string(&path).expect("docs/reference/access.md; UPDATE_ACCESS=1 makes it");
    assert!(
        copy == written,
        "docs/reference/access.md is not what the table says; UPDATE_ACCESS=1 writes it anew"
    );
}

#[tokio::test]
async fn role_access_matches_documented_permissions() {
    let api = TestServer::with_shop().await;
    let open = of_column("all");
    let mut secrets = Vec::new();
    for role in TokenRole::ALL {
        secrets.push((role, api.create_token(role).await.secret));
    }
    let head = api.head();
    for (role, secret) in &secrets {
        let may = of_column(role.as_str());
        for (method, path, url) in everything("main") {
            let key = (method.clone(), path.to_owned());
            if open.contains(&key) || may.contains(&key) {
                continue;
            }
            // As through a proxy, because a client on loopback may read the metrics.
            let request = api.bare(&method, &url).bearer_auth(secret).header("x-real-ip", "192.0.2.1");
            let (status, problem) = problem(request.request_id(api.id())).await;
            assert_eq!((status, problem.code), (403, Code::Forbidden), "{role} {method} {path}");
        }
    }
    assert_eq!(api.head(), head, "refused requests write nothing");
    for (role, secret) in &secrets {
        let may = of_column(role.as_str());
        for (method, path, url) in everything("main") {
            // Personal operations need a user's token and are tested with users. Revealing also needs a scope
            // and is tested with secrets.
            let is_tried_elsewhere = path.starts_with("/v1/whoami/") || path.ends_with("/reveal");
            if !may.contains(&(method.clone(), path.to_owned())) || is_tried_elsewhere {
                continue;
            }
            // A write without a body and a request id has no effect; only authorization is checked here.
            let answer = api.bare(&method, &url).bearer_auth(secret).fetch().await;
            assert!(![401, 403].contains(&answer.status().as_u16()), "{role} {method} {path}");
        }
    }
}

#[tokio::test]
async fn cannot_grant_or_revoke_beyond_own_permissions() {
    let api = TestServer::start().await;
    let admin = api.client_with(TokenRole::Admin).await;
    for role in TokenRole::ALL {
        let given = admin.write(routes::TOKEN_CREATE, &[], api.id(), &token_request(role)).await;
        assert_eq!(given.is_ok(), role != TokenRole::Owner, "{role}");
    }
    let tokens = api.owner().rows(routes::TOKENS, &[]).await.expect("tokens");
    let of = |role: TokenRole| tokens.iter().find(|row| row.role == role && !row.revoked).expect("one").id;
    let refused =
        admin.order(routes::TOKEN_REVOKE, &[&of(TokenRole::Owner)], api.id()).await.expect_err("an owner's");
    assert_eq!(refused.code(), Some(Code::Forbidden));
    admin.order(routes::TOKEN_REVOKE, &[&of(TokenRole::Auditor)], api.id()).await.expect("an auditor's");
}

#[tokio::test]
async fn developer_deploys_and_auditor_reads_audit_log() {
    let api = TestServer::start().await;
    let developer = api.client_with(TokenRole::Developer).await;
    let auditor = api.client_with(TokenRole::Auditor).await;
    let request = shop(IMAGE);
    developer.write(routes::APPLY, MAIN_ORG, api.id(), &request).await.expect("applied");
    let kinds = async |client: &Client| {
        all_events(client).await.into_iter().map(|row| row.kind).collect::<BTreeSet<_>>()
    };
    let seen = kinds(&auditor).await;
    assert!(["deploy.started", "token.created", "node.enrolled"].iter().all(|kind| seen.contains(*kind)));
    let theirs = kinds(&developer).await;
    assert!(theirs.contains("deploy.started"));
    assert!(!theirs.contains("token.created") && !theirs.contains("node.enrolled"), "{theirs:?}");
    let refused = auditor.write(routes::APPLY, MAIN_ORG, api.id(), &request).await.expect_err("reads only");
    assert_eq!(refused.code(), Some(Code::Forbidden));
    let who = auditor.read(routes::WHOAMI, &[]).await.expect("an answer");
    assert_eq!(who.role, TokenRole::Auditor);
}
