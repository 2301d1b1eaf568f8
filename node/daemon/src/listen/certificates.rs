//! The node key and the optional custom TLS certificate. Their files are reloaded every 10 seconds, so both can be
//! rotated without a restart.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use rustls::ServerConfig;
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use snakepit_config::Settings;
use snakepit_proto::transport::{NodeKeys, Security, provider};
use tokio::sync::watch;
use zeroize::Zeroizing;

use super::Port;
use super::expiry::{DaysLeft, Expiry};
use super::tls::Tls;
use crate::tasks;

/// How often the files are checked for changes.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

/// A node's current keys and certificates.
#[derive(Debug)]
pub(crate) struct Certificates {
    files: Files,
    configs: watch::Sender<Configs>,
    /// `None` if the node only has a custom certificate.
    keys: Option<watch::Sender<Arc<NodeKeys>>>,
}

/// The configured files. A path is empty if it isn't set.
#[derive(Debug)]
struct Files {
    node_key: PathBuf,
    certificate: PathBuf,
    certificate_key: PathBuf,
}

/// The TLS configuration of each listener.
#[derive(Debug)]
struct Configs {
    client: Arc<ServerConfig>,
    http: Arc<ServerConfig>,
    web: Arc<ServerConfig>,
    /// `None` without a node key, because nodes only authenticate each other with that key.
    peer: Option<Arc<ServerConfig>>,
    /// `None` without a custom certificate.
    custom_expiry: Option<Expiry>,
}

impl Certificates {
    /// Loads the configured files and watches them for changes. Returns `None` if there are none, in which case
    /// connections are unencrypted. Fails if a file is unusable.
    pub(crate) fn load(settings: &Settings) -> anyhow::Result<Option<Arc<Self>>> {
        let files = Files {
            node_key: settings.node.key.clone(),
            certificate: settings.listen.certificate.clone(),
            certificate_key: settings.listen.certificate_key.clone(),
        };
        if !is_set(&files.node_key) && !is_set(&files.certificate) {
            return Ok(None);
        }
        let digest = files.digest();
        let (keys, configs) = files.load()?;
        let certificates = Arc::new(Self {
            files,
            configs: watch::Sender::new(configs),
            keys: keys.map(watch::Sender::new),
        });
        tasks::spawn(watch_files(Arc::downgrade(&certificates), digest));
        Ok(Some(certificates))
    }

    /// A listener's current TLS configuration, or `None` if it only accepts plaintext.
    pub(super) fn tls(&self, port: Port) -> Option<Tls> {
        let configs = self.configs.borrow();
        let config = match port {
            Port::Client => configs.client.clone(),
            Port::Http => configs.http.clone(),
            Port::Web => configs.web.clone(),
            Port::Peer => configs.peer.clone()?,
        };
        let keys = self.keys.as_ref().map(|keys| keys.borrow().clone());
        Some(Tls { config, keys })
    }

    /// The time until the custom certificate expires, if there is one.
    pub(crate) fn days_left(&self) -> Option<DaysLeft> {
        let end = self.configs.borrow().custom_expiry;
        end.map(Expiry::days_left)
    }

    /// How this node connects to others. With `is_plain_allowed`, it also connects to nodes that have no node key yet.
    pub(crate) fn security(&self, is_plain_allowed: bool) -> Security {
        match &self.keys {
            None => Security::Plain,
            Some(keys) if is_plain_allowed => Security::NodeOrPlain(keys.subscribe()),
            Some(keys) => Security::Node(keys.subscribe()),
        }
    }

    /// Reloads the files if they no longer match `digest`, and returns their current digest.
    fn reload_if_changed(&self, digest: blake3::Hash) -> blake3::Hash {
        let new_digest = self.files.digest();
        if new_digest == digest {
            return digest;
        }
        match self.files.load() {
            Ok((keys, configs)) => {
                if let (Some(sender), Some(keys)) = (&self.keys, keys) {
                    sender.send_replace(keys);
                }
                self.configs.send_replace(configs);
                tracing::info!("new connections use the changed node key or certificate");
            }
            Err(error) => tracing::error!(
                %error,
                "the changed node key or certificate cannot be used; the node keeps using the previous one"
            ),
        }
        new_digest
    }
}

/// Reloads the files and reports the certificate's expiry until the node stops.
async fn watch_files(certificates: Weak<Certificates>, mut digest: blake3::Hash) {
    let mut last_reported_days = None;
    while let Some(certificates) = certificates.upgrade() {
        let days_left = certificates.days_left();
        if let Some(days) = days_left {
            days.report(last_reported_days);
        }
        last_reported_days = days_left;
        let update = tasks::spawn_blocking(move || certificates.reload_if_changed(digest));
        match update.await {
            Ok(new_digest) => digest = new_digest,
            // The runtime is shutting down.
            Err(_) => return,
        }
        tokio::time::sleep(RELOAD_INTERVAL).await;
    }
}

impl Files {
    /// A digest of the files' contents. An unreadable file counts as empty.
    fn digest(&self) -> blake3::Hash {
        let mut hasher = blake3::Hasher::new();
        for path in [&self.node_key, &self.certificate, &self.certificate_key] {
            let content = Zeroizing::new(std::fs::read(path).unwrap_or_default());
            hasher.update(blake3::hash(&content).as_bytes());
        }
        hasher.finalize()
    }

    fn load(&self) -> anyhow::Result<(Option<Arc<NodeKeys>>, Configs)> {
        let custom = is_set(&self.certificate).then(|| self.custom_certificate());
        let custom = custom.transpose()?.map(Arc::new);
        // Only the leaf certificate's expiry matters, because clients may have newer certificates for its issuers.
        let custom_expiry = custom
            .as_ref()
            .and_then(|custom| Expiry::from_certificate(custom.cert.first()?));
        let keys = is_set(&self.node_key).then(|| NodeKeys::load(&self.node_key));
        let keys = keys.transpose();
        let keys = keys.map_err(|error| anyhow::anyhow!("node.key cannot be used: {error}"))?;
        let client = match (&keys, custom) {
            (Some(keys), custom) => keys.client_server_config(custom),
            (None, Some(custom)) => config_without_node_key(custom)?,
            (None, None) => anyhow::bail!("no file is set"),
        };
        let mut http = ServerConfig::clone(&client);
        http.alpn_protocols = vec![b"http/1.1".to_vec()];
        let mut web = http.clone();
        web.alpn_protocols.insert(0, b"h2".to_vec());
        let configs = Configs {
            client,
            http: Arc::new(http),
            web: Arc::new(web),
            peer: keys.as_ref().map(NodeKeys::peer_server_config),
            custom_expiry,
        };
        Ok((keys.map(Arc::new), configs))
    }

    fn custom_certificate(&self) -> anyhow::Result<CertifiedKey> {
        let read = |path| snakepit_proto::text::read_pem(path).map_err(pem::Error::Io);
        let path = &self.certificate;
        let chain = read(path).and_then(|pem| CertificateDer::pem_slice_iter(&pem).collect());
        let chain: Vec<_> = chain.map_err(|error| pem_file_error("certificate", path, &error))?;
        if chain.is_empty() {
            return Err(pem_file_error(
                "certificate",
                path,
                &pem::Error::NoItemsFound,
            ));
        }
        let path = &self.certificate_key;
        let key = read(path).and_then(|pem| PrivateKeyDer::from_pem_slice(&pem));
        let key = key.map_err(|error| pem_file_error("certificate_key", path, &error))?;
        CertifiedKey::from_der(chain, key, &provider()).map_err(|error| {
            anyhow::anyhow!(
                "listen.certificate and listen.certificate_key cannot be used together: {error}; hint: use the \
                 certificate that matches this key, followed by the rest of its chain"
            )
        })
    }
}

/// The error for an unreadable or non-PEM file. It omits the parser's details, which would quote the file.
fn pem_file_error(setting: &str, path: &Path, error: &pem::Error) -> anyhow::Error {
    let path = path.display();
    match error {
        pem::Error::Io(error) => anyhow::anyhow!(
            "listen.{setting} = {path} cannot be read: {error}; hint: check the path and the permissions"
        ),
        _ => anyhow::anyhow!(
            "listen.{setting} = {path} has no {} in PEM format; hint: a PEM file contains a line that starts with \
             -----BEGIN",
            setting.replace('_', " ")
        ),
    }
}

/// The TLS configuration for clients when there is no node key.
fn config_without_node_key(custom: Arc<CertifiedKey>) -> anyhow::Result<Arc<ServerConfig>> {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(custom)));
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config))
}

fn is_set(path: &Path) -> bool {
    !path.as_os_str().is_empty()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn changed_files_are_used_unless_they_are_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let mut settings = Settings::default();
        let path = dir.path().join("node.key");
        settings.node.key.clone_from(&path);
        let first = NodeKeys::create(&path).unwrap().public_keys();
        let certificates = Certificates::load(&settings).unwrap().unwrap();
        let keys = || {
            certificates
                .tls(Port::Peer)
                .unwrap()
                .keys
                .unwrap()
                .public_keys()
        };
        let digest = certificates.files.digest();
        assert_eq!(certificates.reload_if_changed(digest), digest);
        assert_eq!(keys(), first);

        let both = NodeKeys::add(&path).unwrap().public_keys();
        let digest = certificates.reload_if_changed(digest);
        assert_eq!(keys(), both);
        let Security::Node(latest) = certificates.security(false) else {
            panic!("there is a node key");
        };
        assert_eq!(latest.borrow().public_keys(), both);

        fs::write(&path, "damaged").unwrap();
        assert_ne!(certificates.reload_if_changed(digest), digest);
        assert_eq!(keys(), both);
    }

    #[test]
    fn errors_do_not_show_the_private_key() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key.pem");
        fs::write(&path, "-----BEGIN PRIVATE KEY-----\nsecret").unwrap();
        let mut files = Files {
            node_key: PathBuf::new(),
            certificate: path.clone(),
            certificate_key: path,
        };
        let error = files.load().unwrap_err().to_string();
        assert!(error.contains("listen.certificate = "), "{error}");
        files.node_key = files.certificate.clone();
        files.certificate = PathBuf::new();
        let error = files.load().unwrap_err().to_string();
        assert!(error.starts_with("node.key cannot be used: "), "{error}");
        assert!(!error.contains("secret"), "{error}");
    }
}
