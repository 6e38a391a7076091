//! Settings of OpenID providers.

use holdfast_server_core::Secret;
use holdfast_types::{Name, limits};
use reqwest::Url;
use std::collections::BTreeSet;

/// OpenID providers of one server.
const PROVIDERS: usize = 8;
/// Maximum length of a title.
const TITLE: usize = 64;

/// The providers of one server, and its URL for browsers.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The URL of this server, like `https://holdfast.example`: providers redirect browsers to it.
    pub url: String,
    /// Names must be unique.
    pub providers: Vec<Provider>,
}

/// One provider.
#[derive(Clone, Debug)]
pub struct Provider {
    /// Used in the path `/login/NAME/callback`.
    pub name: Name,
    /// The label in "Log in with TITLE".
    pub title: String,
    /// The issuer, exactly as in the provider's metadata.
    pub issuer: String,
    /// The client id of this server at the provider.
    pub client_id: String,
    pub client_secret: Secret,
}

/// Why settings are invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingsError {
    /// A URL is invalid.
    #[error("{what} {url:?}: {why}")]
    Url {
        what: &'static str,
        url: String,
        /// What is wrong.
        why: String,
    },
    /// There are none, or more than [`PROVIDERS`].
    #[error("{0} providers configured; expected 1 to {max}", max = PROVIDERS)]
    Count(usize),
    /// Two providers have the same name.
    #[error("two providers are called {0}")]
    Twice(Name),
    /// A text is empty or too long.
    #[error("provider {name}: its {what} is empty or too long")]
    Text {
        /// The provider.
        name: Name,
        what: &'static str,
    },
}

impl Settings {
    /// Validates the settings.
    ///
    /// # Errors
    /// The first error.
    pub fn check(&self) -> Result<(), SettingsError> {
        if self.providers.is_empty() || self.providers.len() > PROVIDERS {
            return Err(SettingsError::Count(self.providers.len()));
        }
        let base = secure("url", &self.url)?;
        if base.path() != "/" {
            let why = "must not have a path: the console is served at the root".to_owned();
            return Err(SettingsError::Url { what: "url", url: self.url.clone(), why });
        }
        let mut names = BTreeSet::new();
        for provider in &self.providers {
            provider.check()?;
            if !names.insert(&provider.name) {
                return Err(SettingsError::Twice(provider.name.clone()));
            }
        }
        Ok(())
    }

    /// The callback URL of a provider.
    pub fn callback(&self, name: &Name) -> String {
        format!("{}/login/{name}/callback", self.url.trim_end_matches('/'))
    }
}

impl Provider {
    fn check(&self) -> Result<(), SettingsError> {
        secure("issuer", &self.issuer)?;
        for (what, text, longest) in [
            ("title", self.title.as_str(), TITLE),
            ("issuer", &self.issuer, limits::OIDC_ISSUER_BYTES),
            ("client_id", &self.client_id, limits::OIDC_ISSUER_BYTES),
            ("client_secret", self.client_secret.reveal(), limits::OIDC_ISSUER_BYTES),
        ] {
            if text.trim().is_empty() || text.chars().count() > longest {
                return Err(SettingsError::Text { name: self.name.clone(), what });
            }
        }
        Ok(())
    }
}

/// Parses an HTTPS URL, or an HTTP URL of a loopback address.
fn secure(what: &'static str, text: &str) -> Result<Url, SettingsError> {
    parse_secure(text).map_err(|why| SettingsError::Url { what, url: text.to_owned(), why })
}

fn parse_secure(text: &str) -> Result<Url, String> {
    let url = Url::parse(text).map_err(|error| error.to_string())?;

    let is_local_http = url.scheme() == "http" && is_loopback(&url);
    if url.scheme() != "https" && !is_local_http {
        return Err("must use https; plain http is only allowed for a loopback address".to_owned());
    }

    let has_user = !url.username().is_empty() || url.password().is_some();
    if has_user || url.query().is_some() || url.fragment().is_some() {
        return Err("must not have a user, query or fragment".to_owned());
    }
    Ok(url)
}

/// Whether the host is a loopback address.
pub(crate) fn is_loopback(url: &Url) -> bool {
    holdfast_egress::address(url).is_some_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings() -> Settings {
        let corp = Provider {
            name: "corp".parse().expect("a name"),
            title: "Example Corp".into(),
            issuer: "https://login.example/realm".into(),
            client_id: "holdfast".into(),
            client_secret: Secret::from_text("s"),
        };
        Settings { url: "https://holdfast.example".into(), providers: vec![corp] }
    }

    #[test]
    fn validates_provider_settings() {
        let good = settings();
        assert_eq!(good.check(), Ok(()));
        assert_eq!(good.callback(&good.providers[0].name), "https://holdfast.example/login/corp/callback");
        for (url, fits) in [
            ("http://127.0.0.1:7070", true),
            ("http://[::1]:7070/", true),
            ("http://localhost:7070", true),
            ("http://holdfast.localhost:7070", true),
            ("http://holdfast.example", false),
            ("http://localhost.example", false),
            ("https://holdfast.example/below", false),
            ("https://me@holdfast.example", false),
            ("https://holdfast.example/?x", false),
            ("holdfast.example", false),
            ("ftp://127.0.0.1", false),
        ] {
            assert_eq!(Settings { url: url.into(), ..settings() }.check().is_ok(), fits, "{url}");
        }
        let changed = |change: fn(&mut Provider)| {
            let mut settings = settings();
            change(&mut settings.providers[0]);
            settings.check()
        };
        assert!(changed(|corp| corp.issuer = "http://login.example".into()).is_err());
        assert!(changed(|corp| corp.client_id.clear()).is_err());
        assert!(changed(|corp| corp.title = "x".repeat(65)).is_err());
        assert!(changed(|corp| corp.client_secret = Secret::from_text(" \n")).is_err());
        let twice =
            Settings { providers: [settings().providers, settings().providers].concat(), ..settings() };
        assert!(matches!(twice.check(), Err(SettingsError::Twice(_))));
        let none = Settings { providers: Vec::new(), ..settings() };
        assert_eq!(none.check(), Err(SettingsError::Count(0)));
    }
}
