//! All integration tests of this crate, in one executable to save link time.

mod cluster;
mod hosts;
mod power_loss;
mod rounds;
