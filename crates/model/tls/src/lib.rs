//! The cryptography behind all of Holdfast's TLS. No other crate chooses a provider for rustls.

use rustls::{ClientConfig, ConfigBuilder, ServerConfig, WantsVerifier, crypto::CryptoProvider};
use std::sync::Arc;

/// The algorithms of `ring`, which the rest of Holdfast uses too. They have no post-quantum key exchange.
#[expect(deprecated, reason = "rustls deprecates this provider for its lack of post-quantum algorithms")]
pub fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Makes [`provider`] the default of this process, which libraries such as reqwest need. Further calls do nothing.
pub fn install_provider() {
    let _installed_before = provider().install_default();
}

/// Begins the configuration of a client for TLS 1.2 and 1.3.
pub fn client_builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    let builder = ClientConfig::builder_with_provider(Arc::new(provider()));
    builder.with_safe_default_protocol_versions().expect("the provider has both versions")
}

/// Begins the configuration of a server for TLS 1.2 and 1.3.
pub fn server_builder() -> ConfigBuilder<ServerConfig, WantsVerifier> {
    let builder = ServerConfig::builder_with_provider(Arc::new(provider()));
    builder.with_safe_default_protocol_versions().expect("the provider has both versions")
}
