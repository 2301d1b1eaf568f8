//! TLS with node keys: how a node accepts clients and other nodes, and how it connects to other nodes.

use std::sync::Arc;

use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{ClientHello, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig, SupportedProtocolVersion};

use super::node_key::{NodeKey, NodeKeys};
use super::tls::{HTTP2, provider};

impl NodeKeys {
    /// How to accept clients. They may show a certificate of a node key, see [`Self::is_node`]. `own` is the certificate
    /// for clients that ask for another name than that of a node key.
    ///
    /// The configuration is for gRPC. For another protocol, change `alpn_protocols` in a copy.
    pub fn client_server_config(&self, own: Option<Arc<CertifiedKey>>) -> Arc<ServerConfig> {
        self.server_config(rustls::ALL_VERSIONS, own, false)
    }

    /// How to accept other nodes. They must show a certificate of a node key.
    pub fn peer_server_config(&self) -> Arc<ServerConfig> {
        self.server_config(&[&TLS13], None, true)
    }

    /// How to connect to another node: a configuration for each node key, and the name to ask for. The other node may
    /// know only one of the keys, so try them in this order.
    pub fn peer_client_configs(&self) -> Vec<(Arc<ClientConfig>, ServerName<'static>)> {
        let configs = self.keys.iter().map(|key| {
            let config = key.client_config.clone();
            (config, key.public.server_name())
        });
        configs.collect()
    }

    /// Whether the other side of a connection has shown a certificate of a node key.
    pub fn is_node(&self, certificates: &[CertificateDer<'_>]) -> bool {
        let Some((own, others)) = certificates.split_first() else {
            return false;
        };
        let verifier = WebPkiClientVerifier::builder_with_provider(self.roots(), provider());
        let verifier = verifier.build().expect("there is a key");
        let result = verifier.verify_client_cert(own, others, UnixTime::now());
        result.is_ok()
    }

    fn server_config(
        &self,
        versions: &[&'static SupportedProtocolVersion],
        own: Option<Arc<CertifiedKey>>,
        is_certificate_required: bool,
    ) -> Arc<ServerConfig> {
        let mut verifier = WebPkiClientVerifier::builder_with_provider(self.roots(), provider());
        if !is_certificate_required {
            verifier = verifier.allow_unauthenticated();
        }
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(versions)
            .expect("the provider supports all versions")
            .with_client_cert_verifier(verifier.build().expect("there is a key"))
            .with_cert_resolver(Arc::new(Certificates::new(&self.keys, own)));
        config.alpn_protocols = vec![HTTP2.to_vec()];
        Arc::new(config)
    }

    /// The root certificates of all keys.
    fn roots(&self) -> Arc<RootCertStore> {
        let mut roots = RootCertStore::empty();
        for key in &self.keys {
            roots.extend(key.public.roots().roots);
        }
        Arc::new(roots)
    }
}

/// Chooses a certificate by the name that the client asks for.
#[derive(Debug)]
struct Certificates {
    by_name: Vec<(String, Arc<CertifiedKey>)>,
    /// For all other names.
    other: Arc<CertifiedKey>,
}

impl Certificates {
    fn new(keys: &[NodeKey], own: Option<Arc<CertifiedKey>>) -> Self {
        let by_name = keys
            .iter()
            .map(|key| (key.public.name(), key.certificate.clone()));
        Self {
            by_name: by_name.collect(),
            other: own.unwrap_or_else(|| keys[0].certificate.clone()),
        }
    }
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let asked = hello.server_name();
        let mut certificates = self.by_name.iter();
        let named = certificates.find(|(name, _)| Some(name.as_str()) == asked);
        Some(
            named
                .map_or(&self.other, |(_, certificate)| certificate)
                .clone(),
        )
    }
}
