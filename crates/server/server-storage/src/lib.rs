//! What a server stores outside its log: the audit journal, graphs, pushed images and backups.
//!
//! Graphs and images are copied between servers. This crate does not know the cluster, and reaches it through
//! [`graphs::GraphPeers`] and [`images::ImagePeers`].

pub mod audit;
pub mod backups;
pub mod graphs;
pub mod images;
mod peer_error;

pub use peer_error::PeerError;
