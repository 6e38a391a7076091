//! Asks where Holdfast is published which versions there are.
//!
//! The answer is only advice. Each host checks the signature of what it installs.

use holdfast_egress::{Client, Policy, error_chain};
use holdfast_types::upgrade::ProgramVersion;
use reqwest::{Method, Response, StatusCode, Url, header::LOCATION};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(5);
const REDIRECTS_MAX: usize = 5;
/// The maximum size of the file `VERSION`.
const VERSION_BYTES_MAX: usize = 64;

/// The URL that was tried, and what went wrong there.
#[derive(Debug, thiserror::Error)]
#[error("{url}: {cause}")]
pub struct LookupError {
    url: String,
    cause: FetchError,
}

#[derive(Debug, thiserror::Error)]
enum FetchError {
    #[error("{0}")]
    Url(<Url as std::str::FromStr>::Err),
    #[error("{0}")]
    Refused(holdfast_egress::Refused),
    #[error("{}", error_chain(.0))]
    Http(reqwest::Error),
    #[error("there was no answer in time")]
    Timeout,
    #[error("there are too many redirects")]
    TooManyRedirects,
    #[error("the answer is {0}")]
    Status(StatusCode),
    #[error("the answer is not a version")]
    NotAVersion,
}

/// The version of a published release: of the `wanted` one, or else of the newest.
///
/// # Errors
/// The URL cannot be read, or holds no version.
pub async fn look_up(
    release_url: &str,
    wanted: Option<ProgramVersion>,
) -> Result<ProgramVersion, LookupError> {
    let url = match wanted {
        Some(version) => format!("{release_url}/download/v{version}/VERSION"),
        None => format!("{release_url}/latest/download/VERSION"),
    };
    let version = tokio::time::timeout(TIMEOUT, read_version(&url)).await.unwrap_or(Err(FetchError::Timeout));
    version.map_err(|cause| LookupError { url, cause })
}

async fn read_version(url: &str) -> Result<ProgramVersion, FetchError> {
    let url = Url::parse(url).map_err(FetchError::Url)?;
    let mut response = get(url).await?;
    if !response.status().is_success() {
        return Err(FetchError::Status(response.status()));
    }

    let mut body = Vec::new();
    while body.len() <= VERSION_BYTES_MAX
        && let Some(chunk) = response.chunk().await.map_err(FetchError::Http)?
    {
        body.extend(chunk);
    }
    String::from_utf8_lossy(&body).trim().parse().map_err(|_| FetchError::NotAVersion)
}

/// An owner has named the URL, so it may be in a private network. Its redirects are checked like any others.
async fn get(mut url: Url) -> Result<Response, FetchError> {
    let client = Client::new(Policy::new(Vec::new()).naming(&url), |settings| settings).with_proxies();
    let mut previous = None;
    for _ in 0..=REDIRECTS_MAX {
        let request =
            client.request(Method::GET, url.clone(), previous.as_ref()).await.map_err(FetchError::Refused)?;
        let response = request.send().await.map_err(|error| FetchError::Http(error.without_url()))?;
        let Some(next_url) = redirect_target(&url, &response) else { return Ok(response) };
        url = next_url;
        previous = Some(response);
    }
    Err(FetchError::TooManyRedirects)
}

fn redirect_target(url: &Url, response: &Response) -> Option<Url> {
    if !response.status().is_redirection() {
        return None;
    }
    let location = response.headers().get(LOCATION)?.to_str().ok()?;
    url.join(location).ok()
}
