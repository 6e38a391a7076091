//! What HTTP routes match: hosts, also with a wildcard, and prefixes of paths.

use crate::{HostName, name::checked_text};

checked_text!(
    /** A host name, or `*.` and a host name. The wildcard stands for one label, as in certificates (RFC 9525, 6.3). */
    /** An international name is kept in its ASCII form. */
    HostPattern,
    "host",
    host_pattern,
    crate::name::to_ascii
);

fn host_pattern(text: &str) -> Result<(), &'static str> {
    match text.strip_prefix("*.") {
        Some(parent) if !parent.contains('.') => {
            Err("a wildcard needs two labels after it, as in *.shop.example")
        }
        Some(_) if text.len() > 253 => Err("expected 1 to 253 characters"),
        Some(parent) => crate::name::host_name(parent),
        None if text.contains('*') => Err("a wildcard is the whole first label, as in *.shop.example"),
        None => crate::name::host_name(text),
    }
}

impl HostPattern {
    /// The name after `*.`; `None` if this is not a wildcard.
    pub fn wildcard_parent(&self) -> Option<&str> {
        self.as_str().strip_prefix("*.")
    }

    /// The wildcard over a host name; `None` for a wildcard, and for a name that is too short to have one.
    pub fn wildcard(&self) -> Option<Self> {
        let (_, parent) = self.as_str().split_once('.').filter(|(label, _)| *label != "*")?;
        format!("*.{parent}").parse().ok()
    }

    /// The host name; `None` for a wildcard.
    pub fn exact(&self) -> Option<HostName> {
        self.wildcard_parent().is_none().then(|| HostName(self.0.clone()))
    }

    /// Whether this matches every name that `other`, a host name or a wildcard in lower case, does.
    pub fn covers(&self, other: &str) -> bool {
        let parent = other.split_once('.').map(|(_, parent)| parent);
        self.as_str() == other || (parent.is_some() && self.wildcard_parent() == parent)
    }

    /// See [`HostName::is_local`].
    pub fn is_local(&self) -> bool {
        crate::name::is_local(self.as_str())
    }

    /// Whether some name matches both.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.covers(other.as_str()) || other.covers(self.as_str())
    }
}

impl From<HostName> for HostPattern {
    fn from(name: HostName) -> Self {
        Self(name.0)
    }
}

checked_text!(
    /** The beginning of paths, in whole segments: `/api` matches `/api` and `/api/users`, but not `/apis`. */
    PathPrefix,
    "path prefix",
    path_prefix
);

fn path_prefix(text: &str) -> Result<(), &'static str> {
    let Some(segments) = text.strip_prefix('/') else { return Err("must begin with /") };
    if segments.is_empty() {
        return Ok(());
    }
    if text.len() > 256 {
        return Err("expected at most 256 characters");
    }
    if text.ends_with('/') {
        return Err("remove the trailing /: a prefix matches whole segments");
    }

    for segment in segments.split('/') {
        if matches!(segment, "" | "." | "..") {
            return Err("a segment cannot be empty, . or ..");
        }
        if !segment.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte)) {
            return Err(
                "expected letters, digits and - . _ ~ between slashes; it is a prefix, not a pattern",
            );
        }
    }
    Ok(())
}

impl PathPrefix {
    /// Whether this is `/`, which matches every path.
    pub fn is_root(&self) -> bool {
        self.as_str() == "/"
    }

    /// Whether a path, without its query, begins with this.
    pub fn matches(&self, path: &str) -> bool {
        let rest = path.strip_prefix(self.as_str());
        self.is_root() || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }

    /// The prefix without a trailing slash, which is empty for `/`.
    pub fn base(&self) -> &str {
        self.as_str().trim_end_matches('/')
    }
}

impl Default for PathPrefix {
    fn default() -> Self {
        Self("/".into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_stands_for_one_label() {
        let pattern = |text: &str| text.parse::<HostPattern>().expect("valid");
        let wildcard = pattern("*.shop.example");
        assert!(wildcard.covers("a.shop.example") && wildcard.covers("*.shop.example"));
        assert!(!wildcard.covers("shop.example") && !wildcard.covers("a.b.shop.example"));
        assert!(!pattern("a.shop.example").covers("*.shop.example") && !pattern("shop").covers("other"));
        assert!(
            pattern("a.shop.example").overlaps(&wildcard) && !pattern("shop.example").overlaps(&wildcard)
        );
        for bad in ["*", "*.example", "a.*.example", "a*.shop.example", "*.Shop.example", "*.10.0.1"] {
            assert!(bad.parse::<HostPattern>().is_err(), "{bad}");
        }
    }

    #[test]
    fn international_names_get_the_form_that_browsers_send() {
        for (text, ascii) in [
            ("Bücher.example", "xn--bcher-kva.example"),
            ("*.bu\u{308}cher.example", "*.xn--bcher-kva.example"),
            ("straße.example", "xn--strae-oqa.example"),
        ] {
            assert_eq!(text.parse::<HostPattern>().expect("valid").as_str(), ascii);
        }
        for bad in ["bü cher.example", "bü/cher.example", "ü..example", &"ü".repeat(600)] {
            assert!(bad.parse::<HostPattern>().is_err(), "{bad}");
        }
        assert_eq!(HostName::from_input("Bücher.example.").expect("valid").as_str(), "xn--bcher-kva.example");
        assert!(HostName::from_wire("bücher.example").is_err());
    }

    #[test]
    fn a_prefix_matches_whole_segments() {
        let api: PathPrefix = "/api/v1".parse().expect("valid");
        assert!(api.matches("/api/v1") && api.matches("/api/v1/") && api.matches("/api/v1/users"));
        assert!(!api.matches("/api/v10") && !api.matches("/api") && !api.matches("/API/v1"));
        assert!(PathPrefix::default().matches("/anything"));
        for bad in ["", "api", "/api/", "//api", "/a/../b", "/api/*", "/a%2fb", "/a?b"] {
            assert!(bad.parse::<PathPrefix>().is_err(), "{bad}");
        }
    }
}
