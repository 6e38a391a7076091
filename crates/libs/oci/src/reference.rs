//! Parses image references: `registry.example:5000/team/shop:1.4`, `…@sha256:…`, or `oci:/absolute/path[:tag]` for an OCI
//! layout on this machine. Short names are those of Docker: `busybox` is `docker.io/library/busybox:latest`.

use holdfast_types::{
    Digest, ParseError,
    registry::{DOCKER_HUB, split_registry},
};
use std::{net::IpAddr, path::PathBuf, str::FromStr};

/// An image reference.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reference {
    /// A repository in a registry.
    Registry(RegistryName),
    /// An OCI layout: a directory.
    Layout(LayoutName),
}

/// An image in a registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegistryName {
    /// Host and port.
    pub registry: String,
    /// The repository, without a leading slash.
    pub repository: String,
    /// The tag; `latest` if there is neither a tag nor a digest.
    pub tag: Option<String>,
    /// The digest. It has precedence over the tag.
    pub digest: Option<Digest>,
}

/// An image in an OCI layout.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LayoutName {
    /// The absolute path of the directory.
    pub path: PathBuf,
    /// The tag. It is needed if the layout has several images.
    pub tag: Option<String>,
}

/// The maximum length of a reference.
const REFERENCE_CHARS: usize = 1024;

impl FromStr for Reference {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let parsed = if text.len() > REFERENCE_CHARS || text.chars().any(char::is_control) {
            Err("expected at most 1024 characters and no control characters")
        } else if let Some(rest) = text.strip_prefix("oci:") {
            layout(rest).map(Self::Layout)
        } else {
            parse_registry_name(text).map(Self::Registry)
        };
        parsed.map_err(|why| ParseError::new("image reference", text, why))
    }
}

/// A reference without its tag and digest: what access to images is granted for.
pub fn repository_of(reference: &str) -> String {
    match reference.parse::<Reference>() {
        Ok(Reference::Registry(name)) => format!("{}/{}", name.registry, name.repository),
        Ok(Reference::Layout(name)) => format!("oci:{}", name.path.display()),
        Err(_) => reference.to_owned(),
    }
}

fn layout(rest: &str) -> Result<LayoutName, &'static str> {
    if !rest.starts_with('/') {
        return Err("expected an absolute path after oci:, as in oci:/srv/images/shop:1.4");
    }

    let (path, tag) = split_tag(rest);
    if tag.is_some_and(str::is_empty) || path.is_empty() {
        return Err("expected a path, and a tag after the colon, as in oci:/srv/images/shop:1.4");
    }
    Ok(LayoutName { path: path.into(), tag: tag.map(str::to_owned) })
}

/// Splits off the tag. A tag has no slash, so a colon before the last slash belongs to a port or a path.
fn split_tag(text: &str) -> (&str, Option<&str>) {
    match text.rsplit_once(':') {
        Some((path, tag)) if !tag.contains('/') => (path, Some(tag)),
        _ => (text, None),
    }
}

/// Parses an image reference of the form `[registry/]name[:tag][@digest]`, by the same grammar as Docker.
fn parse_registry_name(text: &str) -> Result<RegistryName, &'static str> {
    const EXPECTED_FORMS: &str = "expected registry/name:tag, name@sha256:…, or oci:/absolute/path:tag";

    let (name, digest) = match text.split_once('@') {
        Some((name, digest)) => {
            let digest = digest
                .parse()
                .map_err(|_| "expected sha256: and 64 lower-case hexadecimal digits after @")?;
            (name, Some(digest))
        }
        None => (text, None),
    };
    let (path, tag) = split_tag(name);
    let (host, repository) = split_registry(path);

    let is_repository_valid = repository.len() <= REPOSITORY_CHARS && repository.split('/').all(is_component);
    let is_tag_valid = tag.is_none_or(is_tag);
    if !is_repository_valid || !is_tag_valid {
        return Err(EXPECTED_FORMS);
    }

    let host = host.unwrap_or(DOCKER_HUB);
    let is_docker_hub = host == DOCKER_HUB || host == "index.docker.io";
    let registry = match host.strip_prefix('[') {
        Some(ipv6_host) => parse_ipv6_host(ipv6_host)?,
        None if is_docker_hub => "index.docker.io".to_owned(),
        None if is_host(host) => host.to_owned(),
        None => return Err(EXPECTED_FORMS),
    };

    // Docker Hub keeps its official images below `library`.
    let library = if is_docker_hub && !repository.contains('/') { "library/" } else { "" };
    let default_tag = if digest.is_none() { Some("latest") } else { None };
    Ok(RegistryName {
        registry,
        repository: format!("{library}{repository}"),
        tag: tag.or(default_tag).map(str::to_owned),
        digest,
    })
}

/// The maximum length of a repository name.
const REPOSITORY_CHARS: usize = 255;
/// The maximum length of a tag.
const TAG_CHARS: usize = 128;

/// Lower-case letters and digits, separated by a dot, one or two underscores, or hyphens.
fn is_component(text: &str) -> bool {
    text.starts_with(is_lower_alphanumeric)
        && text.ends_with(is_lower_alphanumeric)
        && text.split(is_lower_alphanumeric).all(is_separator)
}

const fn is_lower_alphanumeric(letter: char) -> bool {
    letter.is_ascii_lowercase() || letter.is_ascii_digit()
}

/// Whether this may stand between two letters or digits of a repository's name. An empty text may.
fn is_separator(text: &str) -> bool {
    matches!(text, "." | "_" | "__") || text.bytes().all(|byte| byte == b'-')
}

/// Whether a text is a valid tag.
pub fn is_tag(text: &str) -> bool {
    text.len() <= TAG_CHARS
        && text.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '_')
        && text.chars().all(|letter| letter.is_ascii_alphanumeric() || matches!(letter, '_' | '.' | '-'))
}

/// A host name or IPv4 address with an optional port.
fn is_host(text: &str) -> bool {
    match text.split_once(':') {
        Some((host, port)) => host.split('.').all(is_label) && port.parse::<u16>().is_ok(),
        None => text.split('.').all(is_label),
    }
}

fn is_label(label: &str) -> bool {
    label.starts_with(|first: char| first.is_ascii_alphanumeric())
        && label.ends_with(|last: char| last.is_ascii_alphanumeric())
        && label.chars().all(|letter| letter.is_ascii_alphanumeric() || matches!(letter, '-' | '_'))
}

fn parse_ipv6_host(host: &str) -> Result<String, &'static str> {
    const WHY: &str = "expected [address]:port before the name when the registry is an IPv6 address";
    let (address, port) = host.split_once(']').ok_or(WHY)?;
    address.parse::<std::net::Ipv6Addr>().map_err(|_| WHY)?;
    match port.strip_prefix(':') {
        Some(port) if port.parse::<u16>().is_ok() => {}
        None if port.is_empty() => {}
        _ => return Err(WHY),
    }
    Ok(format!("[{host}"))
}

impl RegistryName {
    /// `http` for a registry on this machine, otherwise `https`.
    pub fn scheme(&self) -> &'static str {
        if self.is_loopback() { "http" } else { "https" }
    }

    /// Whether it is on this machine.
    pub fn is_loopback(&self) -> bool {
        let host = match self.registry.strip_prefix('[') {
            Some(rest) => rest.split(']').next().unwrap_or_default(),
            None => self.registry.split(':').next().unwrap_or_default(),
        };
        host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> RegistryName {
        match text.parse() {
            Ok(Reference::Registry(name)) => name,
            other => panic!("{text} became {other:?}"),
        }
    }

    #[test]
    fn registry_names_are_normalized() {
        let name = parsed("127.0.0.1:5000/team/shop:1.4");
        assert_eq!((name.registry.as_str(), name.repository.as_str()), ("127.0.0.1:5000", "team/shop"));
        assert_eq!((name.tag.as_deref(), name.scheme()), (Some("1.4"), "http"));
        let short = parsed("busybox");
        assert_eq!((short.repository.as_str(), short.tag.as_deref()), ("library/busybox", Some("latest")));
        assert_eq!(short.scheme(), "https");
        for (text, repository) in [
            ("docker.io/busybox", "library/busybox"),
            ("index.docker.io/team/shop:1", "team/shop"),
            ("team/shop", "team/shop"),
            ("test.example:5000", "library/test.example"),
        ] {
            let name = parsed(text);
            assert_eq!((name.registry.as_str(), name.repository.as_str()), ("index.docker.io", repository));
        }
        let pinned = parsed(&format!("registry.example/shop@sha256:{}", "ab".repeat(32)));
        assert!(pinned.digest.is_some());
    }

    #[test]
    fn plain_http_is_for_loopback_only() {
        for (text, scheme) in [
            ("localhost:5000/x", "http"),
            ("127.9.9.9:5000/x", "http"),
            ("[::1]:5000/x:2", "http"),
            ("[fd00::1]:5000/x", "https"),
            ("127.0.0.1.evil.example/x", "https"),
            ("localhost.evil.example:5000/x", "https"),
            ("10.0.0.1:5000/x", "https"),
        ] {
            assert_eq!(parsed(text).scheme(), scheme, "{text}");
        }
        assert_eq!(parsed("[::1]:5000/x:2").registry, "[::1]:5000");
    }

    #[test]
    fn layouts_are_absolute_paths() {
        let Ok(Reference::Layout(name)) = "oci:/srv/a:b/shop:1.4".parse() else { panic!("a layout") };
        assert_eq!((name.path.to_str(), name.tag.as_deref()), (Some("/srv/a:b/shop"), Some("1.4")));
        let Ok(Reference::Layout(name)) = "oci:/srv/a:b/shop".parse() else { panic!("a layout") };
        assert_eq!((name.path.to_str(), name.tag), (Some("/srv/a:b/shop"), None));
        for bad in [
            "oci:./x",
            "oci:",
            "oci:/x:",
            "",
            "UPPER/Case",
            "a b",
            "x@sha256:12",
            "[::1/x",
            "[no]:1/x",
            "me:secret@registry.example/x",
            "registry.example:99999/x",
            "registry.example./x",
            "registry..example/x",
            "-registry.example/x",
            "registry.example/",
            "registry.example//x",
            "registry.example/x_-y",
            "registry.example/x:",
            "registry.example/x:.",
            "registry.example/../x",
            "a\nb",
        ] {
            assert!(bad.parse::<Reference>().is_err(), "{bad:?}");
        }
    }
}
