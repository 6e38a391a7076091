//! Holdfast's own cookies. Edges keep all of them from apps, also those of the web console, because browsers send a
//! cookie to every port of its host (RFC 6265, 8.5).

/// The cookie of a session.
pub const SESSION: &str = "holdfast";
/// The cookie of a browser in which a user has logged in before.
pub const DEVICE: &str = "holdfast-device";
/// The beginning of the names of the cookies of logins that are in progress at a provider.
pub const LOGIN: &str = "holdfast-login";
/// The beginning of the names of all cookies that edges set.
pub const EDGE_PREFIX: &str = "holdfast-visit-";
/// The cookies' prefix over TLS. Browsers accept such a cookie only from its own host, and only over TLS.
pub const HOST_PREFIX: &str = "__Host-";

/// The `NAME=VALUE` pairs of a `Cookie` header. Bytes, because the values of other programs need not be ASCII.
pub fn pairs(header: &[u8]) -> impl Iterator<Item = &[u8]> {
    header.split(|byte| *byte == b';').map(<[u8]>::trim_ascii)
}

/// Whether a pair, or the value of a `Set-Cookie` header, is one of Holdfast's cookies.
pub fn is_reserved(cookie: &[u8]) -> bool {
    // Browsers send a cookie with an empty name as its value alone.
    let mut parts = cookie.split(|byte| *byte == b'=').map(<[u8]>::trim_ascii);
    let name = parts.find(|part| !part.is_empty()).unwrap_or_default();
    let name = name.strip_prefix(HOST_PREFIX.as_bytes()).unwrap_or(name);
    [EDGE_PREFIX, LOGIN].iter().any(|prefix| name.starts_with(prefix.as_bytes()))
        || [SESSION, DEVICE].iter().any(|reserved| reserved.as_bytes() == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_names_are_reserved() {
        for cookie in [
            "holdfast=a",
            "__Host-holdfast=a; Secure",
            " holdfast-device = a",
            "__Host-holdfast-login=",
            "holdfast-visit-1=a",
        ] {
            assert!(is_reserved(cookie.as_bytes()), "{cookie}");
        }
        for cookie in ["", "a=holdfast", "myholdfast=a", "holdfast-theme=dark", "__Host-id=a; holdfast=a"] {
            assert!(!is_reserved(cookie.as_bytes()), "{cookie}");
        }
    }
}
