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

impl Sender {
    pub(crate) fn new(policy: Policy) -> Self {
        Self(Client::new(policy, |builder| {
            let wait = WEBHOOK_RESPONSE_TIMEOUT.into();
            builder.connect_timeout(wait).timeout(wait).pool_max_idle_per_host(0)
        }))
    }

    /// Whether the policy allows a URL, with the current addresses of its host.
    pub(crate) async fn check(&self, url: &str) -> Result<(), String> {
        let url = read(url)?;
        match tokio::time::timeout(WEBHOOK_RESPONSE_TIMEOUT.into(), self.0.check(&url)).await {
            Ok(checked) => checked.map_err(|error| refusal(&error)),
            Err(_) => Err(format!("DNS lookup timed out after {}", WEBHOOK_RESPONSE_TIMEOUT)),
        }
    }

    /// Sends a message once. A success status means that it was delivered.
    pub(crate) async fn send(
        &self,
        url: &str,
        headers: HeaderMap<HeaderValue>,
        body: Vec<u8>,
    ) -> Result<(), String> {
        let request =
            self.0.request(Method::POST, read(url)?, None).await.map_err(|error| refusal(&error))?;
        let request = request.headers(headers).header(CONTENT_TYPE, "application/json").body(body);
        let sent = holdfast_egress::send(request).await;
        let mut answer = sent.map_err(|error| match Refused::of(&error) {
            Some(refused) => refusal(refused),
            None => error_chain(&error.without_url()),
        })?;
        let status = answer.status();
        // Reading the response lets the receiver close the connection properly; its content is ignored.
        let mut read = 0;
        while let Ok(Some(piece)) = answer.chunk().await {
            read += piece.len();
            if read > WEBHOOK_RESPONSE_BYTES {
                break;
            }
        }
        match status {
            status if status.is_success() => Ok(()),
            status if status.is_redirection() => {
                Err(format!("it answered {status}, and redirects are not followed"))
            }
            status => Err(format!("it answered {status}")),
        }
    }
}

fn read(url: &str) -> Result<Url, String> {
    url.parse().map_err(|error| format!("it is not a URL: {error}"))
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
            assert!(why.contains("--egress-allow"), "{url}: {why}");
            let why = open.send(url, HeaderMap::new(), Vec::new()).await.expect_err(url);
            assert!(why.contains("--egress-allow"), "{url}: {why}");
        }
        assert_eq!(some.check("http://127.0.0.1:80/").await, Ok(()));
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
        assert_eq!(some.check("https://1.1.1.1/hook").await, Ok(()));
    }
}
