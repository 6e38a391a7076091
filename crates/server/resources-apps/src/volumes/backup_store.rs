//! The backup stores of orgs, and that of the cluster. Password and variables are sealed in the log. No node gets the
//! password: see `repositories.rs`.
//!
//! The password of the cluster's store is the recovery key. An org without a store uses a folder of it. Where a function
//! takes an optional org, `None` is the cluster.
//!
//! Invariant `backups_stay_readable`: once there are backups, the place and the password of the store change only by a
//! guarded act.

use super::{repositories, store_check};
use axum::http::Uri;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use holdfast_api::{
    BACKUP_STORE_VARIABLES, BackupStoreReplaceRequest, BackupStoreRequest, BackupStoreRow, Code, Override,
    Page, PageQuery, Problem, SecretText, StoredVolume,
};
use holdfast_domain::{
    Command, State,
    volumes::{Volume, VolumeCommand},
};
use holdfast_server_core::{Core, Secret};
use holdfast_server_http::{
    ActionPreview, ApiError, GuardedAction, Http, Order, Prepared, Read, Result, Write, lookup, missing,
    page, refused,
};
use holdfast_server_services::actor_names::name_of;
use holdfast_server_storage::backups::{
    catalog,
    store_setting::{ACCESS_KEY, CLUSTER, ENCRYPTION_CONTEXT, StoreSettings, decrypt},
};
use holdfast_types::{NodeId, OrgId, limits};
use serde_json::json;
use std::collections::BTreeMap;

const BACKUPS_STAY_READABLE: &str = "backups_stay_readable";
/// Two names of one setting.
const ENDPOINT: [&str; 2] = ["AWS_ENDPOINT", "AWS_ENDPOINT_URL"];
/// Repositories in one page of a list. Opening one takes two derivations of keys.
const LISTED_REPOSITORIES: usize = 8;

/// `GET …/backup-store`
pub(crate) async fn show(read: Read, org: OrgId) -> Result<BackupStoreRow> {
    let row = row(&read, org).await;
    row.ok_or_else(|| missing("the backup store").with_hint("holdfast volumes store set URL"))
}

/// The backup store of an org with its problems, if it has one.
pub(crate) async fn row(read: &Read, org: OrgId) -> Option<BackupStoreRow> {
    let store = read.state.volumes.store_of(org)?;
    let backups = backups_in(&read.state, Some(org), &store.url);
    let by = name_of(&read.state, store.by);

    // A server without its master key still shows the rest, and its health names that fault.
    let mut problems = Vec::new();
    if let Ok(Some(opened)) = open(&read.http, &read.state, org).await {
        problems.extend(store_check::problems(&read.state, org, &opened));
        problems.extend(repositories::problems(&read.state, org, &opened));
    }
    Some(BackupStoreRow { url: store.url.clone(), backups, by, at: store.at, problems })
}

/// `GET …/backup-store/volumes`
pub(crate) async fn list(read: Read, org: OrgId) -> Result<Page<StoredVolume>> {
    let Some(store) = open(&read.http, &read.state, org).await? else {
        return Err(missing("the backup store").with_hint("holdfast volumes store set URL"));
    };
    let all =
        catalog::repositories(&store).await.map_err(|error| refused(Code::Conflict, error.to_string()))?;

    let limit = read.query.limit.map_or(LISTED_REPOSITORIES, |limit| limit.min(LISTED_REPOSITORIES));
    let query = PageQuery { limit: Some(limit), ..read.query.clone() };
    let keyed: Vec<(String, String)> = all.into_iter().map(|(_, url)| (url.clone(), url)).collect();
    let Page { rows: urls, next } = page(keyed, &query, Order::Ascending);

    let mut rows = Vec::new();
    for url in urls {
        rows.push(catalog::describe(&store, url).await);
    }
    Ok(Page { rows, next })
}

/// `POST …/backup-store`
pub(crate) async fn set(write: Write<BackupStoreRequest>, org: OrgId) -> Result<Prepared> {
    set_store(write, Some(org)).await
}

/// `POST /v1/backups/store`
pub(crate) async fn set_of_cluster(write: Write<BackupStoreRequest>, (): ()) -> Result<Prepared> {
    let log_backups = write.http.cluster.as_ref().and_then(|cluster| cluster.backups());
    if log_backups.is_some_and(|backups| backups.has_destination()) {
        let error = refused(Code::Conflict, "the leader backs up the log with --backup-to");
        return Err(
            error.with_hint("start the servers without --backup-to and its key, then the same command")
        );
    }
    set_store(write, None).await
}

/// `POST …/backup-store/replace`
pub(crate) async fn replace(write: Write<BackupStoreReplaceRequest>, org: OrgId) -> Result<GuardedAction> {
    replace_store(write, Some(org)).await
}

/// `POST /v1/backups/store/replace`
pub(crate) async fn replace_of_cluster(
    write: Write<BackupStoreReplaceRequest>,
    (): (),
) -> Result<GuardedAction> {
    replace_store(write, None).await
}

/// The command that sets a store.
const fn set_command(org: Option<OrgId>) -> &'static str {
    if org.is_some() { "holdfast volumes store set URL" } else { "holdfast backups enable URL" }
}

/// Sets or changes the backup store of an org, or of the cluster if `org` is `None`. Refuses a change that would make
/// existing backups unreadable.
async fn set_store(write: Write<BackupStoreRequest>, org: Option<OrgId>) -> Result<Prepared> {
    let http = &write.http;
    let mut request = write.body;

    // Without the lock, two requests at once would each generate a password, and only one would be valid.
    let lock = http.core.keyring().map_err(Problem::from)?.lock().await;
    let state = http.core.state();
    let old = decrypt(&http.core, &state, org).await?;
    let mut generated = None;
    if old.is_none() && request.password.is_none() {
        let password = generate_password(&http.core, org);
        request.password = Some(SecretText::new(password.clone()));
        generated = Some(password);
    }

    let node = request.node.as_ref().map(|text| lookup::node_named(&state, text)).transpose()?;
    let should_check = !request.skip_check;
    let mut new = merge_request(old.as_ref(), request, node)?;
    let risks = old.as_ref().map(|old| risks_of_change(&state, org, old, &new)).unwrap_or_default();
    if !risks.is_empty() {
        let detail = format!("the store is in use, and {}", risks.join("; "));
        return Err(refused(Code::Conflict, detail).with_hint(format!("{} --replace", set_command(org))));
    }

    let mut warnings = Vec::new();
    if should_check {
        warnings = store_check::run(http, org, old.as_ref(), &mut new, node).await?;
    }
    let command = command(&http.core, org, &new).await?;

    let mut prepared = Prepared::new(command).with_lock(lock).with_warnings(warnings);
    if let Some(password) = generated {
        prepared = prepared.with_secret(password);
    }
    Ok(prepared)
}

/// Makes the password of an org's store, or the recovery key of the cluster, which is 32 bytes in base64.
fn generate_password(core: &Core, org: Option<OrgId>) -> String {
    if org.is_some() {
        return Secret::make(core.random()).reveal().to_owned();
    }
    let halves = [core.random().u128().to_le_bytes(), core.random().u128().to_le_bytes()];
    STANDARD.encode(halves.concat())
}

/// Changes a backup store that is in use, once the user has confirmed the consequences for the existing backups.
/// Without `org` it is the cluster's store.
async fn replace_store(write: Write<BackupStoreReplaceRequest>, org: Option<OrgId>) -> Result<GuardedAction> {
    let http = &write.http;
    let state = &write.state;
    let request = write.body.store;
    let Some(old) = decrypt(&http.core, state, org).await? else {
        return Err(missing("the backup store").with_hint(set_command(org)));
    };
    let node = request.node.as_ref().map(|text| lookup::node_named(state, text)).transpose()?;
    let should_check = !request.skip_check;
    let mut new = merge_request(Some(&old), request, node)?;

    let what = if org.is_some() { "the org's volumes" } else { "the log, pushed images and volumes" };
    let mut will = vec![
        format!("From now on {what} are backed up to {}.", new.url),
        "No existing backup is copied, deleted or encrypted again.".to_owned(),
    ];
    if org.is_none() && old.password != new.password {
        will.push(
            "The cluster keeps the former key, so it can restore earlier backups of volumes even if you have lost that key."
                .to_owned(),
        );
    }
    if should_check {
        let warnings = store_check::run(http, org, Some(&old), &mut new, node).await?;
        will.extend(warnings.iter().map(|warning| format!("Warning: {warning}")));
    }

    let irreversible = risks_of_change(state, org, &old, &new);
    let mut overrides = Vec::new();
    if !irreversible.is_empty() {
        overrides.push(Override {
            invariant: BACKUPS_STAY_READABLE.to_owned(),
            type_this: "I have the old settings".to_owned(),
        });
    }

    let stored = match org {
        Some(org) => state.volumes.store_of(org),
        None => state.volumes.cluster_store.as_ref(),
    };
    let preview = ActionPreview {
        will,
        touches: vec![format!("This affects the backups of {what}.")],
        overrides,
        irreversible,
        facts: json!({ "store": old.url, "backups": backups_in(state, org, &old.url) }),
        state: json!({ "the store was set": stored.map(|store| store.at.to_string()) }),
        ..ActionPreview::default()
    };
    let command = command(&http.core, org, &new).await?;
    Ok(GuardedAction::new(set_command(org).to_owned(), Ok(preview), |_| command))
}

/// Decrypts the store of an org's volumes, if there is one.
pub(super) async fn open(http: &Http, state: &State, org: OrgId) -> Result<Option<StoreSettings>> {
    Ok(decrypt(&http.core, state, Some(org)).await?)
}

/// The command that sets the store of an org or of the cluster.
pub async fn command(core: &Core, org: Option<OrgId>, store: &StoreSettings) -> Result<Command> {
    if org.is_none() {
        catalog::key_of(store).map_err(|why| invalid("password", why.to_string()))?;
    }
    let text = serde_json::to_string(store).expect("a store is plain data");
    let sealed = core.encrypt_password(org.unwrap_or(CLUSTER), ENCRYPTION_CONTEXT, &text).await;
    let url = store.url.clone();
    let sealed = sealed.map_err(Problem::from)?;
    Ok(Command::Volume(match org {
        Some(org) => VolumeCommand::SetStore { org, url, sealed },
        None => VolumeCommand::SetClusterStore { url, sealed },
    }))
}

fn volumes_of(state: &State, org: Option<OrgId>) -> impl Iterator<Item = &Volume> {
    state
        .volumes
        .all
        .values()
        .map(AsRef::as_ref)
        .filter(move |volume| org.is_none_or(|org| volume.org == org))
}

fn backups_in(state: &State, org: Option<OrgId>, url: &str) -> usize {
    let backups = volumes_of(state, org).flat_map(|volume| &volume.report.backups);
    backups
        .filter(|backup| backup.repository.strip_prefix(url).is_some_and(|rest| rest.starts_with('/')))
        .count()
}

/// What a change of the store would cost.
fn risks_of_change(
    state: &State,
    org: Option<OrgId>,
    old: &StoreSettings,
    new: &StoreSettings,
) -> Vec<String> {
    // The cluster's store has backups of the log from the start.
    let has_backups = org.is_none()
        || volumes_of(state, org).any(|volume| !volume.report.backups.is_empty() || volume.source.is_some());
    // A repository has its password from the first attempt on, before the log knows a backup in it.
    let has_repositories = has_backups
        || volumes_of(state, org)
            .any(|volume| volume.is_current() && (volume.backup.is_some() || volume.last_task > 0));

    let mut risks = Vec::new();
    if old.password != new.password && has_repositories {
        risks.push(
            "Every volume starts a new repository and is uploaded whole. Existing repositories open only \
             with the old password, and are no longer verified or pruned."
                .to_owned(),
        );
    }
    if old.url != new.url && has_backups {
        risks.push(format!("The backups in {} stay there, and are no longer verified or pruned.", old.url));
    }
    if endpoint(&old.variables) != endpoint(&new.variables) && has_backups {
        risks.push("Backups at the old endpoint cannot be reached until you set it again.".to_owned());
    }
    risks
}

fn endpoint(variables: &BTreeMap<String, String>) -> Option<&String> {
    ENDPOINT.iter().find_map(|name| variables.get(*name))
}

/// Merges a request into the settings of the old store, if there is one. Errors never quote a value, because it may be
/// a secret.
fn merge_request(
    old: Option<&StoreSettings>,
    request: BackupStoreRequest,
    node: Option<NodeId>,
) -> Result<StoreSettings> {
    let url = match (request.url, old) {
        (Some(url), _) => url.trim_end_matches('/').to_owned(),
        (None, Some(old)) => old.url.clone(),
        (None, None) => return Err(invalid("url", "the first store needs a URL")),
    };
    check_url("url", &url)?;

    let password = request.password.map(|text| text.reveal().to_owned());
    let mut new = match old {
        Some(old) => old.clone(),
        None => StoreSettings { password: password.clone().unwrap_or_default(), ..StoreSettings::default() },
    };
    new.url = url;
    if let Some(password) = password {
        new.set_password(password);
    }
    check_password(&new.password)?;

    // If a node is named, the access key is for that node alone. Empty values remove the node's key.
    let mut given = request.credentials;
    if let Some(node) = node {
        let key: BTreeMap<String, SecretText> =
            ACCESS_KEY.iter().filter_map(|name| given.remove_entry(*name)).collect();
        if !new.is_s3() || key.is_empty() {
            let detail = "a node's own key needs an S3 store, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
            return Err(invalid("node", detail));
        }
        new.node_keys.insert(node, merge_variables(BTreeMap::new(), &key)?);
        new.node_keys.retain(|_, key| !key.is_empty());
    }

    new.variables = merge_variables(new.variables, &given)?;
    Ok(new)
}

fn check_password(password: &str) -> Result<()> {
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
    Ok(())
}

/// Sets the `given` variables of a store, and checks the result. An empty value removes its variable.
fn merge_variables(
    mut variables: BTreeMap<String, String>,
    given: &BTreeMap<String, SecretText>,
) -> Result<BTreeMap<String, String>> {
    // A session token belongs to the old access key.
    if given.contains_key("AWS_ACCESS_KEY_ID") {
        variables.remove("AWS_SESSION_TOKEN");
    }

    for (name, secret) in given {
        let value = secret.reveal();
        check_variable(name, value)?;

        // The endpoint can be set under two names, so setting one of them removes both.
        variables.remove(name);
        if ENDPOINT.contains(&name.as_str()) {
            variables.retain(|other, _| !ENDPOINT.contains(&other.as_str()));
        }
        if !value.is_empty() {
            variables.insert(name.clone(), value.to_owned());
        }
    }

    let has_key_id = variables.contains_key("AWS_ACCESS_KEY_ID");
    let has_secret_key = variables.contains_key("AWS_SECRET_ACCESS_KEY");
    let has_half_a_key = has_key_id != has_secret_key;
    if has_half_a_key {
        return Err(invalid(
            "credentials",
            "set both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or neither",
        ));
    }
    check_endpoint(&variables)?;
    Ok(variables)
}

fn check_variable(name: &str, value: &str) -> Result<()> {
    if !BACKUP_STORE_VARIABLES.contains(&name) {
        return Err(invalid(
            "credentials",
            format!("a store accepts only {}", BACKUP_STORE_VARIABLES.join(", ")),
        ));
    }

    let max = limits::REGISTRY_SECRET_BYTES;
    if value.len() > max || !value.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(invalid(
            "credentials",
            format!("{name} must be at most {max} ASCII characters without spaces"),
        ));
    }
    Ok(())
}

fn check_endpoint(variables: &BTreeMap<String, String>) -> Result<()> {
    let Some(endpoint) = endpoint(variables) else { return Ok(()) };
    let has_user = endpoint.contains('@');
    let uri = if has_user { None } else { endpoint.parse::<Uri>().ok() };

    match uri.as_ref().and_then(Uri::scheme_str) {
        Some("https") => Ok(()),
        Some("http") if variables.contains_key("AWS_ALLOW_HTTP") => Ok(()),
        Some("http") => Err(invalid("credentials", "an endpoint without TLS needs AWS_ALLOW_HTTP=true")),
        _ => Err(invalid("credentials", "the endpoint must be a URL like https://HOST, without a user")),
    }
}

/// Refuses credentials in a URL, since it is stored and shown as it is. The domain checks the rest.
pub(super) fn check_url(field: &str, url: &str) -> Result<()> {
    if url.contains("://") && url.contains(['@', '?']) {
        Err(invalid(field, "a URL must not contain credentials; set the store's AWS_… variables"))
    } else {
        Ok(())
    }
}

pub(super) fn invalid(field: &str, detail: impl Into<String>) -> ApiError {
    refused(Code::InvalidValue, detail.into()).with_path(field.to_owned())
}
