//! Keeps a client with one instance. Every edge makes the same choice, and stores nothing.
//!
//! A cookie names the instance. Without one the client's address chooses by rendezvous hashing (Thaler and Ravishankar,
//! 1998), so an instance that comes or goes moves only its own clients. The hash must never change: edges of different
//! versions serve side by side, and browsers keep their cookies.

use crate::{routing_table::RouteBackend, target_ejection::Target};
use holdfast_types::{PathPrefix, cookie};
use hyper::{
    HeaderMap,
    header::{COOKIE, HeaderValue},
};
use std::net::IpAddr;

/// The beginning of the cookie.
const NAME: &str = "holdfast-sticky=";
/// Such cookies of a request that are looked at. A browser has one for each sticky route above the path.
const COOKIES_MAX: usize = 8;

/// Which instance a client prefers.
#[derive(Clone, Copy, Debug)]
pub struct Affinity {
    client: u64,
    /// The tag of the instance that its cookie names.
    named: Option<u64>,
}

impl Affinity {
    /// The affinity of an address. An IPv6 /64 is one client, because devices change the rest.
    pub fn of_address(address: IpAddr) -> Self {
        let client = match address.to_canonical() {
            IpAddr::V4(address) => u64::from(address.to_bits()),
            IpAddr::V6(address) => (address.to_bits() >> 64) as u64,
        };
        Self { client: mix(client), named: None }
    }

    /// The affinity of a request to a route with these backends.
    pub fn of_request(address: IpAddr, headers: &HeaderMap, backends: &[RouteBackend]) -> Self {
        let pairs = headers.get_all(COOKIE).into_iter().flat_map(|value| cookie::pairs(value.as_bytes()));
        let values = pairs.filter_map(|pair| pair.strip_prefix(NAME.as_bytes())).take(COOKIES_MAX);
        let mut tags =
            values.filter_map(|value| u64::from_str_radix(std::str::from_utf8(value).ok()?, 16).ok());
        let named = tags.find(|named| backends.iter().any(|backend| tag(&backend.target) == *named));
        Self { named, ..Self::of_address(address) }
    }

    /// The index of the backend to try first.
    pub fn first(self, backends: &[RouteBackend]) -> usize {
        let tags = backends.iter().map(|backend| tag(&backend.target)).enumerate();
        let best = tags.max_by_key(|(_, tag)| (Some(*tag) == self.named, mix(*tag ^ self.client)));
        best.map_or(0, |(index, _)| index)
    }

    /// The `Set-Cookie` header for a response of this target, unless the client has that cookie.
    pub fn cookie(self, target: &Target, path: &PathPrefix, attributes: &str) -> Option<HeaderValue> {
        let tag = tag(target);
        if self.named == Some(tag) {
            return None;
        }
        HeaderValue::from_str(&format!("{NAME}{tag:016x}; Path={path}; HttpOnly{attributes}")).ok()
    }
}

/// Stands for the instance of a target, without showing its id.
fn tag(target: &Target) -> u64 {
    let id = target.counters.instance.as_u128();
    mix((id >> 64) as u64 ^ mix(id as u64))
}

/// The finalizer of SplitMix64.
const fn mix(bits: u64) -> u64 {
    let bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}
