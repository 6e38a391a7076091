//! The settings of a connection in the shape that version 1.0 stores, for `#[serde(with)]`.
//!
//! Postcard has no names of fields, so a stored struct cannot get another field.

use crate::sealed::Sealed;
use holdfast_types::git::{self, Forge};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::{collections::BTreeSet, num::NonZeroU16};

#[derive(Serialize, Deserialize)]
#[serde(remote = "super::Settings")]
struct Settings {
    #[serde(with = "GitSource")]
    source: git::GitSource,
    sealed: Option<Sealed>,
    key_id: String,
    log: String,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "git::GitSource")]
struct GitSource {
    url: String,
    branch: String,
    dir: String,
    #[serde(skip)]
    files: Vec<String>,
    paths: Vec<String>,
    publish: BTreeSet<u16>,
    #[serde(skip)]
    port: Option<NonZeroU16>,
    previews: bool,
    forge: Option<Forge>,
    host_key: Option<String>,
}

pub(super) fn serialize<S: Serializer>(settings: &super::Settings, to: S) -> Result<S::Ok, S::Error> {
    Settings::serialize(settings, to)
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Box<super::Settings>, D::Error> {
    Settings::deserialize(from).map(Box::new)
}
