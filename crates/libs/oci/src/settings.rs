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
        Self::read_file(path).map_err(|why| SettingsError { path: path.to_owned(), why })
    }

    fn read_file(path: &Path) -> Result<Self, String> {
        let text = fs::read_to_string(path).map_err(|error| error.to_string())?;
        let raw_settings: BTreeMap<String, RawSetting> =
            toml::from_str(&text).map_err(|error| error.to_string().trim_end().to_owned())?;

        let mut registries = BTreeMap::new();
        for (name, raw) in raw_settings {
            let setting = raw.check().map_err(|why| format!("[{name:?}] {why}"))?;
            registries.insert(registry_name(&name), setting);
        }
        Ok(Self { registries })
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

        // The name of a registry has no slash, so it stays within these directories.
        for dir in CERTS.iter().map(|dir| Path::new(dir).join(registry)) {
            let Ok(entries) = fs::read_dir(dir) else { continue };
            for path in entries.flatten().map(|entry| entry.path()) {
                if path.extension().is_some_and(|extension| extension == "crt") {
                    setting.authorities.extend(read_certificates(&path).unwrap_or_default());
                }
            }
        }
        setting
    }
}

impl RawSetting {
    fn check(self) -> Result<Setting, String> {
        let authorities = match &self.ca {
            None => Vec::new(),
            Some(path) => {
                read_certificates(path).map_err(|why| format!("ca = {:?}: {why}", path.display()))?
            }
        };
        let mirrors = self.mirrors.iter().map(|text| parse_mirror(text)).collect::<Result<_, _>>()?;
        Ok(Setting { authorities, mirrors, http: self.http })
    }
}

fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let pem = fs::read(path).map_err(|error| error.to_string())?;
    certificates(&pem).map_err(|error| error.to_string())
}

fn parse_mirror(text: &str) -> Result<Url, String> {
    if let Ok(url) = text.parse::<Url>()
        && matches!(url.scheme(), "https" | "http")
        && url.host().is_some()
        && url.username().is_empty()
        && url.query().is_none()
    {
        return Ok(url);
    }
    Err(format!("invalid mirror {text:?}: expected a URL like https://mirror.example"))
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
