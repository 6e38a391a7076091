//! One OpenID provider: its metadata (OpenID Connect Discovery 1.0) and its token endpoint.

use super::{
    fetch::{Fetch, PROVIDER_WAIT, Response},
    id_token::{Expected, InvalidToken, Keys},
    pending::PendingLogin,
    sanitized,
};
use crate::{
    known_devices::Device,
    response::{ApiError, Result},
    sessions::{Authenticator, providers::Provider},
};
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use form_urlencoded::{Serializer, byte_serialize};
use holdfast_api::{Code, Problem};
use holdfast_egress::Policy;
use holdfast_os::{ClientAddress, Permit, SharedPool};
use holdfast_types::{DurationMs, Timestamp};
use parking_lot::Mutex;
use reqwest::Url;
use serde::Deserialize;
use sha2::{Digest, Sha256};
use std::{
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};
use tokio::sync::{Semaphore, SemaphorePermit};

/// Concurrent logins that wait for one provider; further ones are rejected.
pub const PROVIDER_PENDING_LOGINS_MAX: usize = 8;
/// How long a provider's metadata and keys are cached.
pub const PROVIDER_CACHE_TTL: DurationMs = DurationMs::from_secs(3600);

/// One provider and its cached metadata.
pub(crate) struct Client {
    pub(crate) settings: Provider,
    callback: String,
    fetch: Fetch,
    metadata: Mutex<Option<(Arc<Metadata>, Timestamp)>>,
    slots: Semaphore,
    /// Unknown devices share the slots by their addresses.
    shares: SharedPool<ClientAddress>,
}

/// The metadata of a provider, with the fields that are used.
pub(crate) struct Metadata {
    authorization: Url,
    token: Url,
    /// The client secret goes into the form instead of the header.
    secret_in_form: bool,
    keys: Keys,
}

/// The discovery document.
#[derive(Deserialize)]
struct Document {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    jwks_uri: String,
    #[serde(default)]
    token_endpoint_auth_methods_supported: Vec<String>,
}

/// The response of the token endpoint (RFC 6749, sections 5.1 and 5.2).
#[derive(Default, Deserialize)]
#[serde(default)]
struct TokenResponse {
    id_token: Option<String>,
    error: String,
    error_description: String,
}

impl Client {
    /// A provider of validated settings. It is contacted at the first login.
    pub(crate) fn new(settings: &Provider, callback: String, policy: &Policy) -> Self {
        let fetch = Fetch::new(&settings.issuer.parse().expect("the settings were checked"), policy);
        let slots = Semaphore::new(PROVIDER_PENDING_LOGINS_MAX);
        let shares = SharedPool::new("logins that wait for a provider", PROVIDER_PENDING_LOGINS_MAX);
        Self { settings: settings.clone(), callback, fetch, metadata: Mutex::default(), slots, shares }
    }

    pub(crate) fn unavailable(&self, why: impl std::fmt::Display) -> ApiError {
        let detail = format!("request to {} failed: {why}", self.settings.title);
        let problem = Problem::new(Code::ProviderUnavailable, sanitized(&detail));
        problem.with_hint("try again later, or log in with a password or a token").into()
    }

    pub(crate) fn refused(&self, why: impl std::fmt::Display) -> ApiError {
        let detail = format!("{} refused this login: {why}", self.settings.title);
        let problem = Problem::new(Code::LoginRefused, sanitized(&detail));
        problem.with_hint("start again; if it fails again, ask the provider's administrator").into()
    }

    /// A slot for a request to this provider. Known devices wait for one; others fail if none is free, or if their
    /// address has its share.
    pub(crate) async fn reserve_request_slot(
        &self,
        device: Option<Device>,
        from: Option<IpAddr>,
    ) -> Result<(SemaphorePermit<'_>, Option<Permit<ClientAddress>>)> {
        let mut share = None;
        let slot = if device.is_some() {
            match tokio::time::timeout(PROVIDER_WAIT.into(), self.slots.acquire()).await {
                Ok(slot) => Some(slot.expect("the semaphore is never closed")),
                Err(_) => None,
            }
        } else {
            let address = ClientAddress::from(from.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED)));
            share = Some(self.shares.try_take(address).map_err(|error| self.unavailable(error))?);
            self.slots.try_acquire().ok()
        };

        let Some(slot) = slot else {
            return Err(self.unavailable(format_args!(
                "{} other logins are waiting for it",
                PROVIDER_PENDING_LOGINS_MAX
            )));
        };
        Ok((slot, share))
    }

    /// The cached metadata unless it is too old. Times are monotonic.
    pub(crate) fn cached_metadata(&self, now: Timestamp) -> Option<Arc<Metadata>> {
        let (metadata, fetched_at) = self.metadata.lock().clone()?;
        if now.since(fetched_at) < PROVIDER_CACHE_TTL { Some(metadata) } else { None }
    }

    /// The metadata, requested again if it is too old.
    pub(crate) async fn metadata(&self, now: Timestamp) -> Result<Arc<Metadata>> {
        match self.cached_metadata(now) {
            Some(metadata) => Ok(metadata),
            None => self.discover(now).await,
        }
    }

    /// Fetches the provider's OpenID configuration and its signing keys, checks them, and caches the result.
    async fn discover(&self, now: Timestamp) -> Result<Arc<Metadata>> {
        let issuer = &self.settings.issuer;
        let discovery_url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
        let discovery_json = self.read(&discovery_url).await?;
        let document: Document = serde_json::from_slice(&discovery_json)
            .map_err(|error| self.unavailable(format_args!("its metadata is invalid: {error}")))?;
        if document.issuer != *issuer {
            let message =
                format_args!("its metadata names the issuer {}, expected {issuer}", document.issuer);
            return Err(self.unavailable(message));
        }

        let keys_json = self.read(&document.jwks_uri).await?;
        let keys = Keys::read(&keys_json)
            .map_err(|error| self.unavailable(format_args!("its key set is invalid: {error}")))?;

        // The client secret is sent in a header, unless the provider accepts it only in the form.
        let auth_methods = &document.token_endpoint_auth_methods_supported;
        let supports_form = auth_methods.iter().any(|method| method == "client_secret_post");
        let supports_header = auth_methods.iter().any(|method| method == "client_secret_basic");
        let metadata = Arc::new(Metadata {
            authorization: self.url(&document.authorization_endpoint)?,
            token: self.url(&document.token_endpoint)?,
            secret_in_form: supports_form && !supports_header,
            keys,
        });

        // Browsers will be redirected to the authorization URL, so check that it uses TLS.
        self.fetch.check_redirect_target(&metadata.authorization).map_err(|error| self.unavailable(error))?;

        *self.metadata.lock() = Some((metadata.clone(), now));
        Ok(metadata)
    }

    async fn read(&self, url: &str) -> Result<Vec<u8>> {
        let url = self.url(url)?;
        let response = self.fetch.get(&url).await.map_err(|error| self.unavailable(error))?;
        match response.status.as_u16() {
            200 => Ok(response.body),
            status => Err(self.unavailable(format_args!("{url} returned {status}"))),
        }
    }

    fn url(&self, text: &str) -> Result<Url> {
        Url::parse(text).map_err(|error| self.unavailable(format_args!("invalid URL {text:?}: {error}")))
    }

    /// The URL to which a browser is redirected.
    pub(crate) fn authorization_url(&self, metadata: &Metadata, state: &str, login: &PendingLogin) -> String {
        let challenge = BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(login.verifier.as_bytes()));
        let mut url = metadata.authorization.clone();
        url.query_pairs_mut().extend_pairs([
            ("response_type", "code"),
            ("scope", "openid"),
            ("client_id", &self.settings.client_id),
            ("redirect_uri", &self.callback),
            ("state", state),
            ("nonce", &login.nonce),
            ("code_challenge", &challenge),
            ("code_challenge_method", "S256"),
        ]);
        if login.previous.is_some() {
            // The provider's own session is not enough to log in again (OpenID Connect Core, 3.1.2.1).
            url.query_pairs_mut().append_pair("prompt", "login");
        }
        url.into()
    }

    /// Exchanges the code and returns the verified subject.
    pub(crate) async fn subject(
        &self,
        auth: &Authenticator,
        code: &str,
        login: &PendingLogin,
        from: Option<IpAddr>,
    ) -> Result<String> {
        let _slot = self.reserve_request_slot(login.device, from).await?;
        let metadata = self.metadata(auth.core.steady()).await?;
        let token = self.exchange(&metadata, code, &login.verifier).await?;

        let now = auth.core.now();
        let Provider { issuer, client_id: client, .. } = &self.settings;
        let expected = Expected { issuer, client, nonce: &login.nonce, now };
        let subject = match expected.subject(&token, &metadata.keys) {
            // The provider may have new keys. They are requested once: the token came from the provider, so strangers
            // cannot trigger this.
            Err(InvalidToken::Key) => {
                let new_metadata = self.discover(auth.core.steady()).await?;
                expected.subject(&token, &new_metadata.keys)
            }
            result => result,
        };

        subject.map_err(|error| {
            let mut refused = self.refused(&error);
            if let InvalidToken::Clock { .. } = error {
                refused.problem.hint =
                    Some("compare this server's clock with others: holdfast doctor".to_owned());
            }
            refused
        })
    }

    /// Exchanges a code for an ID token.
    async fn exchange(&self, metadata: &Metadata, code: &str, verifier: &str) -> Result<String> {
        let (form, basic_auth) = self.form(metadata, code, verifier);
        let response = self.fetch.post(&metadata.token, form, basic_auth).await;
        let Response { status, body } = response.map_err(|error| self.unavailable(error))?;

        let response = serde_json::from_slice::<TokenResponse>(&body);
        match (status.as_u16(), response) {
            (200, Ok(TokenResponse { id_token, .. })) => {
                id_token.ok_or_else(|| self.refused("it returned no ID token"))
            }
            // The response is not repeated in the message: it may contain a token.
            (200, Err(_)) => Err(self.unavailable("its response is not a token")),
            (_, Ok(TokenResponse { error, error_description, .. })) if !error.is_empty() => {
                Err(self.refused(format!("{error} {error_description}").trim()))
            }
            (status, _) => Err(self.unavailable(format_args!("{} returned {status}", metadata.token))),
        }
    }

    /// The form for the token endpoint, and the basic authentication if it is used.
    fn form(&self, metadata: &Metadata, code: &str, verifier: &str) -> (String, Option<(String, String)>) {
        let id = self.settings.client_id.as_str();
        let secret = self.settings.client_secret.reveal();
        let mut form = Serializer::new(String::new());
        form.extend_pairs([
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", &self.callback),
            ("code_verifier", verifier),
        ]);

        if !metadata.secret_in_form {
            // RFC 6749, section 2.3.1: form-encoded in the header too.
            let encoded_id = byte_serialize(id.as_bytes()).collect();
            let encoded_secret = byte_serialize(secret.as_bytes()).collect();
            return (form.finish(), Some((encoded_id, encoded_secret)));
        }
        form.extend_pairs([("client_id", id), ("client_secret", secret)]);
        (form.finish(), None)
    }
}
