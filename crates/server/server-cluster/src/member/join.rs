//! Joining an existing cluster.
//!
//! ```text
//!   invitation: a secret for one member, and the fingerprint of the cluster's authority
//!        │
//!        ▼  joining.toml (the request's id and a nonce), member.toml
//!   ask any member ──► the leader writes member.admitted, issues a certificate, and seals its answer
//!        │
//!        ▼  master.key, peer/, member.toml, and last log/format: from then on this directory is a member
//!   the server starts, and the leader adds it: reading first, voting when it has nearly everything
//! ```
//!
//! An interrupted join continues when the command is run again: the request has one id and gets the same answer. The
//! id is in the log and the secret in a shell's history, so a repeated request also needs the nonce, which is in neither.

use super::Cluster;
use crate::{
    peer::{AdmissionError, Authority, CaError, Identity, JoinRefusal, ask_to_join},
    sealed_box,
    settings::{Settings, SettingsError},
};
use holdfast_api::{AuditRequest, Code, Failover, Fingerprint, Outcome};
use holdfast_domain::{
    Actor, ClusterCommand, Command, NewMember, Role, codec::PostcardError, secrets::KeyName,
};
use holdfast_log::{
    cluster::{
        TransportError,
        postgres::{self, DatabaseError, Standby, Target},
    },
    wal::{CreateError, OpenError, Wal},
};
use holdfast_os::{Clock, Disk, DiskError, Failpoint, OsRandom, Random, RealDisk, SystemClock};
use holdfast_server_core::{
    CommandResult, Secret,
    encryption::{KeyError, Source},
};
use holdfast_server_storage::audit::{AuditedAttempt, Ended, Note};
use holdfast_types::{NodeId, RequestId, TokenId, hex, limits};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::{
    fmt,
    path::{Path, PathBuf},
    str::FromStr,
    sync::Arc,
};

/// The version of the join messages.
const VERSION: u8 = 1;
/// Stores the request id of a join in progress.
const FILE: &str = "joining.toml";

/// What a machine needs to join a cluster.
#[derive(Clone, Debug)]
pub struct Invitation {
    /// The secret; valid for one member.
    pub secret: Secret,
    /// The fingerprint of the cluster's CA, which the answering member must present.
    pub authority: [u8; 32],
}

impl fmt::Display for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.secret.reveal(), hex::encode(self.authority))
    }
}

impl FromStr for Invitation {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some((secret, fingerprint)) = text.trim().rsplit_once('.')
            && !secret.is_empty()
            && let Some(authority) = hex::decode(&fingerprint.to_ascii_lowercase())
        {
            return Ok(Self { secret: Secret::from_text(secret), authority });
        }
        Err("expected SECRET.FINGERPRINT, as printed by `holdfast cluster join-token`".to_owned())
    }
}

/// A token of `holdfast join` with the role `server`: `SECRET@PEER.sha256=FINGERPRINT`.
#[derive(Clone, Debug)]
pub struct ServerToken {
    /// What admits the server.
    pub invitation: Invitation,
    /// The peer address of a member.
    pub peer: String,
}

impl ServerToken {
    /// Reads a token; none if it is of another kind.
    pub fn parse(text: &str) -> Option<Self> {
        let (secret, rest) = text.split_once('@')?;
        let (peer, pin) = rest.rsplit_once('.')?;
        let Fingerprint(authority) = pin.parse::<Fingerprint>().ok()?;
        let invitation = Invitation { secret: Secret::from_text(secret), authority };
        Some(Self { invitation, peer: peer.to_owned() })
    }

    /// The secret that enrols the node of the same machine. The hashes in the log do not lead to it.
    pub fn node_secret(&self) -> Secret {
        let derived = Sha256::digest(format!("holdfast node of {}", self.invitation.secret.reveal()));
        Secret::from_text(format!("hf_{}", hex::encode(derived)))
    }

    /// The join token of that node.
    pub fn node_token(&self) -> String {
        format!("{}.{}", self.node_secret().reveal(), Fingerprint(self.invitation.authority))
    }
}

impl fmt::Display for ServerToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Invitation { secret, authority } = &self.invitation;
        write!(f, "{}@{}.{}", secret.reveal(), self.peer, Fingerprint(*authority))
    }
}

/// A server that joins.
#[derive(Clone, Debug)]
pub struct Joiner {
    /// The name and addresses of the new member.
    pub settings: Settings,
    /// Whether it is to be a voter.
    pub votes: bool,
    /// Where it reads the master key. A file that does not exist is filled by the cluster.
    pub master_key: Source,
    /// The file for the options that the cluster passes on, if it takes them.
    pub options_file: Option<PathBuf>,
}

/// What follows a join request.
#[derive(Serialize, Deserialize)]
struct Offer {
    /// Every attempt of one join sends this number.
    nonce: u128,
    /// What the answer is sealed to; new in each attempt.
    public_key: sealed_box::PublicKey,
    /// The master keys that it has; none if it needs them.
    master_keys: Option<Vec<KeyName>>,
}

/// The sealed answer to a request with an [`Offer`].
#[derive(Serialize, Deserialize)]
struct Welcome {
    /// An [`Admission`], and perhaps a [`Database`].
    admission: Vec<u8>,
    /// The text of the file with the master keys.
    master_keys: Option<Vec<u8>>,
    /// Options of `holdfast server`, as TOML.
    options: String,
}

/// A join request.
#[derive(Serialize, Deserialize)]
struct Join {
    version: u8,
    request: RequestId,
    secret: String,
    name: String,
    peer: String,
    api: String,
    votes: bool,
}

/// The answer to a join request.
#[derive(Serialize, Deserialize)]
struct Admission {
    cluster: String,
    node: NodeId,
    failover: Failover,
    election_ms: [u64; 2],
    /// The CA's certificate and key, for voters: any of them may become leader and admit members.
    authority: Option<[String; 2]>,
    /// The CA's certificate, the member's, and its key.
    identity: [String; 3],
}

/// What follows the admission in a cluster on PostgreSQL.
#[derive(Serialize, Deserialize)]
struct Database {
    url: String,
    /// Only a voter gets the password.
    password: Option<String>,
    standby: Standby,
}

/// Why a join failed. The same command can be run again.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The directory contains a log.
    #[error(
        "{dir} already holds the log of node {node} of cluster {cluster}; use a separate directory to join \
         another cluster"
    )]
    Taken {
        /// The data directory.
        dir: PathBuf,
        /// The member.
        node: NodeId,
        cluster: String,
    },
    /// The settings are invalid or cannot be stored.
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// The received certificate cannot be stored or used.
    #[error(transparent)]
    Certificate(#[from] CaError),
    /// The master key of this machine cannot be read.
    #[error(transparent)]
    MasterKey(#[from] KeyError),
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The existing log cannot be read.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The log cannot be created.
    #[error(transparent)]
    Create(#[from] CreateError),
    /// This machine cannot use the database of the log.
    #[error(
        "{0}. Correct that, or give this server its own --log URL, and run the same command again. The cluster has \
         admitted it already; to undo that: holdfast cluster remove NAME --reason TEXT"
    )]
    Database(DatabaseError),
    /// The cluster refused.
    #[error("{0}")]
    Refused(JoinRefusal),
    /// The cluster was not reached: the member was certainly not added.
    #[error("{0}")]
    NoAnswer(String),
    /// The member may have been added.
    #[error("{0}; the member may or may not have been added")]
    Unclear(String),
}

/// A directory that belongs to a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joined {
    /// The cluster id.
    pub cluster: String,
    pub node: NodeId,
    /// The member had joined before.
    pub was_member_already: bool,
}

/// Joins a cluster through the member at `address`, and stores what the new member needs in `data_dir`.
///
/// # Errors
/// See [`JoinError`].
pub async fn join(
    data_dir: &Path,
    joiner: Joiner,
    address: &str,
    invitation: &Invitation,
) -> Result<Joined, JoinError> {
    let Joiner { settings, votes, master_key, options_file } = joiner;
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let log_dir = data_dir.join("log");

    // If the directory has a log from an earlier join of this same cluster, the repeated join succeeds. Any other
    // log is an error, and is left untouched.
    if let Some((cluster, node)) = holdfast_log::wal::owner(&*disk, &log_dir)? {
        let has_joined = Settings::load(data_dir)?.is_some_and(|settings| settings.joined);
        let identity = Identity::load(data_dir, &cluster, node)?;
        let fingerprint = identity.and_then(|identity| identity.fingerprint().ok());
        if has_joined && fingerprint == Some(invitation.authority) {
            return Ok(Joined { cluster, node, was_member_already: true });
        }
        return Err(JoinError::Taken { dir: data_dir.to_owned(), node, cluster });
    }

    let master_keys = master_key.names().await?;
    let mut settings = Settings { joined: true, ..settings };

    // Save the settings now, but without the database, which has not been checked yet.
    let preliminary_settings = Settings { postgres: None, ..settings.clone() };
    preliminary_settings.save(data_dir)?;

    let (request, nonce) = request_id_and_nonce(data_dir, &settings, votes, invitation)?;
    let join = Join {
        version: VERSION,
        request,
        secret: invitation.secret.reveal().to_owned(),
        name: settings.name.clone(),
        peer: settings.peer.clone(),
        api: settings.api.clone(),
        votes,
    };
    let welcome = ask(address, invitation, &join, nonce, master_keys).await?;

    // If the cluster keeps its log on PostgreSQL, the database's settings follow the encoded admission.
    let (admission, encoded_database): (Admission, _) =
        postcard::take_from_bytes(&welcome.admission).map_err(unreadable)?;
    let Admission { cluster, node, .. } = &admission;
    let mut cluster_database = None;
    if !encoded_database.is_empty() {
        cluster_database = Some(postcard::from_bytes(encoded_database).map_err(unreadable)?);
    }
    let configured_database = settings.postgres.take();
    settings.postgres = database(configured_database, cluster_database, cluster).await?;

    // Store the keys, options and certificates that the cluster has sent.
    if let (Some(keys), Source::File(path)) = (&welcome.master_keys, &master_key) {
        holdfast_os::replace_file(&RealDisk, path, keys)?;
    }
    if let Some(path) = &options_file {
        holdfast_os::replace_file(&RealDisk, path, welcome.options.as_bytes())?;
    }
    if let Some(parts) = admission.authority.clone() {
        Authority::from_parts(cluster, parts)?.save(data_dir)?;
    }
    Identity::from_parts(cluster.clone(), *node, admission.identity.clone())?.save(data_dir)?;

    settings.failover = admission.failover;
    settings.election_ms = admission.election_ms;
    settings.save(data_dir)?;

    // The log is created last, because its existence marks the join as finished.
    Wal::create_member(&disk, &log_dir, cluster, *node)?;
    disk.remove(&data_dir.join(FILE))?;
    Ok(Joined { cluster: cluster.clone(), node: *node, was_member_already: false })
}

/// Sends a join request, and opens its answer.
async fn ask(
    address: &str,
    invitation: &Invitation,
    join: &Join,
    nonce: u128,
    master_keys: Option<Vec<KeyName>>,
) -> Result<Welcome, JoinError> {
    let own = sealed_box::KeyPair::generate();
    let offer = Offer { nonce, public_key: own.public, master_keys };
    // Version 1.0 ignores what follows the offer.
    let request =
        postcard::to_vec(&(join, offer, holdfast_types::limits::EVENT_FORMAT)).expect("it is plain data");
    let answer =
        ask_to_join(address, invitation.authority, request.into()).await.map_err(|error| match error {
            TransportError::Refused(detail) => JoinError::Refused(JoinRefusal::Other { detail }),
            TransportError::Unreachable(_) => JoinError::NoAnswer(error.to_string()),
            TransportError::Lost(why) => JoinError::Unclear(why),
        })?;
    let answer = answer.map_err(JoinError::Refused)?;
    let opened =
        own.open(&answer).ok_or_else(|| JoinError::Unclear("the response cannot be opened".into()))?;
    postcard::from_bytes(&opened).map_err(unreadable)
}

fn unreadable(error: PostcardError) -> JoinError {
    JoinError::Unclear(format!("invalid response: {error}"))
}

/// Chooses and checks the database of a new member: its `own` URL if it has one, or else the `shared` one of the
/// cluster.
async fn database(
    own: Option<Target>,
    shared: Option<Database>,
    cluster: &str,
) -> Result<Option<Target>, JoinError> {
    let Some(Database { url, password, standby }) = shared else {
        if own.is_none() {
            return Ok(None);
        }
        let detail = "this cluster uses the embedded log: leave out --log".into();
        return Err(JoinError::Refused(JoinRefusal::Other { detail }));
    };

    let mut target = match own {
        Some(target) => target,
        None => Target::parse(&url).map_err(|error| JoinError::Unclear(error.to_string()))?,
    };
    target.standby = standby;
    if target.password_file.is_none() {
        target.password = target.password.or(password);
    }

    postgres::check(&target, Some(cluster), false).await.map_err(JoinError::Database)?;
    Ok(Some(target))
}

/// Returns the id and the nonce for a join request.
///
/// Both are stored in `data_dir`, so that a retry with the same settings and invitation reuses them.
fn request_id_and_nonce(
    data_dir: &Path,
    settings: &Settings,
    votes: bool,
    invitation: &Invitation,
) -> Result<(RequestId, u128), DiskError> {
    let path = data_dir.join(FILE);
    let Settings { name, peer, api, .. } = settings;
    let secret = invitation.secret.hash();
    let payload = postcard::to_vec(&(secret, name, peer, api, votes)).expect("it is plain data");
    let digest = hex::encode(Sha256::digest(&payload));

    let stored = std::fs::read_to_string(&path).unwrap_or_default();
    let mut lines = stored.lines();
    let is_same_request = lines.next() == Some(&format!("asked = \"{digest}\""));
    let stored_id: Option<RequestId> = parse_quoted(lines.next(), "request = \"");
    let stored_nonce: Option<u128> = parse_quoted(lines.next(), "nonce = \"");

    // The cluster refuses an id whose timestamp is too old or in the future, so such an id is not reused.
    let now = SystemClock.now();
    let accepted_times = now.minus(limits::REQUEST_ID_TTL)..=now.plus(limits::REQUEST_ID_SKEW_MAX);
    if is_same_request
        && let (Some(id), Some(nonce)) = (stored_id, stored_nonce)
        && accepted_times.contains(&id.time())
    {
        return Ok((id, nonce));
    }

    let id = RequestId::from_parts(now, OsRandom.u128());
    let nonce = OsRandom.u128();
    let text = format!("asked = \"{digest}\"\nrequest = \"{id}\"\nnonce = \"{nonce}\"\n");
    holdfast_os::replace_file(&RealDisk, &path, text.as_bytes())?;
    Ok((id, nonce))
}

/// Parses what a line has between `prefix` and its closing quote.
fn parse_quoted<T: FromStr>(line: Option<&str>, prefix: &str) -> Option<T> {
    line?.strip_prefix(prefix)?.strip_suffix('"')?.parse().ok()
}

impl Cluster {
    /// Admits a member; only on the leader. An admission is an event of the log, and a refusal a line of the journal.
    pub async fn admit(&self, join: &[u8]) -> Result<Vec<u8>, AdmissionError> {
        let services = self.services().map_err(|_| {
            AdmissionError::Refused(JoinRefusal::Unavailable {
                detail: "this member is still starting".to_owned(),
            })
        })?;
        let core = &services.core;
        let answer = self.answer_join(&services.core, join).await;
        if let Err(AdmissionError::Refused(why)) = &answer {
            let request = AuditRequest { path: "cluster join".to_owned(), ..AuditRequest::default() };
            let note = Note {
                reason: why.to_string(),
                ..Note::new(Ended::Denied, "nobody", request, Outcome::NotExecuted)
            };
            let attempt = AuditedAttempt { at: core.now(), note, flood: Some("joining servers".to_owned()) };
            services.audit.record(core, attempt).await;
        }
        answer
    }

    /// Handles the encoded request `join` of a new server, and adds that server to the cluster's members.
    ///
    /// Returns the server's certificates, keys and options, encrypted with the public key from its request.
    async fn answer_join(
        &self,
        core: &holdfast_server_core::Core,
        join: &[u8],
    ) -> Result<Vec<u8>, AdmissionError> {
        if join.first() != Some(&VERSION) {
            return Err(refused("protocol version mismatch with this member: use the same release"));
        }

        // The request has three consecutive parts: the join, the offer of a key, and the supported event format.
        let (body, after_body): (Join, _) = postcard::take_from_bytes(join).map_err(invalid_request)?;
        let (offer, after_offer): (Offer, _) =
            postcard::take_from_bytes(after_body).map_err(invalid_request)?;
        let token = join_token(core, &body)?;

        // A server of version 1.0 sends no event format, and reads format 1.
        let format: u32 = postcard::from_bytes(after_offer).unwrap_or(1);
        if format < core.state().format {
            let required = core.state().required_version();
            return Err(refused(&format!(
                "this cluster needs Holdfast {required} or newer: install it first"
            )));
        }

        // This hash identifies the request, so that a retry of the same join is recognized.
        let body_bytes = &join[..join.len() - after_body.len()];
        let request_hash =
            Sha256::new().chain_update(body_bytes).chain_update(offer.nonce.to_be_bytes()).finalize();

        // Only a voter gets the master keys.
        let master_keys = match core.keyring() {
            Ok(keyring) if body.votes => {
                keyring.for_joiner(offer.master_keys.as_deref()).map_err(|error| {
                    AdmissionError::Refused(JoinRefusal::MasterKey { detail: error.to_string() })
                })?
            }
            _ => None,
        };

        let node = admit_to_log(core, token, request_hash.into(), body).await?;
        Failpoint::MemberAdmitted.reached();

        let admission = self.admission(core, node)?;
        let options =
            self.0.start_options.get().map(|start_options| start_options.options.clone()).unwrap_or_default();
        let welcome =
            postcard::to_vec(&Welcome { admission, master_keys, options }).expect("it is plain data");
        let sealed = sealed_box::seal(&offer.public_key, welcome);
        sealed.ok_or_else(|| AdmissionError::Unclear("invalid public key".to_owned()))
    }

    /// Returns the encoded certificates and settings that the newly admitted member `node` needs in order to start.
    fn admission(&self, core: &holdfast_server_core::Core, node: NodeId) -> Result<Vec<u8>, AdmissionError> {
        let member = core.state().members.get(&node).cloned();
        let was_removed = member.as_ref().is_some_and(|member| !member.is_present());
        if was_removed {
            return Err(refused("the member that joined with this token was removed"));
        }
        let votes = member.is_some_and(|member| member.votes);
        let settings = self.settings();

        // The server is already recorded as a member. If issuing its certificate fails, it can repeat its request.
        let authority = Authority::load(self.data_dir(), self.name()).map_err(not_issued)?;
        let identity = authority.issue(node, SystemClock.now()).map_err(not_issued)?;
        let admission = Admission {
            cluster: self.name().to_owned(),
            node,
            failover: settings.failover,
            election_ms: settings.election_ms,
            authority: votes.then(|| authority.parts()),
            identity: identity.parts().map(str::to_owned),
        };
        let encoded = postcard::to_vec(&admission).expect("it is plain data");

        // If the log is on PostgreSQL, the database's settings are appended to the encoded admission.
        let Some(target) = &settings.postgres else { return Ok(encoded) };

        // Only a voter gets the database's password, because the password gives full control of the cluster.
        let password = target.read_password().map_err(|error| AdmissionError::Unclear(error.to_string()))?;
        let password = if votes { password } else { None };
        let database = Database { url: target.url().to_owned(), password, standby: target.standby };
        Ok(postcard::serialize_with_flavor(&database, encoded).expect("it is plain data"))
    }
}

fn refused(why: &str) -> AdmissionError {
    AdmissionError::Refused(JoinRefusal::Other { detail: why.to_owned() })
}

/// Finds the token that a join request names. A token that is used up is found through the request that used it, so
/// that a repeated request gets the same answer.
fn join_token(core: &holdfast_server_core::Core, params: &Join) -> Result<TokenId, AdmissionError> {
    let hash = Secret::from_text(&params.secret).hash();
    let state = core.state();

    let mut token_id = state.token_hashes.get(&hash).copied();
    if token_id.is_none()
        && let Some(earlier_request) = state.requests.get(params.request)
        && let Actor::Token(used_token) = earlier_request.principal
    {
        token_id = Some(used_token);
    }

    if let Some(id) = token_id
        && let Some(token) = state.tokens.get(&id)
        && token.role == Role::MemberJoin
        && token.hash == hash
    {
        return Ok(id);
    }
    Err(AdmissionError::Refused(JoinRefusal::InvalidToken))
}

fn invalid_request(error: PostcardError) -> AdmissionError {
    refused(&format!("invalid join request: {error}"))
}

fn not_issued(error: CaError) -> AdmissionError {
    AdmissionError::Unclear(format!("no certificate can be issued: {error}"))
}

/// `body` is the hash by which a repeated request is recognized.
async fn admit_to_log(
    core: &holdfast_server_core::Core,
    token: TokenId,
    body: [u8; 32],
    params: Join,
) -> Result<NodeId, AdmissionError> {
    let Join { name, peer, api, votes, request, secret, .. } = params;
    let name = name.parse().map_err(|error| refused(&format!("invalid name {name:?}: {error}")))?;
    let command = Command::Cluster(ClusterCommand::AdmitMember {
        secret: Secret::from_text(secret).hash(),
        member: NewMember { name, peer, api, votes },
    });
    match core.submit(command, Actor::Token(token), Some((request, body))).await {
        CommandResult::Executed { done, .. } => done.node.ok_or_else(|| refused("no server was admitted")),
        CommandResult::Refused { code, text: detail, .. } => {
            Err(AdmissionError::Refused(match code.parse() {
                // The id was created just before the request was sent.
                Ok(Code::RequestAhead | Code::RequestExpired) => JoinRefusal::ClockSkew { detail },
                Ok(Code::NameTaken | Code::Conflict) => JoinRefusal::Taken { detail },
                _ => JoinRefusal::Other { detail },
            }))
        }
        CommandResult::Unavailable { why, .. } => {
            Err(AdmissionError::Refused(JoinRefusal::Unavailable { detail: why }))
        }
        CommandResult::Unknown { why } => Err(AdmissionError::Unclear(why)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invitation_round_trips() {
        let invitation = Invitation { secret: Secret::make(&OsRandom), authority: [0xa5; 32] };
        let read: Invitation = invitation.to_string().parse().expect("as written");
        assert_eq!(
            (read.secret.reveal(), read.authority),
            (invitation.secret.reveal(), invitation.authority)
        );
        for bad in ["", "hf_x", ".00", "hf_x.zz", &format!("hf_x.{}", "é".repeat(32))] {
            assert!(bad.parse::<Invitation>().is_err(), "{bad}");
        }
    }

    #[test]
    fn server_token_round_trips_and_gives_another_secret_to_its_node() {
        for peer in ["10.0.0.1:7071", "[fd00::1]:7071", "one.example:7071"] {
            let invitation = Invitation { secret: Secret::make(&OsRandom), authority: [0xa5; 32] };
            let token = ServerToken { invitation, peer: peer.to_owned() };
            let read = ServerToken::parse(&token.to_string()).expect("as written");
            assert_eq!((read.peer.as_str(), read.node_token()), (peer, token.node_token()));
            assert_ne!(read.node_secret(), token.invitation.secret);
            assert!(ServerToken::parse(&token.node_token()).is_none());
        }
    }

    #[test]
    fn request_id_is_reused_only_for_identical_join() {
        let dir = tempfile::tempdir().expect("a directory");
        let invitation = || Invitation { secret: Secret::make(&OsRandom), authority: [0; 32] };
        let one = invitation();
        let other = invitation();
        let named = |name: &str| Settings { name: name.to_owned(), ..Settings::default() };
        let request_id = |settings: &Settings, invitation: &Invitation| {
            request_id_and_nonce(dir.path(), settings, true, invitation).expect("kept")
        };
        let first = request_id(&named("one"), &one);
        assert_eq!(request_id(&named("one"), &one), first);
        let file = dir.path().join(FILE);
        let early = RequestId::from_parts(holdfast_types::Timestamp::ZERO, 1).to_string();
        let kept = std::fs::read_to_string(&file).expect("kept").replace(&first.0.to_string(), &early);
        std::fs::write(&file, kept).expect("written");
        let first = request_id(&named("one"), &one);
        assert!(first.0.time() > holdfast_types::Timestamp::ZERO, "the clock was wrong when it was made");
        let renamed = request_id(&named("two"), &one);
        assert_ne!(renamed, first, "it was refused for its name, say");
        assert_ne!(request_id(&named("two"), &other), renamed);
    }
}
