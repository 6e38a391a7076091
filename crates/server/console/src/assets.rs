//! Static files: our own are compiled in, those of libraries are read from disk (`libraries.txt`). Their names have a
//! hash, so browsers can cache them for ever.

use crate::security_headers;
use axum::{
    extract::Path,
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use base64::{
    Engine as _,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD},
};
use bytes::Bytes;
use maud::{Html, html};
use sha2::{Digest, Sha256};
use std::sync::OnceLock;

/// A file that pages load.
pub(crate) struct Asset {
    name: &'static str,
    /// None for a library.
    own: Option<&'static str>,
    loaded: OnceLock<AssetFile>,
}

struct AssetFile {
    content: Bytes,
    url: String,
    integrity: String,
}

macro_rules! own {
    ($name:literal) => {
        Asset { name: $name, own: Some(include_str!(concat!("assets/", $name))), loaded: OnceLock::new() }
    };
}

/// What every page loads.
pub(crate) static COMMON: [Asset; 3] = [own!("icon.svg"), own!("style.css"), own!("script.js")];
pub(crate) static LOGS: [Asset; 1] = [own!("logs.js")];
pub(crate) static PLOTS: [Asset; 3] = [library("uplot.css"), library("uplot.js"), own!("plots.js")];
pub(crate) static TERMINAL: [Asset; 4] =
    [library("xterm.css"), library("xterm.js"), library("xterm-fit.js"), own!("terminal.js")];

/// Where libraries are, below `/usr` for the package and below `target` for a build.
const LIBRARY_DIR: &str = "share/holdfast/console";

const fn library(name: &'static str) -> Asset {
    Asset { name, own: None, loaded: OnceLock::new() }
}

impl Asset {
    /// None while a library is not installed in the pinned version.
    fn load(&self) -> Option<&AssetFile> {
        if let Some(loaded) = self.loaded.get() {
            return Some(loaded);
        }
        let content = self.own.map(Bytes::from).or_else(|| read_library(self.name))?;
        let hash = Sha256::digest(&content);
        let url = format!("/assets/{}-{}", BASE64_URL_SAFE_NO_PAD.encode(&hash[..9]), self.name);
        let integrity = format!("sha256-{}", BASE64_STANDARD.encode(hash));
        Some(self.loaded.get_or_init(|| AssetFile { content, url, integrity }))
    }

    fn media_type(&self) -> &'static str {
        match self.name.rsplit('.').next() {
            Some("css") => "text/css; charset=utf-8",
            Some("js") => "text/javascript; charset=utf-8",
            _ => "image/svg+xml",
        }
    }
}

fn read_library(name: &str) -> Option<Bytes> {
    let pin = include_str!("../libraries.txt").lines().find(|line| line.split(' ').next() == Some(name))?;
    // The program is in `bin` or `debug`, and a test in `debug/build/PACKAGE/HASH/out`.
    let program = std::env::current_exe().unwrap_or_default();
    let prefixes = [2, 6].into_iter().filter_map(|depth| program.ancestors().nth(depth));
    let prefixes = prefixes.chain([std::path::Path::new("/usr")]);
    let mut files = prefixes.filter_map(|prefix| std::fs::read(prefix.join(LIBRARY_DIR).join(name)).ok());
    files.find(|content| matches_pin(content, pin)).map(Bytes::from)
}

/// Whether a file has the SHA-256 with which its line of `libraries.txt` ends.
fn matches_pin(content: &[u8], pin: &str) -> bool {
    let digest = holdfast_types::Digest::from_sha256(Sha256::digest(content).into());
    pin.split(' ').next_back() == Some(digest.hex())
}

/// The elements that load these files.
///
/// # Errors
/// A notice for the page, if a library is missing.
pub(crate) fn tags(assets: &[Asset]) -> Result<Html, Html> {
    let mut tags = Vec::new();
    for asset in assets {
        let file = asset.load().ok_or_else(|| missing_library_notice(asset))?;
        tags.push(tag(asset, file));
    }
    Ok(html! { @for tag in tags { (tag) } })
}

fn tag(asset: &Asset, file: &AssetFile) -> Html {
    let AssetFile { url, integrity, .. } = file;
    match asset.name.rsplit('.').next() {
        Some("css") => html! { link rel="stylesheet" href=(url) integrity=(integrity); },
        Some("js") => html! { script defer src=(url) integrity=(integrity) {} },
        _ => html! { link rel="icon" type=(asset.media_type()) href=(url); },
    }
}

fn missing_library_notice(asset: &Asset) -> Html {
    html! {
        p .notice.warn {
            "This needs the library " code { (asset.name) } ", which is not on this server in the pinned version. The "
            "package contains it. After a plain " code { "cargo build" } ", run " code { "make setup" } "."
        }
    }
}

/// `GET /assets/{name}`
pub(crate) async fn show(Path(name): Path<String>) -> Response {
    let url = format!("/assets/{name}");
    let groups = [&COMMON[..], &LOGS, &PLOTS, &TERMINAL];
    for asset in groups.into_iter().flatten() {
        if name.ends_with(asset.name)
            && let Some(file) = asset.load()
            && file.url == url
        {
            let headers = [
                (header::CONTENT_TYPE, HeaderValue::from_static(asset.media_type())),
                (header::CACHE_CONTROL, HeaderValue::from_static("public, max-age=31536000, immutable")),
            ];
            return security_headers::secured((headers, file.content.clone()).into_response());
        }
    }
    security_headers::secured((StatusCode::NOT_FOUND, "file not found").into_response())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_of_every_page_are_small() {
        let all: usize = COMMON.iter().filter_map(|asset| asset.own).map(str::len).sum();
        assert!(all < 50 << 10, "{all} bytes");
    }

    #[test]
    fn missing_library_is_named_with_the_next_step() {
        let notice = tags(&[library("absent.js")]).expect_err("it is not pinned").into_string();
        assert!(notice.contains("absent.js") && notice.contains("make setup"), "{notice}");
    }
}
