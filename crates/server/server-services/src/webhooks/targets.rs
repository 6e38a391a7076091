//! Where the messages of an e-mail or ntfy channel go, parsed from what a user has entered.
//!
//! The URLs contain passwords, so no error quotes any part of one.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use lettre::Address;
use percent_encoding::percent_decode_str;
use reqwest::{
    Url,
    header::{AUTHORIZATION, HeaderMap, HeaderValue},
};
use serde::{Deserialize, Serialize};

/// Recipients of one e-mail channel.
const RECIPIENTS_MAX: usize = 10;
/// The longest name of a topic that ntfy accepts.
const TOPIC_BYTES_MAX: usize = 64;

/// Why the target of a channel is not valid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TargetError {
    /// The text is not the URL of a mail server.
    #[error(
        "the URL must have the form smtps://USER:PASSWORD@HOST or smtp://USER:PASSWORD@HOST:PORT; in the password, \
         write / as %2F, ? as %3F, # as %23 and % as %25"
    )]
    MailUrl,
    /// The URL has a login, and turns TLS off.
    #[error("a password is never sent without TLS; remove the login or ?tls=off from the URL")]
    PasswordWithoutTls,
    /// The URL has only one half of a login.
    #[error("the URL needs both a user name and a password, or neither")]
    IncompleteLogin,
    /// There are no recipients, or too many.
    #[error("an e-mail channel needs 1 to {RECIPIENTS_MAX} recipients (--to)")]
    RecipientCount,
    /// No sender is named, and the login cannot stand in for one.
    #[error(
        "an e-mail channel needs a sender (--from), unless the user name in its URL is an e-mail address"
    )]
    NoSender,
    /// A sender or a recipient is malformed.
    #[error("{0:?} is not an e-mail address in ASCII, such as ann@example.com")]
    Address(String),
    /// The text is not the URL of an ntfy topic.
    #[error(
        "the URL must have the form https://ntfy.sh/TOPIC, where TOPIC has up to {TOPIC_BYTES_MAX} letters, digits, \
         hyphens and underscores"
    )]
    TopicUrl,
    /// The decrypted settings are not what this version writes.
    #[error("the stored settings of the channel cannot be read")]
    Stored,
}

/// The settings of an e-mail channel, as a user gives them. They are stored as encrypted JSON.
#[derive(Serialize, Deserialize)]
pub struct MailSettings {
    /// The URL of the mail server, with the login.
    pub url: String,
    /// The address of the sender. The default is the user name in the URL.
    pub from: Option<String>,
    /// The addresses of the recipients.
    pub to: Vec<String>,
}

impl MailSettings {
    /// The text that is encrypted as the channel's target.
    pub fn to_stored(&self) -> String {
        serde_json::to_string(self).expect("strings can be written as JSON")
    }
}

/// How the connection to a mail server is protected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Security {
    /// The connection begins with TLS.
    Tls,
    /// The connection is upgraded with STARTTLS, or else nothing is sent.
    StartTls,
    /// The user has turned TLS off. Such a target has no login.
    Plain,
}

pub(super) struct Login {
    pub(super) user: String,
    pub(super) password: String,
}

/// A mail server, and the addresses of the mail that is sent through it.
pub(super) struct MailTarget {
    /// The host and the port as an `http:` URL, which is the form that the egress policy checks.
    pub(super) endpoint: Url,
    pub(super) port: u16,
    pub(super) security: Security,
    pub(super) login: Option<Login>,
    pub(super) from: Address,
    pub(super) to: Vec<Address>,
}

impl MailTarget {
    pub(super) fn from_stored(stored: &str) -> Result<Self, TargetError> {
        Self::parse(&serde_json::from_str(stored).map_err(|_| TargetError::Stored)?)
    }

    pub(super) fn parse(settings: &MailSettings) -> Result<Self, TargetError> {
        let url: Url = settings.url.parse().map_err(|_| TargetError::MailUrl)?;

        // A password with an unescaped `/`, `?` or `#` ends the host early. Refusing all that follows the host keeps
        // parts of such a password out of DNS lookups and error messages.
        if !matches!(url.path(), "" | "/") || url.fragment().is_some() {
            return Err(TargetError::MailUrl);
        }
        let (security, default_port) = match (url.scheme(), url.query()) {
            ("smtps", None) => (Security::Tls, 465),
            ("smtp", None) => (Security::StartTls, 587),
            ("smtp", Some("tls=off")) => (Security::Plain, 25),
            _ => return Err(TargetError::MailUrl),
        };
        let host = url.host_str().ok_or(TargetError::MailUrl)?;
        let port = url.port().unwrap_or(default_port);
        let endpoint = format!("http://{host}:{port}/").parse().map_err(|_| TargetError::MailUrl)?;

        let login = match (url.username(), url.password()) {
            ("", None) => None,
            ("", Some(_)) | (_, None) => return Err(TargetError::IncompleteLogin),
            (user, Some(password)) => Some(Login { user: decoded(user), password: decoded(password) }),
        };
        if login.is_some() && security == Security::Plain {
            return Err(TargetError::PasswordWithoutTls);
        }

        let from = match (&settings.from, &login) {
            (Some(from), _) => address(from)?,
            (None, Some(login)) => address(&login.user).map_err(|_| TargetError::NoSender)?,
            (None, None) => return Err(TargetError::NoSender),
        };
        if !(1..=RECIPIENTS_MAX).contains(&settings.to.len()) {
            return Err(TargetError::RecipientCount);
        }
        let to = settings.to.iter().map(|text| address(text)).collect::<Result<_, _>>()?;
        Ok(Self { endpoint, port, security, login, from, to })
    }

    /// The name or the address that the server's certificate must have.
    pub(super) fn server_name(&self) -> &str {
        self.endpoint.host_str().unwrap_or_default().trim_matches(['[', ']'])
    }
}

/// Parses an address. Those outside ASCII are refused, because many mail servers cannot deliver them.
fn address(text: &str) -> Result<Address, TargetError> {
    match text.parse() {
        Ok(address) if text.is_ascii() => Ok(address),
        _ => Err(TargetError::Address(text.to_owned())),
    }
}

fn decoded(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// A topic of an ntfy server.
pub(super) struct Topic {
    /// The URL without the topic and the login. ntfy takes messages in JSON there, and not at the topic's own URL.
    pub(super) server_url: String,
    /// The login, if there is one.
    pub(super) headers: HeaderMap,
    pub(super) name: String,
}

impl Topic {
    /// Parses `https://HOST/TOPIC`, with `TOKEN@` or `USER:PASSWORD@` before the host if the topic is protected.
    pub(super) fn parse(text: &str) -> Result<Self, TargetError> {
        let mut url: Url = text.parse().map_err(|_| TargetError::TopicUrl)?;
        let path = url.path().trim_end_matches('/').to_owned();
        let (folder, name) = path.rsplit_once('/').ok_or(TargetError::TopicUrl)?;
        let has_valid_bytes = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        if !has_valid_bytes || name.len() > TOPIC_BYTES_MAX {
            return Err(TargetError::TopicUrl);
        }

        let authorization = match (url.username(), url.password()) {
            ("", None) => None,
            (token, None) => Some(format!("Bearer {}", decoded(token))),
            (user, Some(password)) => {
                Some(format!("Basic {}", STANDARD.encode(format!("{}:{}", decoded(user), decoded(password)))))
            }
        };
        let mut headers = HeaderMap::new();
        if let Some(authorization) = authorization {
            let mut value = HeaderValue::from_str(&authorization).map_err(|_| TargetError::TopicUrl)?;
            value.set_sensitive(true);
            headers.insert(AUTHORIZATION, value);
        }

        url.set_password(None).and_then(|()| url.set_username("")).map_err(|()| TargetError::TopicUrl)?;
        url.set_path(&format!("{folder}/"));
        Ok(Self { server_url: url.into(), headers, name: name.to_owned() })
    }
}

/// The part of an `http:` or `https:` URL that users see of a channel: the scheme, the host and the port.
pub fn shown_url(text: &str) -> String {
    match text.parse::<Url>() {
        Ok(url) => format!("{}/…", url.origin().ascii_serialization()),
        Err(_) => "…".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mail_target(url: &str, from: Option<&str>, to: &str) -> Result<MailTarget, TargetError> {
        let to = to.split_terminator(',').map(str::to_owned).collect();
        let settings = MailSettings { url: url.to_owned(), from: from.map(str::to_owned), to };
        MailTarget::from_stored(&settings.to_stored())
    }

    #[test]
    fn scheme_chooses_tls_and_port() {
        for (url, security, port) in [
            ("smtps://mail.example", Security::Tls, 465),
            ("smtp://mail.example", Security::StartTls, 587),
            ("smtp://mail.example:25/", Security::StartTls, 25),
            ("smtp://mail.example?tls=off", Security::Plain, 25),
        ] {
            let target = mail_target(url, Some("a@b.example"), "c@d.example").expect(url);
            assert_eq!((target.security, target.port), (security, port), "{url}");
        }
    }

    #[test]
    fn login_is_decoded_and_is_the_default_sender() {
        let target =
            mail_target("smtps://ann@b.example:p%2F@ß:+@[2001:db8::1]", None, "c@d.example").expect("valid");
        assert_eq!(target.server_name(), "2001:db8::1");
        assert_eq!(target.from.to_string(), "ann@b.example");
        assert_eq!(target.login.expect("a login").password, "p/@ß:+");
    }

    #[test]
    fn rejects_unsafe_and_incomplete_mail_settings() {
        let from = Some("a@b.example");
        for (url, from, to, error) in [
            ("smtp://ann:pw@mail.example?tls=off", from, "c@d.example", TargetError::PasswordWithoutTls),
            ("smtp://ann:12/34@mail.example", from, "c@d.example", TargetError::MailUrl),
            ("smtp://ann:12#34@mail.example", from, "c@d.example", TargetError::MailUrl),
            ("https://mail.example", from, "c@d.example", TargetError::MailUrl),
            ("smtp://ann@mail.example", from, "c@d.example", TargetError::IncompleteLogin),
            ("smtp://ann:pw@mail.example", None, "c@d.example", TargetError::NoSender),
            ("smtp://mail.example", from, "", TargetError::RecipientCount),
            ("smtp://mail.example", from, "ann", TargetError::Address("ann".to_owned())),
        ] {
            assert_eq!(mail_target(url, from, to).err(), Some(error), "{url}");
        }
    }

    #[test]
    fn login_of_topic_moves_from_url_to_header() {
        for (url, server_url, authorization) in [
            ("https://ntfy.sh/ops", "https://ntfy.sh/", None),
            ("https://tk_1@a.example/ntfy/ops/", "https://a.example/ntfy/", Some("Bearer tk_1")),
            ("https://ann:p%2Fw@a.example:8443/ops", "https://a.example:8443/", Some("Basic YW5uOnAvdw==")),
        ] {
            let topic = Topic::parse(url).expect(url);
            assert_eq!((topic.server_url.as_str(), topic.name.as_str()), (server_url, "ops"));
            assert_eq!(
                topic.headers.get(AUTHORIZATION).map(|value| value.to_str().expect("text")),
                authorization
            );
        }
        for url in ["https://ntfy.sh/", "https://ntfy.sh/a.b", "ops"] {
            assert_eq!(Topic::parse(url).err(), Some(TargetError::TopicUrl), "{url}");
        }
    }

    #[test]
    fn shown_url_has_no_login_path_or_query() {
        assert_eq!(shown_url("https://ann:pw@a.example:8443/topic"), "https://a.example:8443/…");
        assert_eq!(shown_url("https://a.example?token=1"), "https://a.example/…");
    }
}
