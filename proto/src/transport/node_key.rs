//! The node key: a secret that all nodes of a cluster share. Whoever has it is a node.
//!
//! Its file has one Ed25519 private key in each line, as base64. While a key is replaced, the file has two. Nodes accept
//! all keys in the file, and use the first one that the other side knows.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::{Arc, Once};
use std::{fmt, fs, io};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rcgen::{CertificateParams, DistinguishedName, DnType, Issuer, KeyIdMethod, KeyPair};
use rustls::ClientConfig;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::sign::CertifiedKey;

use super::public_key::PublicKey;
use super::tls::{peer_client_config, provider};
use crate::files::{self, Readers};

/// The keys of a node, with a certificate for each. There is at least one.
pub struct NodeKeys {
    pub(super) keys: Vec<NodeKey>,
}

pub(super) struct NodeKey {
    pub public: PublicKey,
    pub certificate: Arc<CertifiedKey>,
    /// For connections to other nodes.
    pub client_config: Arc<ClientConfig>,
}

impl NodeKeys {
    /// Read a file with node keys, and make a certificate with each.
    ///
    /// # Errors
    ///
    /// The file cannot be read, or is not a list of keys. The error never has the content of the file.
    pub fn load(path: &Path) -> io::Result<Self> {
        Self::parse(path, &read(path)?)
    }

    fn parse(path: &Path, text: &str) -> io::Result<Self> {
        let lines = text.lines().enumerate();
        let lines = lines.filter(|(_, line)| !line.trim().is_empty());
        let keys = lines.map(|(index, line)| NodeKey::parse(path, index + 1, line.trim()));
        let keys = keys.collect::<io::Result<Vec<_>>>()?;
        if keys.is_empty() {
            return Err(invalid(&format!("{} has no node key", path.display())));
        }
        Ok(Self { keys })
    }

    /// Write a new key into a new file, which only its owner can read.
    ///
    /// # Errors
    ///
    /// The file exists, or cannot be written.
    pub fn create(path: &Path) -> io::Result<Self> {
        let created = files::create(path, new_line()?.as_bytes(), Readers::Owner);
        created.map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => {
                let message = format!("{error}; hint: add a key to this file with --add");
                io::Error::new(error.kind(), message)
            }
            _ => error,
        })?;
        Self::load(path)
    }

    /// Put a new key at the top of a file. Nodes and clients that know only the others can still connect.
    ///
    /// # Errors
    ///
    /// The file has no valid keys, or cannot be replaced.
    pub fn add(path: &Path) -> io::Result<Self> {
        Self::load(path)?;
        let text = new_line()? + &read(path)?;
        replace(path, &text)?;
        Self::load(path)
    }

    /// Write the keys of another node into a file, unless it has them already. Returns whether the file has changed.
    ///
    /// # Errors
    ///
    /// The text has no valid keys, or the file cannot be written.
    pub fn copy(path: &Path, text: &str) -> io::Result<bool> {
        Self::parse(path, text)?;
        if crate::text::read(path).is_ok_and(|old| old == text) {
            return Ok(false);
        }
        match path.exists() {
            true => replace(path, text)?,
            false => files::create(path, text.as_bytes(), Readers::Owner)?,
        }
        Ok(true)
    }

    /// The public keys, in the order of the file. Connection strings contain the first one.
    pub fn public_keys(&self) -> Vec<PublicKey> {
        self.keys.iter().map(|key| key.public).collect()
    }
}

impl fmt::Debug for NodeKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("NodeKeys")
            .field(&self.public_keys())
            .finish()
    }
}

impl NodeKey {
    fn parse(path: &Path, number: usize, line: &str) -> io::Result<Self> {
        let key = STANDARD.decode(line).ok();
        let key: Option<[u8; 32]> = key.and_then(|key| key.try_into().ok());
        let key = key.ok_or_else(|| {
            let path = path.display();
            invalid(&format!("{path}: line {number} is not a node key"))
        })?;
        let (public, certificate) = certify(&key)?;
        let certificate = Arc::new(certificate);
        Ok(Self {
            public,
            client_config: peer_client_config(public.roots(), certificate.clone()),
            certificate,
        })
    }
}

fn read(path: &Path) -> io::Result<String> {
    let text = crate::text::read(path).map_err(|error| {
        let message = format!("cannot read the node key {}: {error}", path.display());
        io::Error::new(error.kind(), message)
    })?;
    warn_if_exposed(path);
    Ok(text)
}

/// Kubernetes mounts secrets in this way, so it is no error.
fn warn_if_exposed(path: &Path) {
    // Nodes read the file every few seconds.
    static WARNED: Once = Once::new();
    if fs::metadata(path).is_ok_and(|file| file.mode() & 0o004 != 0) {
        WARNED.call_once(|| {
            let path = path.display();
            tracing::warn!("all users of this machine can read the node key; run: chmod o= {path}");
        });
    }
}

fn invalid(message: &str) -> io::Error {
    let hint = "create a file with `snakepit cluster keygen FILE`, and copy it to all nodes";
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("{message}; hint: {hint}"),
    )
}

/// A line with a random key.
fn new_line() -> io::Result<String> {
    let mut key = [0_u8; 32];
    let filled = provider().secure_random.fill(&mut key);
    filled.map_err(|_| io::Error::other("the system's random number generator failed"))?;
    Ok(STANDARD.encode(key) + "\n")
}

/// Replace a file by a complete new one with the same owner and permissions, because nodes may read it at any time.
fn replace(path: &Path, text: &str) -> io::Result<()> {
    // A link stays a link.
    let path = fs::canonicalize(path)?;
    let old = fs::metadata(&path)?;
    files::replace(&path, text.as_bytes(), Readers::Like(&old))
}

/// An Ed25519 private key in PKCS #8 format, without the 32 bytes of the key at its end.
const PRIVATE_KEY: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// The public key that belongs to a node key, and a new certificate that the node key has signed. Its private key
/// exists only in memory.
fn certify(node_key: &[u8; 32]) -> io::Result<(PublicKey, CertifiedKey)> {
    let private_key = PrivatePkcs8KeyDer::from([PRIVATE_KEY, &node_key[..]].concat());
    let authority = KeyPair::from_pkcs8_der_and_sign_algo(&private_key, &rcgen::PKCS_ED25519);
    let authority = authority.map_err(io::Error::other)?;
    let public_key: Result<[u8; 32], _> = authority.public_key_raw().try_into();
    let public_key = PublicKey::new(public_key.map_err(io::Error::other)?);
    let (certificate, key) = sign(public_key, authority).map_err(io::Error::other)?;
    let certified = CertifiedKey::from_der(vec![certificate.into()], key, &provider());
    Ok((public_key, certified.map_err(io::Error::other)?))
}

/// A certificate for a new key. It is valid until 4096, so that nobody must renew it and wrong clocks do no harm.
fn sign(
    public_key: PublicKey,
    authority: KeyPair,
) -> Result<(rcgen::Certificate, PrivateKeyDer<'static>), rcgen::Error> {
    let name = public_key.name();
    let mut root = CertificateParams::default();
    root.distinguished_name = common_name(&name);
    root.key_identifier_method = KeyIdMethod::PreSpecified(public_key.id().to_vec());
    let mut params = CertificateParams::new(vec![name])?;
    params.distinguished_name = common_name("snakepit node");
    params.use_authority_key_identifier_extension = true;
    // Not all clients support Ed25519 for the connection itself.
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let certificate = params.signed_by(&key, &Issuer::new(root, authority))?;
    Ok((certificate, key.into()))
}

fn common_name(text: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, text);
    name
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_new_key_is_added_at_the_top() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.key");
        let old = NodeKeys::create(&path).unwrap().public_keys();
        let mode = |path: &Path| fs::metadata(path).unwrap().mode() & 0o777;
        assert_eq!(mode(&path), 0o600);
        assert!(
            NodeKeys::create(&path)
                .unwrap_err()
                .to_string()
                .contains("--add")
        );

        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        let keys = NodeKeys::add(&path).unwrap().public_keys();
        assert_eq!((keys.len(), keys[1]), (2, old[0]));
        assert_eq!(NodeKeys::load(&path).unwrap().public_keys(), keys);
        assert_eq!(mode(&path), 0o640);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);

        let (text, copy) = (fs::read_to_string(&path).unwrap(), dir.path().join("copy"));
        assert!(NodeKeys::copy(&copy, &text).unwrap());
        assert!(!NodeKeys::copy(&copy, &text).unwrap());
        assert_eq!(NodeKeys::load(&copy).unwrap().public_keys(), keys);
        assert_eq!(mode(&copy), 0o600);
    }

    #[test]
    fn errors_name_the_line_but_not_its_content() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.key");
        assert!(
            NodeKeys::load(&path)
                .unwrap_err()
                .to_string()
                .contains("node.key")
        );
        let key = STANDARD.encode([7_u8; 32]);
        fs::write(&path, format!("\n{key}\n\n{key}x\n")).unwrap();
        for error in [NodeKeys::load(&path), NodeKeys::add(&path)] {
            let error = error.unwrap_err().to_string();
            assert!(
                error.contains("line 4") && error.contains("keygen"),
                "{error}"
            );
            assert!(!error.contains(&key[..8]), "{error}");
        }
        fs::write(&path, "\n").unwrap();
        assert!(
            NodeKeys::load(&path)
                .unwrap_err()
                .to_string()
                .contains("no node key")
        );
    }
}
