//! All integration tests of this crate, in one executable to save link time.

mod cluster;
mod hosts;
mod pairs;
mod power_loss;
mod rounds;
