//! The backup store of an org. Its password and variables are sealed in the log, and only nodes with a volume of the
//! org get them.
//!
//! Invariant `backups_stay_readable`: once there are backups, the place and the password of the store change only by a
//! guarded act.

use crate::{
    bearer_secret::Secret,
    http::{ActionPreview, ApiError, GuardedAction, Http, Prepared, Read, Result, Write, missing, refused},
    resources::secrets::name_of,
};
use axum::http::Uri;
use holdfast_api::{
    BACKUP_STORE_VARIABLES, BackupStoreReplaceRequest, BackupStoreRequest, BackupStoreRow, Code, Override,
    Problem, SecretText,
};
use holdfast_domain::{
    Command, State,
    volumes::{Volume, VolumeCommand},
};
use holdfast_types::{OrgId, limits, volume::BackupStore};
use serde_json::json;
use std::collections::BTreeMap;

const BACKUPS_STAY_READABLE: &str = "backups_stay_readable";
/// The place that the secrets are sealed for.
const ENCRYPTION_CONTEXT: &str = "backup store of volumes";
/// Two names of one setting.
const ENDPOINT: [&str; 2] = ["AWS_ENDPOINT", "AWS_ENDPOINT_URL"];

/// `GET …/backup-store`
pub(crate) async fn show(read: Read, org: OrgId) -> Result<BackupStoreRow> {
    let store = read.state.volumes.stores.get(&org);
    let store = store.ok_or_else(|| missing("the backup store").with_hint("holdfast volumes store set"))?;
    let (backups, by) = (backups_in(&read.state, org, &store.url), name_of(&read.state, store.by));
    Ok(BackupStoreRow { url: store.url.clone(), backups, by, at: store.at })
}

/// `POST …/backup-store`
pub(crate) async fn set(write: Write<BackupStoreRequest>, org: OrgId) -> Result<Prepared> {
    let (http, mut request) = (&write.http, write.body);
    // Two requests at once would each generate a password, and only one would be valid.
    let lock = http.core.keyring().map_err(Problem::from)?.lock().await;
    let state = http.core.state();
    let old = open(http, &state, org).await?;
    let generated = (old.is_none() && request.password.is_none())
        .then(|| Secret::make(http.core.random()).reveal().to_owned());
    request.password = request.password.or(generated.clone().map(SecretText::new));
    let new = merged(old.as_ref(), request)?;
    let risks = old.map(|old| risks(&state, org, &old, &new)).unwrap_or_default();
    if !risks.is_empty() {
        let detail = format!("the store is in use, and {}", risks.join("; "));
        return Err(refused(Code::Conflict, detail).with_hint("holdfast volumes store set --replace"));
    }
    Ok((command(http, org, &new).await?, generated, lock).into())
}

/// `POST …/backup-store/replace`
pub(crate) async fn replace(write: Write<BackupStoreReplaceRequest>, org: OrgId) -> Result<GuardedAction> {
    let (http, state) = (&write.http, &write.state);
    let old = open(http, state, org).await?;
    let old = old.ok_or_else(|| missing("the backup store").with_hint("holdfast volumes store set"))?;
    let new = merged(Some(&old), write.body.store)?;
    let (irreversible, command) = (risks(state, org, &old, &new), command(http, org, &new).await?);
    let acknowledge = Override {
        invariant: BACKUPS_STAY_READABLE.to_owned(),
        type_this: "I have the old settings".to_owned(),
    };
    let shown = ActionPreview {
        will: vec![
            format!("from now on the org's volumes are backed up to {}", new.url),
            "no backup is copied, deleted or encrypted again".to_owned(),
        ],
        touches: vec!["the backups of all volumes of the org".to_owned()],
        overrides: (!irreversible.is_empty()).then_some(acknowledge).into_iter().collect(),
        irreversible,
        facts: json!({ "store": old.url, "backups": backups_in(state, org, &old.url) }),
        state: json!({ "the store was set": state.volumes.stores.get(&org).map(|store| store.at.to_string()) }),
        ..ActionPreview::default()
    };
    Ok(GuardedAction::new("volumes store set".to_owned(), Ok(shown), |_| command))
}

/// Decrypts the store of an org, if it has one.
pub(super) async fn open(http: &Http, state: &State, org: OrgId) -> Result<Option<BackupStore>> {
    let Some(store) = state.volumes.stores.get(&org) else { return Ok(None) };
    let text =
        http.core.decrypt_password(org, ENCRYPTION_CONTEXT, &store.sealed).await.map_err(Problem::from)?;
    // The error of the parser could quote a secret.
    serde_json::from_str(&text)
        .map(Some)
        .map_err(|_| refused(Code::Internal, "the backup store cannot be read"))
}

async fn command(http: &Http, org: OrgId, store: &BackupStore) -> Result<Command> {
    let text = serde_json::to_string(store).expect("a store is plain data");
    let sealed = http.core.encrypt_password(org, ENCRYPTION_CONTEXT, &text).await.map_err(Problem::from)?;
    Ok(Command::Volume(VolumeCommand::SetStore { org, url: store.url.clone(), sealed }))
}

fn volumes_of(state: &State, org: OrgId) -> impl Iterator<Item = &Volume> {
    state.volumes.all.values().map(AsRef::as_ref).filter(move |volume| volume.org == org)
}

fn backups_in(state: &State, org: OrgId, url: &str) -> usize {
    let backups = volumes_of(state, org).flat_map(|volume| &volume.report.backups);
    backups.filter(|backup| backup.repository.rsplit_once('/').is_some_and(|(store, _)| store == url)).count()
}

/// What a change of the store would cost.
fn risks(state: &State, org: OrgId, old: &BackupStore, new: &BackupStore) -> Vec<String> {
    let has_backups = volumes_of(state, org).any(|it| !it.report.backups.is_empty() || it.source.is_some());
    // A repository has its password from the first attempt on, before the log knows a backup in it.
    let has_repositories = has_backups
        || volumes_of(state, org).any(|it| it.is_current() && (it.backup.is_some() || it.last_task > 0));
    let endpoint = |store: &BackupStore| ENDPOINT.iter().find_map(|name| store.variables.get(*name)).cloned();
    let mut risks = Vec::new();
    if old.password != new.password && has_repositories {
        risks.push(
            "existing repositories open only with the old password, which is forgotten: their backups and restores \
             fail unless the new one was added to each with restic key add"
                .to_owned(),
        );
    }
    if old.url != new.url && has_backups {
        risks.push(format!("the backups in {} stay there, and are no longer verified or pruned", old.url));
    }
    if endpoint(old) != endpoint(new) && has_backups {
        risks.push("backups at the old endpoint cannot be reached until it is set again".to_owned());
    }
    risks
}

/// The store with the changes of a request. No error quotes a value, since any of them may be a secret.
fn merged(old: Option<&BackupStore>, request: BackupStoreRequest) -> Result<BackupStore> {
    let url = request.url.map(|url| url.trim_end_matches('/').to_owned()).or_else(|| Some(old?.url.clone()));
    let url = url.ok_or_else(|| invalid("url", "the first store needs a URL"))?;
    check_url("url", &url)?;
    let password = request.password.map(|text| text.reveal().to_owned());
    let password = password.or_else(|| Some(old?.password.clone())).unwrap_or_default();
    // restic trims the password that it reads from a file.
    if password.is_empty()
        || password.len() > limits::REGISTRY_SECRET_BYTES
        || password.contains(char::is_control)
        || password.trim() != password
    {
        let max = limits::REGISTRY_SECRET_BYTES;
        return Err(invalid(
            "password",
            format!("a password is one line of 1 to {max} bytes, without spaces around it"),
        ));
    }
    let variables =
        variables(old.map(|old| old.variables.clone()).unwrap_or_default(), &request.credentials)?;
    Ok(BackupStore { url, password, variables })
}

fn variables(
    mut variables: BTreeMap<String, String>,
    given: &BTreeMap<String, SecretText>,
) -> Result<BTreeMap<String, String>> {
    if given.contains_key("AWS_ACCESS_KEY_ID") {
        variables.remove("AWS_SESSION_TOKEN");
    }
    for (name, value) in given {
        let value = value.reveal();
        if !BACKUP_STORE_VARIABLES.contains(&name.as_str()) {
            return Err(invalid(
                "credentials",
                format!("a store accepts only {}", BACKUP_STORE_VARIABLES.join(", ")),
            ));
        }
        if value.len() > limits::REGISTRY_SECRET_BYTES || !value.bytes().all(|byte| byte.is_ascii_graphic()) {
            let max = limits::REGISTRY_SECRET_BYTES;
            return Err(invalid(
                "credentials",
                format!("{name} must be at most {max} ASCII characters without spaces"),
            ));
        }
        let is_replaced =
            |other: &str| other == name || ENDPOINT.contains(&other) && ENDPOINT.contains(&&**name);
        variables.retain(|other, _| !is_replaced(other));
        variables.extend((!value.is_empty()).then(|| (name.clone(), value.to_owned())));
    }
    if variables.contains_key("AWS_ACCESS_KEY_ID") != variables.contains_key("AWS_SECRET_ACCESS_KEY") {
        return Err(invalid(
            "credentials",
            "set both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or neither",
        ));
    }
    if let Some(endpoint) = ENDPOINT.iter().find_map(|name| variables.get(*name)) {
        let uri = endpoint.parse::<Uri>().ok().filter(|_| !endpoint.contains('@'));
        match uri.as_ref().and_then(Uri::scheme_str) {
            Some("https") => {}
            Some("http") if variables.contains_key("AWS_ALLOW_HTTP") => {}
            Some("http") => {
                return Err(invalid("credentials", "an endpoint without TLS needs AWS_ALLOW_HTTP=true"));
            }
            _ => {
                return Err(invalid(
                    "credentials",
                    "the endpoint must be a URL like https://HOST, without a user",
                ));
            }
        }
    }
    Ok(variables)
}

/// Refuses credentials in a URL, since it is stored and shown as it is. The domain checks the rest.
pub(super) fn check_url(field: &str, url: &str) -> Result<()> {
    if url.contains("://") && url.contains(['@', '?']) {
        Err(invalid(field, "a URL must not contain credentials; set the store's AWS_… variables"))
    } else {
        Ok(())
    }
}

fn invalid(field: &str, detail: impl Into<String>) -> ApiError {
    refused(Code::InvalidValue, detail.into()).with_path(field.to_owned())
}
