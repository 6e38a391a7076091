//! Shares of requests in progress: of those of a route by client address, and of the edge's HTTP/2 streams by
//! environment and address.
//!
//! The slot of a connection covers one request. Each further one on it is a stream, with buffers and perhaps a connection
//! to an instance of its own. The lower half of each limit is for anyone, so that a request takes no lock here while the
//! edge has room.

use crate::routing_table::Route;
use holdfast_os::{ClientAddress, DualPool, OverShare, Permit};
use holdfast_types::EnvId;
use std::sync::Arc;

/// The streams of an edge with few connections.
const STREAMS_MIN: usize = 1024;

/// The streams of an edge with this limit of connections.
pub fn streams_max(connections: usize) -> usize {
    connections.max(STREAMS_MIN)
}

/// The streams of an edge.
#[derive(Debug)]
pub struct Streams {
    half: usize,
    /// Each stream of the lower half has a clone.
    lower: Arc<()>,
    upper: DualPool<EnvId, ClientAddress>,
}

/// What a request holds until it ends.
#[derive(Default)]
pub struct Shares {
    _route: Option<Permit<ClientAddress>>,
    _lower: Option<Arc<()>>,
    _upper: Option<(Permit<EnvId>, Permit<ClientAddress>)>,
}

impl Streams {
    /// For an edge with this limit of connections.
    pub fn new(connections: usize) -> Self {
        let half = streams_max(connections) / 2;
        Self { half, lower: Arc::default(), upper: DualPool::new("HTTP/2 streams", half) }
    }

    fn take(&self, env: EnvId, address: ClientAddress) -> Result<Shares, OverShare> {
        Ok(if Arc::strong_count(&self.lower) <= self.half {
            Shares { _lower: Some(Arc::clone(&self.lower)), ..Shares::default() }
        } else {
            Shares { _upper: Some(self.upper.try_take(env, address)?), ..Shares::default() }
        })
    }
}

/// Takes the shares of a request whose route has `others` in progress. `streams` is given if the request runs beside
/// another on its connection.
pub fn take(
    streams: Option<&Streams>,
    address: ClientAddress,
    route: &Route,
    others: u32,
) -> Result<Shares, OverShare> {
    let is_in_upper_half = others >= route.options.max_connections / 2;
    let route_permit = if is_in_upper_half { Some(route.requests.try_take(address)?) } else { None };
    let stream_shares = match streams {
        Some(streams) => streams.take(route.env, address)?,
        None => Shares::default(),
    };
    Ok(Shares { _route: route_permit, ..stream_shares })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::IpAddr;

    #[test]
    fn neither_one_app_nor_one_address_gets_all_streams() {
        let streams = Streams::new(1);
        let take = |env: u8, from: u8| {
            streams.take(EnvId::from_u128(env.into()), IpAddr::from([192, 0, 2, from]).into()).ok()
        };
        let of_app: Vec<_> = (0..100).cycle().take(STREAMS_MIN).filter_map(|from| take(1, from)).collect();
        assert!((STREAMS_MIN * 9 / 10..STREAMS_MIN).contains(&of_app.len()) && take(2, 1).is_some());
        drop(of_app);
        let of_address: Vec<_> = (0..100).cycle().take(STREAMS_MIN).filter_map(|env| take(env, 1)).collect();
        assert!((STREAMS_MIN * 9 / 10..STREAMS_MIN).contains(&of_address.len()) && take(1, 2).is_some());
    }
}
