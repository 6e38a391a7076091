//! Sends one message to one URL, without redirects and proxies.

use holdfast_egress::{Client, Policy, Refused, error_chain};
use holdfast_types::DurationMs;
use reqwest::{
    Method, Url,
    header::{CONTENT_TYPE, HeaderMap, HeaderValue},
};

/// How long a webhook may take to answer.
const WEBHOOK_RESPONSE_TIMEOUT: DurationMs = DurationMs::from_secs(10);
/// Bytes of an answer of a webhook that are read.
const WEBHOOK_RESPONSE_BYTES: usize = 4 << 10;

/// Sends messages.
pub(crate) struct Sender(Client);

/// Why a URL may not be used, or a message was not delivered to it.
#[derive(Debug, thiserror::Error)]
pub enum DeliveryError {
    /// The text cannot be parsed.
    #[error("it is not a URL: {0}")]
    InvalidUrl(<Url as std::str::FromStr>::Err),
    /// The policy for outgoing requests forbids the URL.
    #[error("{reason}")]
    Refused {
        /// The rule that forbids it.
        reason: String,
    },
    /// The host name was not resolved in time.
    #[error("DNS lookup timed out after {}", WEBHOOK_RESPONSE_TIMEOUT)]
    LookupTimeout,
    /// The request failed before it had a response.
    #[error("{}", error_chain(.0))]
    Http(reqwest::Error),
    /// The receiver answered with a redirect.
    #[error("it answered {0}, and redirects are not followed")]
    Redirected(reqwest::StatusCode),
    /// The receiver answered with an error.
    #[error("it answered {0}")]
    Status(reqwest::StatusCode),
}

impl From<&Refused> for DeliveryError {
    fn from(refused: &Refused) -> Self {
        Self::Refused { reason: refusal(refused) }
    }
}

impl Sender {
    pub(crate) fn new(policy: Policy) -> Self {
        Self(Client::new(policy, |builder| {
            let wait = WEBHOOK_RESPONSE_TIMEOUT.into();
            builder.connect_timeout(wait).timeout(wait).pool_max_idle_per_host(0)
        }))
    }

    /// Whether the policy allows a URL, with the current addresses of its host.
    pub(crate) async fn check(&self, url: &str) -> Result<(), DeliveryError> {
        let url: Url = url.parse().map_err(DeliveryError::InvalidUrl)?;
        match tokio::time::timeout(WEBHOOK_RESPONSE_TIMEOUT.into(), self.0.check(&url)).await {
            Ok(checked) => checked.map_err(|refused| DeliveryError::from(&refused)),
            Err(_) => Err(DeliveryError::LookupTimeout),
        }
    }

    /// Sends a message once. A success status means that it was delivered.
    pub(crate) async fn send(
        &self,
        url: &str,
        headers: HeaderMap<HeaderValue>,
        body: Vec<u8>,
    ) -> Result<(), DeliveryError> {
        let url: Url = url.parse().map_err(DeliveryError::InvalidUrl)?;
        let request =
            self.0.request(Method::POST, url, None).await.map_err(|refused| DeliveryError::from(&refused))?;
        let request = request.headers(headers).header(CONTENT_TYPE, "application/json").body(body);
        let mut response =
            holdfast_egress::send(request).await.map_err(|error| match Refused::of(&error) {
                Some(refused) => DeliveryError::from(refused),
                None => DeliveryError::Http(error.without_url()),
            })?;

        // Reading the response lets the receiver close the connection properly; its content is ignored.
        let mut bytes_read = 0;
        while let Ok(Some(chunk)) = response.chunk().await {
            bytes_read += chunk.len();
            if bytes_read > WEBHOOK_RESPONSE_BYTES {
                break;
            }
        }

        match response.status() {
            status if status.is_success() => Ok(()),
            status if status.is_redirection() => Err(DeliveryError::Redirected(status)),
            status => Err(DeliveryError::Status(status)),
        }
    }
}

/// Why a message is not sent. Only administrators create webhooks, so the address may be shown.
fn refusal(error: &Refused) -> String {
    match error {
        Refused::Inside { host, address } => format!(
            "{host} is at {address}, which is not on the internet; to allow it, start servers with --egress-allow \
             {address}"
        ),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn blocks_delivery_to_private_network_unless_allowed() {
        let some = Policy::new(vec!["127.0.0.1".parse().expect("a network")]);
        let open = Sender::new(Policy::default());
        let some = Sender::new(some);
        for url in ["http://127.0.0.1:80/", "http://localhost/", "http://2130706433/", "http://127.1/"] {
            let why = open.check(url).await.expect_err(url);
            assert!(why.to_string().contains("--egress-allow"), "{url}: {why}");
            let why = open.send(url, HeaderMap::new(), Vec::new()).await.expect_err(url);
            assert!(why.to_string().contains("--egress-allow"), "{url}: {why}");
        }
        some.check("http://127.0.0.1:80/").await.expect("it is allowed");
        for bad in [
            "http://169.254.169.254/latest",
            "http://[::ffff:10.0.0.1]/",
            "http://[fd00::1]/",
            "ftp://1.1.1.1/",
            "file:///etc/passwd",
            "https://me:secret@1.1.1.1/",
            "no url",
        ] {
            assert!(some.check(bad).await.is_err(), "{bad}");
            assert!(some.send(bad, HeaderMap::new(), Vec::new()).await.is_err(), "{bad}");
        }
        some.check("https://1.1.1.1/hook").await.expect("it is allowed");
    }
}
