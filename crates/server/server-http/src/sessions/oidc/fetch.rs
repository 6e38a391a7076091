//! Requests to a provider, with limits and the egress policy.
//!
//! A provider names the URLs of its endpoints. The configured host is allowed; others must pass the egress policy, so
//! that a compromised provider cannot reach the internal network. Redirects, retries and proxies are not used.

use crate::sessions::providers::is_loopback;
use holdfast_egress::{Client, Policy, Refused, error_chain};
use holdfast_types::DurationMs;
use reqwest::{
    Method, RequestBuilder, StatusCode, Url,
    header::{ACCEPT, CONTENT_TYPE},
};

/// How long one answer of a provider may take, to its last byte.
pub const PROVIDER_WAIT: DurationMs = DurationMs::from_secs(5);
/// The largest answer that is taken from a provider.
const PROVIDER_RESPONSE_BYTES: usize = 256 << 10;

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct FetchError(String);

/// A response.
#[derive(Clone, Debug)]
pub(crate) struct Response {
    pub(crate) status: StatusCode,
    pub(crate) body: Vec<u8>,
}

/// The HTTP client for one provider.
pub(crate) struct Fetch {
    client: Client,
    /// The provider is on this machine, so all its endpoints must be.
    allows_loopback: bool,
}

impl Fetch {
    /// The client for the provider with this URL.
    pub(crate) fn new(issuer: &Url, policy: &Policy) -> Self {
        let is_local = issuer.scheme() == "http" && is_loopback(issuer);
        let policy = if is_local {
            policy.clone().allowing(["127.0.0.0/8", "::1"].map(|own| own.parse().expect("a network")))
        } else {
            policy.clone().naming(issuer)
        };
        let client = Client::new(policy, |builder| {
            let wait = PROVIDER_WAIT.into();
            builder.connect_timeout(wait).timeout(wait).pool_max_idle_per_host(0)
        });
        Self { client, allows_loopback: is_local }
    }

    /// Whether browsers may be redirected to a URL.
    pub(crate) fn check_redirect_target(&self, url: &Url) -> Result<(), FetchError> {
        if url.scheme() == "https" || self.allows_loopback && is_loopback(url) {
            Ok(())
        } else {
            Err(FetchError(format!("browsers are not redirected to {url}: logins need TLS")))
        }
    }

    /// Sends a GET request.
    ///
    /// # Errors
    /// No response, a too long one, or a forbidden URL.
    pub(crate) async fn get(&self, url: &Url) -> Result<Response, FetchError> {
        self.send(url, self.request(Method::GET, url).await?).await
    }

    /// Posts a form, with basic authentication if `by` is set.
    ///
    /// # Errors
    /// As for [`Fetch::get`].
    pub(crate) async fn post(
        &self,
        url: &Url,
        form: String,
        by: Option<(String, String)>,
    ) -> Result<Response, FetchError> {
        let request = self.request(Method::POST, url).await?;
        let request = request.header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let request = match by {
            Some((id, secret)) => request.basic_auth(id, Some(secret)),
            None => request,
        };
        self.send(url, request.body(form)).await
    }

    async fn request(&self, method: Method, url: &Url) -> Result<RequestBuilder, FetchError> {
        if self.allows_loopback && !is_loopback(url) {
            return Err(forbidden_url(url, "all endpoints of a local provider must be local"));
        }
        if !self.allows_loopback && url.scheme() != "https" {
            return Err(forbidden_url(url, "providers are only contacted over TLS"));
        }
        self.client.request(method, url.clone(), None).await.map_err(|error| refusal(url, &error))
    }

    /// Sends a request once.
    async fn send(&self, url: &Url, request: RequestBuilder) -> Result<Response, FetchError> {
        let request = request.header(ACCEPT, "application/json");
        let mut answer = request.send().await.map_err(|error| request_error(url, &error))?;

        let mut response = Response { status: answer.status(), body: Vec::new() };
        while let Some(chunk) = answer.chunk().await.map_err(|error| request_error(url, &error))? {
            if response.body.len() + chunk.len() > PROVIDER_RESPONSE_BYTES {
                let max = PROVIDER_RESPONSE_BYTES;
                return Err(FetchError(format!("{url} returned more than {max} bytes")));
            }
            response.body.extend_from_slice(&chunk);
        }
        Ok(response)
    }
}

fn request_error(url: &Url, error: &reqwest::Error) -> FetchError {
    match Refused::of(error) {
        Some(refused) => refusal(url, refused),
        None => FetchError(error_chain(error)),
    }
}

fn refusal(url: &Url, error: &Refused) -> FetchError {
    match error {
        Refused::Inside { .. } => FetchError(format!(
            "{url} is not on the internet; to allow it, start servers with --egress-allow NETWORK"
        )),
        other => forbidden_url(url, other),
    }
}

fn forbidden_url(url: &Url, why: impl std::fmt::Display) -> FetchError {
    FetchError(format!("refusing to contact {url}: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url(text: &str) -> Url {
        text.parse().expect("a URL")
    }

    async fn allowed(fetch: &Fetch, target: &str) -> bool {
        fetch.request(Method::GET, &url(target)).await.is_ok()
    }

    #[tokio::test]
    async fn provider_urls_must_be_own_host_or_public() {
        let corp = Fetch::new(&url("https://10.1.2.3/realm"), &Policy::default());
        for (target, fits) in [
            ("https://10.1.2.3/token", true),
            ("https://192.0.2.1/token", true),
            ("https://keys.example/jwks", true),
            ("http://10.1.2.3/token", false),
            ("https://10.1.2.4/token", false),
            ("https://127.0.0.1:7070/v1/whoami", false),
            ("https://[::1]/", false),
            ("https://[::ffff:169.254.169.254]/", false),
            ("https://169.254.169.254/latest", false),
            ("https://100.64.0.1/", false),
            ("https://0.0.0.0/", false),
            ("https://[fd00::1]/", false),
            ("file:///etc/passwd", false),
        ] {
            assert_eq!(allowed(&corp, target).await, fits, "{target}");
        }
        let policy = Policy::new(vec!["10.1.0.0/16".parse().expect("a network")]);
        let corp = Fetch::new(&url("https://login.example"), &policy);
        assert!(allowed(&corp, "https://10.1.2.4/token").await, "as an operator says");
    }

    #[tokio::test]
    async fn loopback_provider_urls_must_stay_on_loopback() {
        let here = Fetch::new(&url("http://localhost:9000"), &Policy::default());
        for (target, fits) in [
            ("http://127.0.0.1:9000/token", true),
            ("http://localhost:9001/token", true),
            ("http://login.example/", false),
            ("https://192.0.2.1/", false),
        ] {
            assert_eq!(allowed(&here, target).await, fits, "{target}");
        }
    }
}
