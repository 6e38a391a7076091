//! The integration tests of this crate, as one executable: each further one costs a link.

mod cluster;
mod hosts;
mod power_loss;
mod rounds;
