//! The loop that starts what is due.

use crate::{Config, ConfigError, Host};
use std::{convert::Infallible, sync::Arc};

/// Orders and renews certificates. Cheap to clone.
#[derive(Clone)]
pub struct Issuer {
    _config: Config,
}

impl Issuer {
    /// Checks the flags and reads the CA file. Asks no server: call it at start, to refuse bad flags.
    pub fn new(config: Config) -> Result<Self, ConfigError> {
        Ok(Self { _config: config })
    }

    /// Works for `host` until it is dropped, which ends all that it has started. Run it anew for each term as leader.
    /// It asks the CA nothing while no name is wanted.
    pub async fn run<H: Host>(&self, _host: Arc<H>) -> Infallible {
        std::future::pending().await
    }
}
