//! Settings of registries: certificate authorities, mirrors, and plain HTTP.
//!
//! ```toml
//! ["registry.example:5000"]
//! ca = "/etc/holdfast/registry-ca.pem"
//!
//! ["docker.io"]
//! mirrors = ["https://mirror.example"]
//!
//! ["10.1.0.4:5000"]
//! http = true
//! ```
//! The certificate directories of Docker and Podman are used too: `/etc/docker/certs.d/HOST/*.crt`.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use holdfast_egress::certificates;
use holdfast_types::registry::registry_name;
use reqwest::Url;
use rustls::pki_types::CertificateDer;
use serde::Deserialize;
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

/// The certificate directories of Docker and Podman, with a subdirectory for each registry.
const CERTS: [&str; 2] = ["/etc/docker/certs.d", "/etc/containers/certs.d"];

/// The settings of all registries.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    registries: BTreeMap<String, Setting>,
}

/// The settings of one registry.
#[derive(Clone, Debug, Default)]
pub(crate) struct Setting {
    pub(crate) authorities: Vec<CertificateDer<'static>>,
    pub(crate) mirrors: Vec<Url>,
    pub(crate) http: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawSetting {
    ca: Option<PathBuf>,
    #[serde(default)]
    mirrors: Vec<String>,
    #[serde(default)]
    http: bool,
}

/// A file of settings cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{}: {why}", path.display())]
pub struct SettingsError {
    /// The file.
    pub path: PathBuf,
    /// The problem and its position.
    pub why: String,
}

impl Settings {
    /// Reads a settings file and its certificates.
    ///
    /// # Errors
    /// One of them cannot be read or is invalid.
    pub fn read(path: &Path) -> Result<Self, SettingsError> {
        let fail = |why: String| SettingsError { path: path.to_owned(), why };
        let text = fs::read_to_string(path).map_err(|error| fail(error.to_string()))?;
        let raw: BTreeMap<String, RawSetting> =
            toml::from_str(&text).map_err(|error| fail(error.to_string().trim_end().to_owned()))?;
        let registries = raw.into_iter().map(|(name, raw)| {
            let setting = raw.check().map_err(|why| fail(format!("[{name:?}] {why}")))?;
            Ok((registry_name(&name), setting))
        });
        Ok(Self { registries: registries.collect::<Result<_, _>>()? })
    }

    /// See [`crate::Registries::for_buildah`].
    pub(crate) fn for_buildah(&self) -> (String, String) {
        let mut settings = "unqualified-search-registries = ['docker.io']\n".to_owned();
        let mut authorities = String::new();
        for name in self.registries.keys() {
            let setting = self.of(name);
            settings += &format!("[[registry]]\nlocation = {name:?}\ninsecure = {}\n", setting.http);
            for mirror in &setting.mirrors {
                let location = format!("{}{}", mirror.authority(), mirror.path().trim_end_matches('/'));
                let insecure = mirror.scheme() == "http";
                settings += &format!("[[registry.mirror]]\nlocation = {location:?}\ninsecure = {insecure}\n");
            }
            for certificate in &setting.authorities {
                let encoded = STANDARD.encode(certificate);
                authorities +=
                    &format!("-----BEGIN CERTIFICATE-----\n{encoded}\n-----END CERTIFICATE-----\n");
            }
        }
        (settings, authorities)
    }

    /// The settings of a registry, with the certificates of Docker and Podman.
    pub(crate) fn of(&self, registry: &str) -> Setting {
        let mut setting = self.registries.get(registry).cloned().unwrap_or_default();
        // Names of registries have no slashes.
        for dir in CERTS.iter().map(|dir| Path::new(dir).join(registry)) {
            let files = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
            let found = files.filter(|path| path.extension().is_some_and(|end| end == "crt"));
            setting
                .authorities
                .extend(found.filter_map(|path| certificates(&fs::read(path).ok()?).ok()).flatten());
        }
        setting
    }
}

impl RawSetting {
    fn check(self) -> Result<Setting, String> {
        let authorities = match &self.ca {
            None => Vec::new(),
            Some(path) => fs::read(path)
                .map_err(|error| error.to_string())
                .and_then(|pem| certificates(&pem))
                .map_err(|why| format!("ca = {:?}: {why}", path.display()))?,
        };
        let mirror = |text: &String| {
            let url = text.parse::<Url>().ok().filter(|url| matches!(url.scheme(), "https" | "http"));
            let url =
                url.filter(|url| url.host().is_some() && url.username().is_empty() && url.query().is_none());
            url.ok_or_else(|| format!("invalid mirror {text:?}: expected a URL like https://mirror.example"))
        };
        let mirrors = self.mirrors.iter().map(mirror).collect::<Result<_, _>>()?;
        Ok(Setting { authorities, mirrors, http: self.http })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_in_a_file_have_their_position() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("registries.toml");
        let read = |text: &str| {
            fs::write(&path, text).expect("written");
            Settings::read(&path)
        };
        let good = read(
            "[\"Docker.io\"]\nmirrors = [\"https://mirror.example/hub\"]\n[\"10.1.0.4:5000\"]\nhttp = true\n",
        );
        let good = good.expect("it makes sense");
        assert_eq!(good.of("docker.io").mirrors[0].as_str(), "https://mirror.example/hub");
        assert!(good.of("10.1.0.4:5000").http && !good.of("10.1.0.5:5000").http);
        for (text, why) in [
            ("[\"a.example\"]\nmirors = []\n", "mirors"),
            ("[\"a.example\"]\nmirrors = [\"mirror.example\"]\n", "\"a.example\""),
            ("[\"a.example\"]\nca = \"/no/such.pem\"\n", "/no/such.pem"),
        ] {
            let error = read(text).expect_err(why).to_string();
            assert!(error.contains(why) && error.contains("registries.toml"), "{error}");
        }
    }
}
