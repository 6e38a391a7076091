//! Chooses the version of Rust.

use super::crates::{Workspace, text_at};
use crate::{
    error::GenerateError,
    source::{Source, lines},
    syntax::is_word,
    versions::{tool_version, version_numbers},
};

/// The Rust 1.x for a project that declares none.
const DEFAULT_MINOR: u32 = 96;
/// The variants of the official image, with the first Rust 1.x that has each.
const VARIANTS: [(&str, u32); 3] = [("slim-trixie", 89), ("slim-bookworm", 70), ("slim", 0)];

/// Releases of a crate that a later Rust cannot compile.
struct BrokenReleases {
    name: &'static str,
    first: [u32; 3],
    last: [u32; 3],
    /// The last Rust 1.x that compiles them.
    minor_max: u32,
}

const BROKEN_RELEASES: [BrokenReleases; 1] =
    [BrokenReleases { name: "time", first: [0, 3, 18], last: [0, 3, 34], minor_max: 79 }];

pub(super) struct Toolchain {
    /// The version of the official image.
    pub version: String,
    /// The channel that rustup installs on top of the image, such as `nightly`.
    pub channel: Option<String>,
    /// The file that has decided.
    pub file: Option<&'static str>,
    pub note: Option<String>,
}

impl Toolchain {
    /// `lock` is the text of `Cargo.lock`.
    pub fn choose(source: &Source<'_>, workspace: &Workspace, lock: &str) -> Result<Self, GenerateError> {
        if let Some(version) = &source.settings.version {
            let toolchain = Self::declared(version, "`image.build.version`")?;
            return Ok(Self { file: None, ..toolchain });
        }

        if let Some(&file) = source.existing_paths("rust-toolchain rust-toolchain.toml").first() {
            let text = source.text(file)?;
            // The older form of the file has only the channel.
            let table = text.parse::<toml::Table>();
            let channel = match &table {
                Ok(table) => text_at(table, "toolchain.channel"),
                Err(_) => lines(&text).next(),
            };
            if let Some(channel) = channel
                && channel != "stable"
            {
                return Self::declared(channel, file);
            }
        }
        if let Some(version) = tool_version(source, &["rust"])?
            && version != "stable"
        {
            return Self::declared(&version, ".tool-versions");
        }
        Ok(Self::undeclared(source, workspace, lock))
    }

    fn declared(declared: &str, file: &'static str) -> Result<Self, GenerateError> {
        let numbers: Vec<String> = version_numbers(declared).iter().map(u32::to_string).collect();
        if numbers.len() >= 2 {
            return Ok(Self { version: numbers.join("."), channel: None, file: Some(file), note: None });
        }

        let is_channel = ["stable", "beta", "nightly"].iter().any(|name| declared.starts_with(name));
        if !is_channel || !is_word(declared) {
            return Err(GenerateError::UnknownVersion { image: "rust", declared: declared.to_owned(), file });
        }
        let version = format!("1.{DEFAULT_MINOR}");
        Ok(Self { version, channel: Some(declared.to_owned()), file: Some(file), note: None })
    }

    /// The version of the deployed image or the default one, within what the packages and the lock file allow.
    fn undeclared(source: &Source<'_>, workspace: &Workspace, lock: &str) -> Self {
        let deployed = source.settings.deployed.as_ref().and_then(|image| image.version_of("rust"));
        let mut minor = deployed.and_then(minor_of).unwrap_or(DEFAULT_MINOR);
        let mut file = None;
        let mut note = None;

        for BrokenReleases { name, first, last, minor_max } in BROKEN_RELEASES {
            let mut versions = locked_versions(lock, name).into_iter();
            if versions.any(|version| first[..] <= version[..] && version[..] <= last[..]) {
                minor = minor.min(minor_max);
                file = Some("Cargo.lock");
                note = Some(format!(
                    "Cargo.lock has a release of the crate {name} that no Rust after 1.{minor_max} compiles; to use a \
                     newer Rust, run `cargo update {name}`"
                ));
            }
        }

        let mut minimums = vec![text_at(&workspace.manifest, "workspace.package.rust-version")];
        for package in &workspace.packages {
            minimums.push(text_at(&package.manifest, "package.rust-version"));
            if text_at(&package.manifest, "package.edition") == Some("2024") {
                minimums.push(Some("1.85"));
            }
        }
        for minimum in minimums.into_iter().flatten().filter_map(minor_of) {
            minor = minor.max(minimum);
        }

        Self { version: format!("1.{minor}"), channel: None, file, note }
    }

    pub fn image(&self) -> String {
        let minor = minor_of(&self.version).unwrap_or_default();
        let variant = VARIANTS.iter().find(|(_, first)| minor >= *first).map_or("slim", |(name, _)| name);
        format!("docker.io/library/rust:{}-{variant}", self.version)
    }

    /// The instructions that select the toolchain. Without the variable, rustup would download the one of the project's
    /// file in each build.
    pub fn instructions(&self) -> String {
        match &self.channel {
            Some(channel) => {
                format!(
                    "RUN rustup toolchain install {channel} --profile minimal\nENV RUSTUP_TOOLCHAIN={channel}\n"
                )
            }
            None => "ENV RUSTUP_TOOLCHAIN=$RUST_VERSION\n".into(),
        }
    }
}

fn minor_of(version: &str) -> Option<u32> {
    version_numbers(version).get(1).copied()
}

/// The versions of a crate in the text of `Cargo.lock`.
pub(super) fn locked_versions(lock: &str, name: &str) -> Vec<Vec<u32>> {
    let name_line = format!("name = \"{name}\"");
    let mut versions = Vec::new();
    for (line, next) in lock.lines().zip(lock.lines().skip(1)) {
        if line == name_line {
            versions.push(version_numbers(next.trim_start_matches("version = \"")));
        }
    }
    versions
}
