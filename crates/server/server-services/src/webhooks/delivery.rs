//! Sends one message to one URL or mail server, within the egress policy, and without redirects and proxies.

use super::{
    message::Prepared,
    smtp::{self, MailError},
    targets::{MailTarget, TargetError},
};
use holdfast_egress::{Client, Policy, Refused, error_chain};
use holdfast_types::DurationMs;
use reqwest::{
    Method, RequestBuilder, Url,
    header::{CONTENT_TYPE, HeaderMap, HeaderValue},
};
use std::net::SocketAddr;

/// How long a webhook may take to answer.
const WEBHOOK_RESPONSE_TIMEOUT: DurationMs = DurationMs::from_secs(10);
/// Bytes of an answer of a webhook that are read.
const WEBHOOK_RESPONSE_BYTES: usize = 4 << 10;

/// Sends messages.
pub(crate) struct Sender {
    client: Client,
    /// See [`super::Settings::mail_authorities`].
    mail_authorities: Vec<Vec<u8>>,
}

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
    /// The URL or the addresses do not fit the kind of the channel.
    #[error(transparent)]
    Target(#[from] TargetError),
    /// The mail server has not taken the message.
    #[error(transparent)]
    Mail(#[from] MailError),
}

impl From<&Refused> for DeliveryError {
    fn from(refused: &Refused) -> Self {
        Self::Refused { reason: refusal(refused) }
    }
}

impl Sender {
    pub(crate) fn new(policy: Policy, mail_authorities: Vec<Vec<u8>>) -> Self {
        let client = Client::new(policy, |builder| {
            let wait = WEBHOOK_RESPONSE_TIMEOUT.into();
            builder.connect_timeout(wait).timeout(wait).pool_max_idle_per_host(0)
        });
        Self { client, mail_authorities }
    }

    /// Whether the policy allows a URL, with the current addresses of its host.
    pub(crate) async fn check(&self, url: &str) -> Result<(), DeliveryError> {
        let url: Url = url.parse().map_err(DeliveryError::InvalidUrl)?;
        match tokio::time::timeout(WEBHOOK_RESPONSE_TIMEOUT.into(), self.client.check(&url)).await {
            Ok(checked) => checked.map_err(|refused| DeliveryError::from(&refused)),
            Err(_) => Err(DeliveryError::LookupTimeout),
        }
    }

    /// Resolves the name of a mail server, and returns those of its addresses that may be contacted.
    pub(super) async fn mail_sockets(&self, target: &MailTarget) -> Result<Vec<SocketAddr>, DeliveryError> {
        let lookup =
            tokio::time::timeout(WEBHOOK_RESPONSE_TIMEOUT.into(), self.client.addresses(&target.endpoint));
        let addresses = lookup
            .await
            .map_err(|_| DeliveryError::LookupTimeout)?
            .map_err(|refused| DeliveryError::from(&refused))?;
        Ok(smtp::sockets(&addresses, target.port)?)
    }

    /// Sends a message once.
    pub(crate) async fn send(&self, message: Prepared) -> Result<(), DeliveryError> {
        match message {
            Prepared::Post { url, headers, body } => self.post(&url, headers, body).await,
            Prepared::Mail(mail) => {
                let sockets = self.mail_sockets(&mail.target).await?;
                Ok(smtp::send(&mail, &sockets, &self.mail_authorities).await?)
            }
        }
    }

    /// Requests a heartbeat URL once. The method is `GET`, because version 1 of Uptime Kuma accepts no other.
    pub(crate) async fn ping(&self, url: &str) -> Result<(), DeliveryError> {
        Self::finish(self.request(Method::GET, url).await?).await
    }

    async fn post(
        &self,
        url: &str,
        headers: HeaderMap<HeaderValue>,
        body: Vec<u8>,
    ) -> Result<(), DeliveryError> {
        let request = self.request(Method::POST, url).await?;
        Self::finish(request.headers(headers).header(CONTENT_TYPE, "application/json").body(body)).await
    }

    async fn request(&self, method: Method, url: &str) -> Result<RequestBuilder, DeliveryError> {
        let url: Url = url.parse().map_err(DeliveryError::InvalidUrl)?;
        self.client.request(method, url, None).await.map_err(|refused| DeliveryError::from(&refused))
    }

    /// Sends a request. A success status means that it was delivered.
    async fn finish(request: RequestBuilder) -> Result<(), DeliveryError> {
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
        let open = Sender::new(Policy::default(), Vec::new());
        let some = Sender::new(some, Vec::new());
        for url in ["http://127.0.0.1:80/", "http://localhost/", "http://2130706433/", "http://127.1/"] {
            let why = open.check(url).await.expect_err(url);
            assert!(why.to_string().contains("--egress-allow"), "{url}: {why}");
            let why = open.ping(url).await.expect_err(url);
            assert!(why.to_string().contains("--egress-allow"), "{url}: {why}");
            let why = open.post(url, HeaderMap::new(), Vec::new()).await.expect_err(url);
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
            assert!(some.post(bad, HeaderMap::new(), Vec::new()).await.is_err(), "{bad}");
        }
        some.check("https://1.1.1.1/hook").await.expect("it is allowed");
    }
}
