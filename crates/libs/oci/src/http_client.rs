//! The HTTP client for one repository of a registry or mirror.
//!
//! Responses can lead to other URLs, for storage or tokens. The same [`holdfast_egress::Policy`] applies to them. Errors never contain
//! the content of responses, because the reader may have no access to it.

use crate::{
    FetchError, Login, Reference, Registries, RegistryName, Trust,
    authorization::{self, Challenge, Service},
    mirror_failover::MIRROR_BACKOFF,
    registries::{Account, Authorization, now},
};
use holdfast_egress::{Client, Refused, Untrusted, error_chain};
use holdfast_types::{
    DurationMs, Timestamp, limits,
    registry::{Credential, DOCKER_HUB, registry_name},
};
use reqwest::{Method, Response, StatusCode, Url, header};
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::OnceCell;

/// How long to back off from a rate-limiting registry that sends no `Retry-After`.
pub(crate) const REGISTRY_BACKOFF: DurationMs = DurationMs::from_secs(60);
/// The longest pause, even if the registry asks for more.
const REGISTRY_BACKOFF_MAX: DurationMs = DurationMs::from_secs(3600);
/// How long a registry may take to accept a connection.
const IMAGE_CONNECT: DurationMs = DurationMs::from_secs(10);
/// The read timeout of a registry response.
const IMAGE_READ_TIMEOUT: DurationMs = DurationMs::from_secs(30);

/// A registry or mirror.
pub(crate) struct Endpoint {
    location: String,
    /// The registry's name for logins: `docker.io` for all names of Docker Hub.
    name: String,
    repository: String,
    /// The URL of the repository.
    base: Url,
    /// Registries on this machine can use plain HTTP or TLS.
    may_switch_to_tls: bool,
    uses_tls: AtomicBool,
    client: Client,
    registries: Registries,
    login: Login,
    /// Set by the first request.
    user: OnceCell<User>,
}

/// The outcome of looking up the login for a registry.
#[derive(Clone, Default)]
struct User {
    /// None for anonymous access.
    credential: Option<Credential>,
    /// Why the login of this machine could not be read.
    login_error: Option<String>,
}

/// A manifest or blob.
pub(crate) struct Wanted<'a> {
    /// `manifests` or `blobs`.
    pub(crate) kind: &'a str,
    /// A tag or a digest.
    pub(crate) reference: &'a str,
    pub(crate) accept: &'a str,
    /// The first and last byte, if only a part is needed.
    pub(crate) part: Option<(u64, u64)>,
}

/// One request.
#[derive(Clone, Copy, Default)]
struct Request<'a> {
    accept: &'a str,
    part: Option<(u64, u64)>,
    authorization: Option<&'a Authorization>,
    form: Option<&'a str>,
}

/// The maximum of redirects for one request.
const REDIRECTS: usize = 5;

impl Endpoint {
    /// Creates a client for the registry and repository in `name`.
    ///
    /// With [`Trust::Trusted`], an operator has approved the image, and the registry may be in a private network.
    pub(crate) fn of_registry(
        name: &RegistryName,
        registries: &Registries,
        trust: Trust,
        login: Login,
    ) -> Result<Self, FetchError> {
        let setting = registries.setting(&name.registry);
        let scheme = if setting.http { "http" } else { name.scheme() };
        let base = format!("{scheme}://{}/v2/{}/", name.registry, name.repository);
        let base: Url = base.parse().map_err(|error| {
            FetchError::invalid(
                "the reference",
                &name.registry,
                format_args!("invalid registry host: {error}"),
            )
        })?;

        // A registry on this machine may speak plain HTTP or TLS, so the client tries both, unless `setting.http` is
        // set. If `setting` has a certificate authority, the client uses TLS from the start.
        let may_switch_to_tls = name.is_loopback() && !setting.http;
        let uses_tls = may_switch_to_tls && !setting.authorities.is_empty();

        // `naming` adds the registry to the policy's allowed URLs, so that it may be in a private network.
        let policy = match trust {
            Trust::Trusted => registries.policy.clone().naming(&base),
            Trust::Untrusted => registries.policy.clone(),
        };
        let client = client(policy).trusting(setting.authorities).with_proxies();

        Ok(Self {
            location: format!("the registry {}", name.registry),
            name: registry_name(&name.registry),
            repository: name.repository.clone(),
            base,
            may_switch_to_tls,
            uses_tls: uses_tls.into(),
            client,
            registries: registries.clone(),
            login,
            user: OnceCell::new(),
        })
    }

    /// The configured mirrors of a registry, with the logins of this machine.
    pub(crate) fn mirrors(name: &RegistryName, registries: &Registries) -> Vec<Self> {
        let urls = registries.setting(&name.registry).mirrors;
        urls.iter().filter_map(|url| Self::of_mirror(url, name, registries)).collect()
    }

    fn of_mirror(mirror: &Url, name: &RegistryName, registries: &Registries) -> Option<Self> {
        let port = mirror.port().map(|port| format!(":{port}")).unwrap_or_default();
        let host = format!("{}{port}", mirror.host_str()?);

        // The path of a mirror's URL goes before the name of the repository.
        let repository = match mirror.path().trim_matches('/') {
            "" => name.repository.clone(),
            prefix => format!("{prefix}/{}", name.repository),
        };
        let base = mirror.join(&format!("/v2/{repository}/")).ok()?;

        let authorities = registries.setting(&host).authorities;
        let client = client(registries.policy.clone().naming(mirror)).trusting(authorities).with_proxies();
        Some(Self {
            location: format!("the mirror {host}"),
            name: registry_name(&host),
            repository,
            base,
            may_switch_to_tls: false,
            uses_tls: AtomicBool::new(false),
            client,
            registries: registries.clone(),
            login: Login::Machine,
            user: OnceCell::new(),
        })
    }

    pub(crate) fn location(&self) -> &str {
        &self.location
    }

    /// Sends no requests to it for a while.
    pub(crate) fn pause(&self) {
        self.registries.pause(self.current_account(), now().plus(MIRROR_BACKOFF));
    }

    /// The credential that requests are sent with; none before the first request.
    fn credential(&self) -> Option<&Credential> {
        self.user.get()?.credential.as_ref()
    }

    fn current_account(&self) -> Account {
        Account { registry: self.name.clone(), user: self.credential().cloned() }
    }

    /// Requests a manifest or blob. The response can be complete even if a part was requested.
    pub(crate) async fn get(&self, wanted: &Wanted<'_>) -> Result<Response, FetchError> {
        let path = format!("{}/{}", wanted.kind, wanted.reference);
        let scope = format!("repository:{}:pull", self.repository);
        let request = Request { accept: wanted.accept, part: wanted.part, ..Default::default() };
        let response = self.send_authorized(&path, request, Some(&scope)).await?;
        match response.status() {
            StatusCode::OK => Ok(response),
            StatusCode::PARTIAL_CONTENT if wanted.part.is_some() => Ok(response),
            _ => Err(self.error_from_response(wanted.reference, &response)),
        }
    }

    /// Checks the login.
    pub(crate) async fn check(&self) -> Result<(), FetchError> {
        let response =
            self.send_authorized("/v2/", Request { accept: "*/*", ..Default::default() }, None).await?;
        if response.status().is_success() { Ok(()) } else { Err(self.error_from_response("", &response)) }
    }

    /// Sends a request to the registry. If the registry answers 401, this authenticates for `scope` and sends the
    /// request again.
    async fn send_authorized(
        &self,
        path: &str,
        request: Request<'_>,
        scope: Option<&str>,
    ) -> Result<Response, FetchError> {
        // Send nothing while the registry is rate-limiting this account.
        let account = self.account().await;
        if let Some(until) = self.registries.paused_until(&account) {
            return Err(self.rate_limit_error(until));
        }

        let cache_key = (account, scope.unwrap_or_default().to_owned());
        let cached = self.registries.authorization(&cache_key);
        let response =
            self.send_detecting_tls(path, Request { authorization: cached.as_ref(), ..request }).await?;
        if response.status() != StatusCode::UNAUTHORIZED {
            return Ok(response);
        }

        // The challenge in the response says whether the registry wants a token or a password.
        let credential = self.credential();
        let new_authorization = match (Challenge::of(&response), credential) {
            (Some(Challenge::Bearer(service)), _) => {
                self.fetch_token(&service, scope, credential, &response).await?
            }
            (Some(Challenge::Basic), Some(credential)) if !credential.is_identity_token() => {
                Some((Authorization::Basic(credential.clone()), authorization::PASSWORD_LIFETIME))
            }
            _ => None,
        };
        let Some((authorization, lifetime)) = new_authorization else { return Ok(response) };

        let authorized = Request { authorization: Some(&authorization), ..request };
        let redirected_by = None;
        let repeated = self.send_following_redirects(&self.url(path), authorized, redirected_by).await?;
        if repeated.status() != StatusCode::UNAUTHORIZED {
            self.registries.store_authorization(cache_key, authorization, lifetime);
        }
        Ok(repeated)
    }

    /// The account to which rate limits apply. The first call looks up the login.
    async fn account(&self) -> Account {
        self.user.get_or_init(|| self.find_user()).await;
        self.current_account()
    }

    async fn find_user(&self) -> User {
        match &self.login {
            Login::None => User::default(),
            Login::User(credential) => User { credential: Some(credential.clone()), login_error: None },
            Login::Machine => match self.registries.machine_login(&self.name, &self.repository).await {
                Ok(credential) => User { credential, login_error: None },
                // Public images need no login, so the error is shown only if the registry refuses the request.
                Err(error) => User { credential: None, login_error: Some(error.to_string()) },
            },
        }
    }

    fn url(&self, path: &str) -> Url {
        let mut url = self.base.join(path).expect("a path below another");
        if self.uses_tls.load(Ordering::Relaxed) {
            url.set_scheme("https").expect("both are for the web");
        }
        url
    }

    /// Sends a request to the registry. On this machine TLS is tried if plain HTTP fails.
    async fn send_detecting_tls(&self, path: &str, request: Request<'_>) -> Result<Response, FetchError> {
        let plain = self.send_following_redirects(&self.url(path), request, None).await;
        let is_valid = match &plain {
            Ok(response) => response.status() != StatusCode::BAD_REQUEST,
            Err(error) => !matches!(error, FetchError::Unreachable { .. }),
        };
        if !self.may_switch_to_tls || is_valid || self.uses_tls.load(Ordering::Relaxed) {
            return plain;
        }

        let mut url = self.url(path);
        url.set_scheme("https").expect("both are for the web");
        let encrypted = self.send_following_redirects(&url, request, None).await;
        let is_tls = match &encrypted {
            Ok(_) => true,
            Err(error) => matches!(error, FetchError::Untrusted { .. }),
        };
        self.uses_tls.store(is_tls, Ordering::Relaxed);
        if is_tls { encrypted } else { plain }
    }

    /// Sends a request and follows allowed redirects.
    async fn send_following_redirects(
        &self,
        url: &Url,
        request: Request<'_>,
        sent_by: Option<&Response>,
    ) -> Result<Response, FetchError> {
        let mut response = self.send(url, request, sent_by).await?;
        for _ in 0..REDIRECTS {
            let Some(next) = redirect(&response) else { return Ok(response) };
            // A form has an identity token, so it is never sent on.
            if request.form.is_some() {
                return Ok(response);
            }
            if url.scheme() == "https" && next.scheme() != "https" {
                return Err(self.unreachable("a redirect from https to plain http"));
            }

            // Tokens and passwords are not sent to other hosts.
            let authorization = if next.origin() == url.origin() { request.authorization } else { None };
            response = self.send(&next, Request { authorization, ..request }, Some(&response)).await?;
        }
        match redirect(&response) {
            None => Ok(response),
            Some(_) => Err(self.unreachable("too many redirects")),
        }
    }

    async fn send(
        &self,
        url: &Url,
        request: Request<'_>,
        sent_by: Option<&Response>,
    ) -> Result<Response, FetchError> {
        let is_sent = sent_by.is_some();
        let method = if request.form.is_some() { Method::POST } else { Method::GET };
        let allowed = self.client.request(method, url.clone(), sent_by).await;
        let mut builder = allowed.map_err(|refused| self.refused(&refused, is_sent))?;

        builder = builder.header(header::ACCEPT, request.accept);
        if let Some((first, last)) = request.part {
            // Some registries refuse ranges without an end.
            builder = builder.header(header::RANGE, format!("bytes={first}-{last}"));
        }
        if let Some(form) = request.form {
            builder = builder
                .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
                .body(form.to_owned());
        }
        builder = match request.authorization {
            Some(Authorization::Basic(user)) => builder.basic_auth(&user.username, Some(&user.secret)),
            Some(Authorization::Bearer(token)) => builder.bearer_auth(token),
            None => builder,
        };

        holdfast_egress::send(builder).await.map_err(|error| match Refused::of(&error) {
            Some(refused) => self.refused(refused, is_sent),
            None => self.broken(error),
        })
    }

    /// Requests a bearer token for `scope` from a registry's token service. Returns the token and its lifetime, or
    /// `None` if the service denies the request.
    ///
    /// `challenge` is the registry's 401 response, which has named the service.
    async fn fetch_token(
        &self,
        service: &Service,
        scope: Option<&str>,
        credential: Option<&Credential>,
        challenge: &Response,
    ) -> Result<Option<(Authorization, std::time::Duration)>, FetchError> {
        // Without TLS, a password may go only to this machine or to the registry itself.
        let is_loopback =
            holdfast_egress::address(&service.realm).is_some_and(|address| address.is_loopback());
        let is_registry_itself = service.realm.origin() == self.url("").origin();
        let may_get_password = service.realm.scheme() == "https" || is_loopback || is_registry_itself;
        if credential.is_some() && !may_get_password {
            return Err(self.unreachable("its token service does not use TLS; refusing to send the password"));
        }

        // An identity token is sent in a form. If there is no form, the credential is sent as basic authentication.
        let (url, form) = service.request(scope, credential);
        let basic = if form.is_none() { credential.cloned().map(Authorization::Basic) } else { None };
        let request = Request {
            accept: "application/json",
            authorization: basic.as_ref(),
            form: form.as_deref(),
            part: None,
        };

        let response = self.send_following_redirects(&url, request, Some(challenge)).await?;
        match response.status().as_u16() {
            200 => {}
            // A rate limit or a server error is not a denial, so it is returned as an error.
            429 | 500..=599 => {
                let no_image_reference = "";
                return Err(self.error_from_response(no_image_reference, &response));
            }
            _ => return Ok(None),
        }

        let bytes = self.read(response).await?.unwrap_or_default();
        let token = authorization::token(&bytes)
            .ok_or_else(|| self.unreachable("its token service returned no token"))?;
        Ok(Some(token))
    }

    /// The content of a response; `None` if it is longer than the limit of documents.
    pub(crate) async fn read(&self, mut response: Response) -> Result<Option<Vec<u8>>, FetchError> {
        let limit = limits::IMAGE_METADATA_BYTES.bytes() as usize;
        let mut bytes = Vec::new();
        while let Some(more) = response.chunk().await.map_err(|error| self.broken(error))? {
            if bytes.len() + more.len() > limit {
                return Ok(None);
            }
            bytes.extend_from_slice(&more);
        }
        Ok(Some(bytes))
    }

    pub(crate) fn what(&self, reference: &str) -> String {
        let mark = if reference.starts_with("sha256:") { '@' } else { ':' };
        format!("{}{mark}{reference}", self.repository)
    }

    fn error_from_response(&self, reference: &str, response: &Response) -> FetchError {
        let status = response.status();
        let location = &self.location;
        let what = self.what(reference);
        match status.as_u16() {
            404 | 410 => {
                FetchError::not_found(location, what, "check the name and the tag, and that it was pushed")
            }
            401 | 403 => self.unauthorized(status),
            429 | 503 if status.as_u16() == 429 || response.headers().contains_key(header::RETRY_AFTER) => {
                let until = retry_after(response).unwrap_or_else(|| now().plus(REGISTRY_BACKOFF));
                let until = until.min(now().plus(REGISTRY_BACKOFF_MAX));
                self.registries.pause(self.current_account(), until);
                self.rate_limit_error(until)
            }
            408 | 300..=399 | 500..=599 => self.unreachable(&format!("it returned {status}")),
            _ => FetchError::invalid(location, what, format_args!("unexpected status {status}")),
        }
    }

    fn unauthorized(&self, status: StatusCode) -> FetchError {
        let User { credential, login_error } = self.user.get().cloned().unwrap_or_default();
        let login = format!("holdfast registries login {} --username NAME", self.name);
        let why = match (credential, login_error) {
            (_, Some(login_error)) => format!("{login_error}; or log in with {login}"),
            (Some(user), _) if status == StatusCode::FORBIDDEN => {
                format!("the user {:?} may not pull {}, or it does not exist", user.username, self.repository)
            }
            (Some(user), _) if user.is_identity_token() => {
                format!("it rejected the identity token; log in again with {login}")
            }
            (Some(user), _) => {
                format!("login failed for user {:?}; set the correct password with {login}", user.username)
            }
            (None, None) => {
                format!(
                    "{} is private or does not exist; if it is private, log in with {login}",
                    self.repository
                )
            }
        };
        FetchError::Unauthorized { location: self.location.clone(), status: status.as_u16(), why }
    }

    fn rate_limit_error(&self, until: Timestamp) -> FetchError {
        let hint = match self.credential() {
            None if self.name == DOCKER_HUB => {
                "; log in for a higher limit: holdfast registries login docker.io --username NAME"
            }
            _ => "",
        };
        FetchError::Limited { location: self.location.clone(), until, hint }
    }

    /// The error for a URL that the policy does not allow. `is_sent`: it came from a redirect.
    fn refused(&self, refused: &Refused, is_sent: bool) -> FetchError {
        let location = &self.location;
        let why = match refused {
            Refused::Inside { .. } if !is_sent => format!(
                "{location} is not on the internet; it is allowed once an operator has deployed from it, or where \
                 servers are started with --egress-allow NETWORK"
            ),
            Refused::Inside { host, .. } => format!(
                "{location} redirects to {host}, which is not on the internet; to allow that, start servers \
                 and agents with --egress-allow NETWORK"
            ),
            _ if is_sent => return self.unreachable(&format!("redirect refused: {refused}")),
            _ => return self.unreachable(&refused.to_string()),
        };
        FetchError::Inside { is_sent, why }
    }

    /// The error for a failed connection. It does not contain the URL, which can have credentials.
    pub(crate) fn broken(&self, error: reqwest::Error) -> FetchError {
        if let Some(untrusted) = Untrusted::of(&error) {
            let location = self.location.clone();
            let why = untrusted.to_string();
            return FetchError::Untrusted { location, why, name: self.name.clone() };
        }
        self.unreachable(&error_chain(&error.without_url()))
    }

    pub(crate) fn unreachable(&self, why: &str) -> FetchError {
        FetchError::unreachable(&self.location, why)
    }
}

fn client(policy: holdfast_egress::Policy) -> Client {
    Client::new(policy, |builder| {
        builder.connect_timeout(IMAGE_CONNECT.into()).read_timeout(IMAGE_READ_TIMEOUT.into())
    })
}

/// The target of a redirect.
fn redirect(response: &Response) -> Option<Url> {
    if !matches!(response.status().as_u16(), 301 | 302 | 303 | 307 | 308) {
        return None;
    }
    response.url().join(response.headers().get(header::LOCATION)?.to_str().ok()?).ok()
}

/// The time in the `Retry-After` header, which has seconds or a date.
fn retry_after(response: &Response) -> Option<Timestamp> {
    let text = response.headers().get(header::RETRY_AFTER)?.to_str().ok()?.trim();
    if let Ok(seconds) = text.parse::<u64>() {
        return Some(now().plus(holdfast_types::DurationMs::from_ms(seconds.saturating_mul(1000))));
    }
    let date = httpdate::parse_http_date(text).ok()?.duration_since(std::time::UNIX_EPOCH).ok()?;
    Some(Timestamp::from_ms(date.as_millis() as u64))
}

impl Registries {
    /// Checks a login with the registry.
    ///
    /// # Errors
    /// See [`FetchError`]. `Unauthorized` if the registry refuses it.
    pub async fn check(
        &self,
        registry: &str,
        credential: Credential,
        trust: Trust,
    ) -> Result<(), FetchError> {
        let parsed = format!("{registry}/login").parse();
        let Ok(Reference::Registry(RegistryName { registry, .. })) = parsed else {
            let why = "invalid registry: expected HOST or HOST:PORT";
            return Err(FetchError::invalid("the login", format_args!("{registry:.80}"), why));
        };
        let name = RegistryName { registry, repository: String::new(), tag: None, digest: None };
        Endpoint::of_registry(&name, self, trust, Login::User(credential))?.check().await
    }
}
