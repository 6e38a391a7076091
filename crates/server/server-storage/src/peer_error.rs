//! The error of requests to other servers, which graphs and images share.

use holdfast_log::cluster::TransportError;

/// Why another server did not answer a request. The text follows the name of that server.
#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    /// The server has left the cluster.
    #[error("is no longer a member")]
    NotAMember,
    /// The server was not reached, has refused the request, or has sent no fitting response.
    #[error(transparent)]
    Transport(#[from] TransportError),
}
