//! What all TLS configurations have in common.

use std::sync::{Arc, LazyLock};

use rustls::crypto::{CryptoProvider, ring};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore};

/// The protocol of gRPC, as TLS names it.
pub(super) const HTTP2: &[u8] = b"h2";

/// The cryptography. Each configuration names it, because features of other crates could change the default.
pub fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(new_provider);
    PROVIDER.clone()
}

/// The configuration of a client without a certificate of its own.
pub(super) fn client_config(roots: RootCertStore) -> Arc<ClientConfig> {
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(rustls::ALL_VERSIONS)
        .expect("the provider supports all versions")
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![HTTP2.to_vec()];
    Arc::new(config)
}

/// The configuration of a node that connects to nodes with the same key.
pub(super) fn peer_client_config(
    roots: RootCertStore,
    certificate: Arc<CertifiedKey>,
) -> Arc<ClientConfig> {
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .expect("the provider supports this version")
        .with_root_certificates(roots)
        .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certificate)));
    config.alpn_protocols = vec![HTTP2.to_vec()];
    Arc::new(config)
}

#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but the alternative has eight times as much source code"
)]
fn new_provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
