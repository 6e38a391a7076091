//! The context of a command: server, token, org, app, environment.
//!
//! Flags take precedence, then the environment, then `./holdfast.toml` (only for the app), then the saved context. A
//! saved token is sent only to the servers that it was saved for, and to those that they have announced.
//!
//! There is one context per server ([`saved`]); `--context` or the URL of the server selects it.
//! Without `--server`, a context also uses the servers that its cluster announces.

mod announced_servers;
pub mod saved;
pub mod sudo_user;

use crate::{
    args::{Global, TypedScope},
    consent::{ConsentFile, Grants},
    failure::Failure,
    manifest,
    output::{self, Form},
};
use announced_servers::AnnouncedServers;
use holdfast_api::{
    Client, Code, ServerAddress as Server,
    operation::{List, One, PathParams},
    pagination::Listed,
    routes,
};
use holdfast_os::{Clock as _, Random as _};
use holdfast_types::{DeployId, DurationMs, Name, RequestId, Timestamp, limits};
use saved::{SavedContexts, saved_path};
use serde::{Serialize, de::DeserializeOwned};
use std::{fmt::Display, time::Duration};

/// The default time that the command line waits for convergence.
pub(crate) const WAIT_DEFAULT: DurationMs = DurationMs::from_secs(600);

/// Servers that one command line can name.
const CLIENT_SERVERS: usize = 16;
/// The default server.
pub const DEFAULT_SERVER: &str = "http://127.0.0.1:7070";
/// The org of a new server.
pub const DEFAULT_ORG: &str = "main";
/// The default environment.
pub const DEFAULT_ENV: &str = "prod";

/// The context of a command.
#[derive(Clone, Debug)]
pub struct Context {
    /// The client for the first server that it reaches.
    pub client: Client,
    /// A client for each of the other servers that were named.
    pub other_clients: Vec<Client>,
    pub org: Name,
    /// The environment.
    pub env: Name,
    /// The org, app and environment as far as they are on the command line.
    pub typed: TypedScope,
    /// How to print.
    pub form: Form,
    /// Whether a person watches a deploy: it is shown live, and ids only where the next step needs them.
    pub is_live: bool,
    /// Whether images are built on the cluster even if this machine could build them.
    pub builds_remotely: bool,
    /// Whether to wait until an operation has completed.
    pub wait: bool,
    /// `--wait` was given. A drain is waited for only then: it may have no end.
    pub is_wait_explicit: bool,
    /// The maximum time to wait, if it was given.
    pub timeout: Option<DurationMs>,
    app: Option<Name>,
    request_id: Option<RequestId>,
    /// The flags with which a suggested command uses the same servers.
    flags: String,
    /// Why the saved token is withheld, if it is.
    why_token_withheld: Option<String>,
    /// The first server that was named.
    first_server: String,
    /// Where announced servers are stored; none if they are not used.
    announced_file: Option<AnnouncedServers>,
    /// Whether a server is saved or named. Otherwise the client tries this machine.
    has_server: bool,
}

/// The names of an environment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EnvironmentName {
    pub org: Name,
    pub app: Name,
    pub env: Name,
}

impl EnvironmentName {
    /// The parameters of a path.
    pub fn names(&self) -> [&(dyn Display + Sync); 3] {
        [&self.org, &self.app, &self.env]
    }

    /// The command that waits for a deploy here.
    pub fn wait_deploy(&self, deploy: DeployId) -> String {
        format!("holdfast wait {deploy}{}", self.flags())
    }

    /// The command that waits until this environment has converged.
    pub fn wait_converged(&self) -> String {
        format!("holdfast wait converged{}", self.flags())
    }

    /// The flags that select this environment.
    pub fn flags(&self) -> String {
        let org =
            if self.org.as_str() == DEFAULT_ORG { String::new() } else { format!(" --org {}", self.org) };
        format!("{org} --app {} --env {}", self.app, self.env)
    }
}

impl std::fmt::Display for EnvironmentName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.app, self.env)
    }
}

impl Context {
    /// Combines flags, environment, directory and saved context.
    pub fn new(global: &Global) -> Result<Self, Failure> {
        let path = saved_path();
        let saved = SavedContexts::load(path.as_deref())?;

        let grants = Grants { store: path.as_deref().map(ConsentFile::beside), ..Grants::default() };
        let app_of_manifest = manifest::here().ok().and_then(|text| app_of(&text));
        let app_here = app_of_manifest.or_else(|| manifest::compose::app_here(&grants));

        // Each context has its own file of announced servers.
        let mut selected = saved.clone();
        selected.select_context(global)?;
        let announced_file = path.and_then(|path| AnnouncedServers::of(&selected, &path));
        let announced = announced_file.as_ref().map(AnnouncedServers::load).unwrap_or_default();

        let context = Self::compose(global, saved, &announced, app_here)?;
        let others: Vec<String> = context.other_clients.iter().map(Client::server).collect();

        // With `--server`, the command uses only the servers that the user has named.
        let announced_file = if global.server.is_none() { announced_file } else { None };
        let fallback_servers = announced_file.is_some().then_some(announced);
        let client = context.client.with_failover(&others, fallback_servers);
        Ok(Self { client, announced_file, ..context })
    }

    /// Stores the servers that the cluster has announced, and says if another than the first has answered. If the first
    /// has left the cluster, the saved context gets the one that has answered.
    pub fn finish(&self) {
        let used_server = self.client.server();
        let has_failed_over = used_server != self.first_server;
        let first = without_fingerprint(&self.first_server);
        let used = without_fingerprint(&used_server);

        if let Some(file) = &self.announced_file
            && let Some(servers) = self.client.learned()
        {
            if has_failed_over
                && file.has_left(&self.first_server, &servers)
                && let Some(replaced) = file.replace_server(&self.first_server, &used_server)
            {
                replaced.store(servers);
                self.form.note(&format!("note: {first} has left the cluster; this context now uses {used}"));
                return;
            }
            file.store(servers);
        }

        if has_failed_over {
            self.form.note(&format!("note: {first} is unreachable or not ready; used {used}"));
        }
    }

    /// Builds the context of a command from its `global` flags and the user's saved contexts. Flags take precedence.
    ///
    /// `announced` has the server URLs that the cluster has announced. `app_here` is the app in the current directory.
    fn compose(
        global: &Global,
        mut saved: SavedContexts,
        announced: &[String],
        app_here: Option<Name>,
    ) -> Result<Self, Failure> {
        let named_context = saved.select_context(global)?;
        let saved_servers = saved.servers();
        let trusted_servers = [saved_servers.as_slice(), announced].concat();
        let chosen_servers = match &global.server {
            Some(list) => with_known_fingerprints(list, &trusted_servers),
            None => saved_servers.clone(),
        };
        if chosen_servers.is_empty() || chosen_servers.len() > CLIENT_SERVERS {
            let what = format!("--server takes 1 to {} comma-separated URLs", CLIENT_SERVERS);
            return Err(Failure::usage(what, "holdfast --server http://127.0.0.1:7070 …"));
        }

        // Use the saved token only if every chosen server is trusted. Otherwise remember why it is not sent.
        let mut token = global.token.clone();
        let mut why_token_withheld = None;
        if token.is_none() && saved.token.is_some() {
            let untrusted_server = chosen_servers.iter().find(|server| !is_known(server, &trusted_servers));
            match untrusted_server {
                Some(server) => {
                    let owners = saved_servers.join(",");
                    why_token_withheld =
                        Some(format!("the saved token is for {owners} only, and is not sent to {server}"));
                }
                None => token = saved.token,
            }
        }

        let client = client_for(&chosen_servers[0], token.clone(), global)?;
        let mut other_clients = Vec::new();
        for server in &chosen_servers[1..] {
            other_clients.push(client_for(server, token.clone(), global)?);
        }

        // When a message suggests a command, these flags are appended so that the command reaches the same servers.
        let flags = match named_context {
            Some(name) => format!(" --context {name}"),
            None if chosen_servers == saved_servers => String::new(),
            None => format!(" --server {}", chosen_servers.join(",")),
        };

        let org = global.org.clone().or(saved.org);
        let env = global.env.clone().or(saved.env);
        Ok(Self {
            first_server: client.server(),
            announced_file: None,
            has_server: saved.server.is_some() || global.server.is_some(),
            client,
            other_clients,
            flags,
            why_token_withheld,
            org: org.unwrap_or_else(|| DEFAULT_ORG.parse().expect("a valid name")),
            env: env.unwrap_or_else(|| DEFAULT_ENV.parse().expect("a valid name")),
            app: global.app.clone().or(app_here).or(saved.app),
            typed: global.typed.clone(),
            form: global.form(),
            is_live: false,
            builds_remotely: false,
            wait: !global.no_wait,
            is_wait_explicit: global.wait,
            timeout: global.timeout,
            request_id: global.request_id,
        })
    }

    /// Explains a missing token if the saved one was not sent, and a missing server if none is saved.
    pub fn with_login_explanation(&self, mut failure: Failure) -> Failure {
        if failure.problem.code == Code::Unauthenticated
            && let Some(why) = &self.why_token_withheld
        {
            failure.problem.detail.clone_from(why);
            return failure.with_hint(
                "name only the saved token's servers, or give a token for all of them with HOLDFAST_TOKEN",
            );
        }
        if !self.has_server && !self.client.has_token() && failure.problem.code == Code::Unavailable {
            return failure.with_hint(
                "holdfast login NAME --server URL (if you have no server yet: holdfast setup root@HOST)",
            );
        }
        failure
    }

    /// Reads one resource.
    pub async fn read<T: DeserializeOwned>(
        &self,
        operation: One<T>,
        path: PathParams<'_>,
    ) -> Result<T, Failure> {
        self.client.read(operation, path).await.map_err(Failure::of_read)
    }

    /// Reads one resource, with query parameters.
    pub async fn read_with<T: DeserializeOwned>(
        &self,
        operation: One<T>,
        path: PathParams<'_>,
        query: &impl Serialize,
    ) -> Result<T, Failure> {
        self.client.read_with(operation, path, query).await.map_err(Failure::of_read)
    }

    /// Reads a whole list.
    pub async fn rows<T: DeserializeOwned>(
        &self,
        operation: List<T>,
        path: PathParams<'_>,
    ) -> Result<Vec<T>, Failure> {
        self.rows_with(operation, path, &()).await
    }

    /// Reads a whole list, with query parameters.
    pub async fn rows_with<T: DeserializeOwned>(
        &self,
        operation: List<T>,
        path: PathParams<'_>,
        query: &impl Serialize,
    ) -> Result<Vec<T>, Failure> {
        self.client.rows_with(operation, path, query).await.map_err(Failure::of_read)
    }

    /// Reads a whole list and prints it.
    pub async fn list<T: Listed + Serialize + DeserializeOwned>(
        &self,
        operation: List<T>,
        path: PathParams<'_>,
    ) -> Result<(), Failure> {
        output::rows(self.form, &self.rows(operation, path).await?, self.client.time());
        Ok(())
    }

    /// The server's time.
    ///
    /// # Errors
    /// It does not answer.
    pub async fn time(&self) -> Result<Timestamp, Failure> {
        let version = self.read(routes::VERSION, &[]).await?;
        Ok(version.at.unwrap_or_else(|| self.client.time()))
    }

    /// The selected app.
    pub fn app(&self) -> Result<Name, Failure> {
        self.app.clone().ok_or_else(|| {
            Failure::usage(
                "no app is selected, and this directory has no holdfast.toml or Compose file that names one",
                "add --app NAME (holdfast apps lists them)",
            )
        })
    }

    /// The selected environment.
    pub fn environment(&self) -> Result<EnvironmentName, Failure> {
        Ok(EnvironmentName { org: self.org.clone(), app: self.app()?, env: self.env.clone() })
    }

    /// The request id of this command's write: the given one, or a new one.
    pub fn write_request_id(&self) -> RequestId {
        self.request_id.unwrap_or_else(fresh_request_id)
    }

    /// The commands that show the outcome of a request, or make sure that it never runs.
    pub fn outcome_lookup_hint(&self, id: RequestId) -> String {
        let flags = &self.flags;
        format!(
            "holdfast requests show {id}{flags} (or, so that it can never run: holdfast requests void {id}{flags})"
        )
    }

    /// The command that shows the cluster, with the same server.
    pub fn shows_cluster(&self) -> String {
        format!("holdfast cluster status{}", self.flags)
    }

    /// The flag with which another command uses the same saved context; empty for the current one.
    pub fn context_flag(&self) -> &str {
        if self.flags.starts_with(" --context ") { &self.flags } else { "" }
    }

    /// A message whose advised commands act on the same environment and cluster as this command.
    pub fn advice(&self, message: &str) -> String {
        self.advice_about(None, message)
    }

    /// Like [`Self::advice`], for a message about an app that a file may have named, as in `apply -f`.
    pub fn advice_about(&self, app: Option<&Name>, message: &str) -> String {
        let TypedScope { org, app: typed_app, env } = &self.typed;
        let app = app.filter(|app| self.app.as_ref() != Some(*app)).or(typed_app.as_ref());
        let flags = [
            ("--org", org.as_ref().map(Name::as_str)),
            ("--app", app.map(Name::as_str)),
            ("--env", env.as_ref().map(Name::as_str)),
            ("--context", self.context_flag().strip_prefix(" --context ")),
        ];
        let flags: Vec<(&str, &str)> =
            flags.into_iter().filter_map(|(flag, value)| Some((flag, value?))).collect();
        holdfast_api::advised_commands::with_flags(message, &flags)
    }

    /// A failure with [`Self::advice_about`] in its detail and its next step.
    pub fn with_advice(&self, app: Option<&Name>, mut failure: Failure) -> Failure {
        failure.problem.detail = self.advice_about(app, &failure.problem.detail);
        failure.problem.hint = failure.problem.hint.as_deref().map(|hint| self.advice_about(app, hint));
        failure
    }

    /// Whether the request id was given with `--request-id`.
    pub const fn has_given_request_id(&self) -> bool {
        self.request_id.is_some()
    }

    /// All servers of this context, as they are saved.
    pub fn servers(&self) -> String {
        let others = self.other_clients.iter().map(Client::server);
        std::iter::once(self.first_server.clone()).chain(others).collect::<Vec<_>>().join(",")
    }

    /// When this command stops waiting.
    pub fn deadline(&self, default: DurationMs) -> tokio::time::Instant {
        tokio::time::Instant::now() + Duration::from(self.timeout.unwrap_or(default))
    }
}

fn client_for(server: &str, token: Option<String>, global: &Global) -> Result<Client, Failure> {
    let client = Client::new(server, token).map_err(|error| {
Failure::usage(
error.to_string(),
"the same command with --server 'https://HOST:7070#sha256=…', as `holdfast contexts` shows it where you are logged in",
)
})?;

    // `--timeout` can shorten the wait for one response, but cannot make it longer.
    let longest_ms = limits::CLIENT_RESPONSE_TIMEOUT.as_ms();
    let timeout_ms = global.timeout.map_or(longest_ms, |timeout| timeout.as_ms().clamp(1, longest_ms));
    let client = client.with_timeout(Duration::from_millis(timeout_ms));
    Ok(if global.stale { client.stale() } else { client })
}

fn without_fingerprint(url: &str) -> &str {
    url.split('#').next().unwrap_or_default()
}

/// The URLs of a comma-separated list, without trailing slashes.
pub fn servers(list: &str) -> Vec<String> {
    let each = list.split(',').map(|server| server.trim().trim_end_matches('/'));
    each.filter(|server| !server.is_empty()).map(str::to_owned).collect()
}

/// Whether two URLs are of the same address, with any fingerprint.
pub fn is_same_address(one: &str, other: &str) -> bool {
    match (one.parse::<Server>(), other.parse::<Server>()) {
        (Ok(one), Ok(other)) => one.is_at(&other),
        _ => false,
    }
}

/// The URLs of a list, with the known fingerprints.
pub fn with_known_fingerprints(list: &str, known: &[String]) -> Vec<String> {
    servers(list).iter().map(|server| as_known(server, known)).collect()
}

/// A server with its known fingerprint, if it was given without one.
fn as_known(given: &str, known: &[String]) -> String {
    let Ok(server) = given.parse::<Server>() else { return given.to_owned() };
    if server.pin.is_some() {
        return server.to_string();
    }

    // An http:// URL gives only the address, and matches with any fingerprint.
    let is_plain = server.url.starts_with("http://");
    let mut candidates = known.iter().filter_map(|text| text.parse::<Server>().ok());
    let matching =
        candidates.find(|candidate| candidate.url == server.url || (is_plain && candidate.is_at(&server)));
    matching.unwrap_or(server).to_string()
}

/// Whether a server is one of these. A known http:// URL also matches with a fingerprint, which restricts it to one server.
pub fn is_known(named: &String, known: &[String]) -> bool {
    if known.contains(named) {
        return true;
    }

    let Ok(server) = named.parse::<Server>() else { return false };
    let mut candidates = known.iter().filter_map(|text| text.parse::<Server>().ok());
    server.pin.is_some()
        && candidates.any(|candidate| candidate.url.starts_with("http://") && server.is_at(&candidate))
}

/// A new request id with the current time.
pub fn fresh_request_id() -> RequestId {
    RequestId::from_parts(holdfast_os::SystemClock.now(), holdfast_os::OsRandom.u128())
}

/// The app of a manifest, which may have errors elsewhere.
fn app_of(text: &[u8]) -> Option<Name> {
    let table: toml::Table = std::str::from_utf8(text).ok()?.parse().ok()?;
    table.get("app")?.as_str()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn saved() -> SavedContexts {
        SavedContexts {
            server: Some("https://10.0.0.1:7070".into()),
            token: Some("secret".into()),
            org: Some("acme".parse().expect("valid")),
            app: Some("old".parse().expect("valid")),
            ..SavedContexts::default()
        }
    }

    /// The context with or without `--server`, outside the directory of an app.
    fn compose(server: Option<&str>, saved: SavedContexts) -> Result<Context, Failure> {
        Context::compose(&Global { server: server.map(str::to_owned), ..Global::default() }, saved, &[], None)
    }

    #[test]
    fn precedence_is_flags_then_directory_then_saved() {
        let shop: Name = "shop".parse().expect("valid");
        let context =
            Context::compose(&Global::default(), saved(), &[], Some(shop.clone())).expect("composed");
        assert_eq!(context.client.server(), "https://10.0.0.1:7070");
        assert_eq!((context.org.as_str(), context.env.as_str()), ("acme", "prod"));
        assert_eq!(context.app().expect("an app"), shop);
        let global = Global { app: Some("flag".parse().expect("valid")), ..Global::default() };
        let context = Context::compose(&global, saved(), &[], Some(shop)).expect("composed");
        assert_eq!(context.app().expect("an app").as_str(), "flag");
        let context = compose(None, saved()).expect("composed");
        assert_eq!(context.app().expect("an app").as_str(), "old");
        let context = compose(None, SavedContexts::default()).expect("composed");
        assert_eq!(context.app().expect_err("no app").exit, 2);
        assert_eq!(context.client.server(), DEFAULT_SERVER);
    }

    #[test]
    fn a_saved_token_is_not_given_to_another_server() {
        let has_token = |server: Option<&str>| compose(server, saved()).expect("composed").client.has_token();
        assert!(has_token(None));
        assert!(!has_token(Some("https://elsewhere:7070")));
        assert!(has_token(Some("https://10.0.0.1:7070/")));
        let detail = |server: &str, token: Option<&str>| {
            let global = Global {
                server: Some(server.to_owned()),
                token: token.map(str::to_owned),
                ..Global::default()
            };
            let context = Context::compose(&global, saved(), &[], None).expect("composed");
            let failure =
                holdfast_api::Problem::new(Code::Unauthenticated, "the request carries no token").into();
            context.with_login_explanation(failure).problem.detail.clone()
        };
        let both = "https://10.0.0.1:7070,https://elsewhere:7070";
        let why =
            "the saved token is for https://10.0.0.1:7070 only, and is not sent to https://elsewhere:7070";
        assert_eq!(detail(both, None), why);
        for (server, token) in [(both, Some("another")), ("https://10.0.0.1:7070", None)] {
            assert_eq!(detail(server, token), "the request carries no token");
        }
    }

    #[test]
    fn announced_server_gets_the_saved_token_and_keeps_its_fingerprint() {
        let announced = [format!("https://10.0.0.2:7070#sha256={}", "ab".repeat(32))];
        let client = |server: &str| {
            let global = Global { server: Some(server.to_owned()), ..Global::default() };
            Context::compose(&global, saved(), &announced, None).expect("composed").client
        };
        for given in ["https://10.0.0.2:7070", announced[0].as_str()] {
            assert_eq!((client(given).server(), client(given).has_token()), (announced[0].clone(), true));
        }
        assert!(!client(&format!("https://10.0.0.2:7070#sha256={}", "cd".repeat(32))).has_token());
    }

    #[test]
    fn socket_server_accepts_url_with_fingerprint() {
        let has = |server: String| {
            let saved = SavedContexts { server: Some(DEFAULT_SERVER.into()), ..saved() };
            compose(Some(&server), saved).expect("composed").client.has_token()
        };
        let pin = format!("sha256={}", "ab".repeat(32));
        assert!(has(format!("https://127.0.0.1:7070#{pin}")));
        for other in ["https://127.0.0.1:7070".to_owned(), format!("https://127.0.0.1:7071#{pin}")] {
            assert!(!has(other.clone()), "{other}");
        }
    }

    #[test]
    fn parses_fallback_servers_after_the_first() {
        let listed =
            SavedContexts { server: Some("https://10.0.0.1:7070,https://10.0.0.2:7070/".into()), ..saved() };
        let context = compose(None, listed.clone()).expect("composed");
        assert_eq!(context.client.server(), "https://10.0.0.1:7070");
        assert_eq!(context.other_clients.len(), 1);
        assert_eq!(context.other_clients[0].server(), "https://10.0.0.2:7070");
        assert!(context.other_clients[0].has_token());
        let id = context.write_request_id();
        assert!(!context.outcome_lookup_hint(id).contains("--server"));
        // One of those that are known is known; one more is not.
        assert!(compose(Some("https://10.0.0.2:7070"), listed.clone()).expect("composed").client.has_token());
        let context =
            compose(Some("https://10.0.0.2:7070, https://10.0.0.3:7070"), listed.clone()).expect("composed");
        assert!(!context.client.has_token() && !context.other_clients[0].has_token());
        let shows =
            format!("holdfast requests show {id} --server https://10.0.0.2:7070,https://10.0.0.3:7070 ");
        assert!(context.outcome_lookup_hint(id).starts_with(&shows), "{}", context.outcome_lookup_hint(id));
        assert_eq!(compose(Some(" , "), listed).expect_err("none").exit, 2);
    }

    #[test]
    fn saved_fingerprint_stays_with_its_server() {
        let one = format!("sha256={}", "ab".repeat(32));
        let two = format!("sha256={}", "cd".repeat(32));
        let known = format!("https://10.0.0.1:7070#{one}");
        let composed = |given: Option<&str>| {
            let saved = SavedContexts { server: Some(known.clone()), ..saved() };
            compose(given, saved).expect("composed").client
        };
        for given in [None, Some("https://10.0.0.1:7070"), Some("https://10.0.0.1:7070/"), Some(&*known)] {
            let client = composed(given);
            assert_eq!((client.server(), client.has_token()), (known.clone(), true), "{given:?}");
        }
        let other = format!("https://10.0.0.1:7070#{two}");
        let client = composed(Some(&other));
        assert_eq!((client.server(), client.has_token()), (other.clone(), false), "another server");
        let refused = compose(Some("http://10.0.0.1:7070"), saved()).expect_err("plain HTTP off loopback");
        assert_eq!(refused.exit, 2);
        let known = format!("https://127.0.0.1:7070#{one}");
        let saved = SavedContexts { server: Some(known.clone()), ..saved() };
        let client = compose(Some(DEFAULT_SERVER), saved).expect("composed").client;
        assert_eq!((client.server(), client.has_token()), (known, true), "by its address alone");
    }
}
