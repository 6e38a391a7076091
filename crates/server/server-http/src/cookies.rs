//! Reads and sets the cookies of a server.

use crate::serve::Encrypted;
use axum::http::{Extensions, HeaderMap, HeaderValue, header};
use holdfast_types::{DurationMs, cookie};

/// The name of a cookie. Plain HTTP is only served on loopback addresses; over TLS it has [`cookie::HOST_PREFIX`].
pub(crate) struct CookieName {
    pub(crate) name: std::borrow::Cow<'static, str>,
    pub(crate) same_site: &'static str,
}

impl CookieName {
    fn over(&self, encrypted: bool) -> String {
        format!("{}{}", if encrypted { cookie::HOST_PREFIX } else { "" }, self.name)
    }

    /// The cookie's values in a request. Over TLS the plain name is ignored: any HTTP server on this host could have set it.
    pub(crate) fn values<'a>(
        &self,
        headers: &'a HeaderMap,
        encrypted: bool,
    ) -> impl Iterator<Item = &'a str> + use<'a> {
        let start = self.over(encrypted) + "=";
        let pairs =
            headers.get_all(header::COOKIE).into_iter().flat_map(|line| cookie::pairs(line.as_bytes()));
        pairs.filter_map(move |pair| str::from_utf8(pair.strip_prefix(start.as_bytes())?).ok())
    }

    /// The value of a `Set-Cookie` header. Without `Domain` it is for this host only.
    pub(crate) fn set(&self, value: &str, ttl: DurationMs, encrypted: bool) -> HeaderValue {
        let name = self.over(encrypted);
        let only_tls = if encrypted { "; Secure" } else { "" };
        let ttl = ttl.as_ms() / 1000;
        let site = self.same_site;
        let text = format!("{name}={value}; Path=/; Max-Age={ttl}; HttpOnly; SameSite={site}{only_tls}");
        HeaderValue::from_str(&text).expect("a value of ours can stand in a header")
    }
}

/// Whether a request came over TLS.
pub(crate) fn is_encrypted(connection: &Extensions) -> bool {
    connection.get::<Encrypted>().is_some()
}
