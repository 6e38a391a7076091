//! The URLs of repositories that Holdfast accepts.

use reqwest::Url;

/// The longest URL.
const URL_BYTES_MAX: usize = 512;

/// A URL for HTTP, HTTPS or SSH. It has no password, and no character that Git, `ssh` or a shell would interpret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RepositoryUrl {
    /// What Git gets. The form `git@host:path` stays, because its path begins in the user's home.
    text: String,
    parsed: Url,
}

impl std::str::FromStr for RepositoryUrl {
    type Err = &'static str;

    /// Parses the URL of a Git repository. It may use HTTP, HTTPS or SSH, and must not contain a password.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const EXPECTED_FORMS: &str =
            "it must look like https://git.example.com/team/app.git or git@git.example.com:team/app.git";

        let text = text.trim().trim_end_matches('/');
        let has_only_safe_characters =
            text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~/:@+%[]".contains(&byte));
        if !has_only_safe_characters || text.len() > URL_BYTES_MAX {
            return Err(EXPECTED_FORMS);
        }

        // The scp-like form `git@host:path` is not a valid URL, so convert it to `ssh://git@host/path` for parsing.
        let as_url = match text.split_once(':') {
            Some((login, path)) if login.contains('@') => {
                format!("ssh://{login}/{}", path.trim_start_matches('/'))
            }
            _ => text.to_owned(),
        };
        let parsed = Url::parse(&as_url).map_err(|_| EXPECTED_FORMS)?;
        let has_valid_host = parsed.host_str().is_some_and(is_word);
        let has_repository_path = parsed.path().len() > "/".len();
        if !has_valid_host || !has_repository_path {
            return Err(EXPECTED_FORMS);
        }

        // An SSH address is stored as it was written, and an HTTP URL is normalized.
        let has_one_at_sign = text.matches('@').count() == 1;
        let stored_text = match (parsed.scheme(), parsed.username(), parsed.password()) {
            ("ssh", user, None) if is_word(user) && has_one_at_sign => text.to_owned(),
            ("http" | "https", "", None) => parsed.to_string(),
            ("http" | "https", ..) => {
                return Err(
                    "it has a user name or a password; leave them out, and give a token with --with-token",
                );
            }
            _ => return Err(EXPECTED_FORMS),
        };
        Ok(Self { text: stored_text, parsed })
    }
}

/// Whether `ssh` can get this user or host: it is no option, and has no escape.
fn is_word(part: &str) -> bool {
    !part.is_empty() && !part.starts_with('-') && !part.contains('%')
}

impl std::fmt::Display for RepositoryUrl {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.text)
    }
}

impl RepositoryUrl {
    /// Whether Git reaches it through `ssh`.
    pub fn is_ssh(&self) -> bool {
        self.parsed.scheme() == "ssh"
    }

    /// Whether a token would be sent without encryption.
    pub fn is_plain_http(&self) -> bool {
        self.parsed.scheme() == "http"
    }

    /// The name or the address of its server.
    pub fn host(&self) -> &str {
        self.parsed.host_str().unwrap_or_default()
    }

    pub(crate) fn port(&self) -> u16 {
        self.parsed.port_or_known_default().unwrap_or(22)
    }

    /// The scheme, host and port of its server's web pages. For SSH that is a guess.
    pub(crate) fn web_origin(&self) -> String {
        if self.is_ssh() {
            format!("https://{}", self.host())
        } else {
            self.parsed.origin().ascii_serialization()
        }
    }

    /// The repository's path on its forge, as in `team/app`.
    pub(crate) fn name(&self) -> &str {
        self.parsed.path().trim_matches('/').trim_end_matches(".git")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clone_urls_of_forges_are_accepted() {
        for (text, port, origin) in [
            ("https://git.example/team/app.git", 443, "https://git.example"),
            ("http://git.example:3000/team/app", 3000, "http://git.example:3000"),
            ("git@git.example:team/app.git", 22, "https://git.example"),
            ("ssh://git@git.example:2222/team/app.git", 2222, "https://git.example"),
        ] {
            let url: RepositoryUrl = text.parse().expect(text);
            assert_eq!(
                (&*url.to_string(), url.port(), &*url.web_origin(), url.name()),
                (text, port, origin, "team/app")
            );
        }
    }

    #[test]
    fn other_transports_and_passwords_are_refused() {
        let local = ["/srv/app", "file:///srv/app", "git://git.example/app", "https://git.example"];
        let odd = ["https://ann:pw@git.example/app", "git@-git.example:app", "https://git.example/my app"];
        for text in local.into_iter().chain(odd) {
            assert!(text.parse::<RepositoryUrl>().is_err(), "{text}");
        }
    }
}
