//! Authenticated encryption with XChaCha20-Poly1305. Each ciphertext starts with a random 24-byte nonce.

use std::fmt;
use std::str::FromStr;

use chacha20poly1305::aead::{Aead as _, Payload};
use chacha20poly1305::{KeyInit as _, XChaCha20Poly1305, XNonce};
use rand::Rng as _;
use sha2::{Digest as _, Sha256};

const KEY_BYTES: usize = 32;
const NONCE_BYTES: usize = 24;
const ID_BYTES: usize = 16;

/// A key's public id: the first 16 bytes of its SHA-256 digest, in hexadecimal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyId(String);

impl KeyId {
    /// The id as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for KeyId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let hex = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
        if text.len() == 2 * ID_BYTES && text.bytes().all(hex) {
            Ok(Self(text.to_owned()))
        } else {
            Err(format!("{text:?} is not the id of a key"))
        }
    }
}

/// Decryption failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the data was encrypted with a different key or for a different context, or it was modified"
)]
pub struct OpenError;

/// A secret key. Its bytes are zeroed on drop.
pub struct Key {
    id: KeyId,
    bytes: [u8; KEY_BYTES],
    cipher: XChaCha20Poly1305,
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Key")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

impl Drop for Key {
    fn drop(&mut self) {
        zeroize::Zeroize::zeroize(&mut self.bytes);
    }
}

impl Key {
    /// Generates a random key.
    pub fn generate() -> Self {
        let mut bytes = [0; KEY_BYTES];
        rand::rng().fill_bytes(&mut bytes);
        Self::new(bytes)
    }

    /// Creates a key from its bytes. Returns `None` unless there are exactly 32.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self::new)
    }

    fn new(bytes: [u8; KEY_BYTES]) -> Self {
        Self {
            id: KeyId(snakepit_proto::hex(&Sha256::digest(bytes)[..ID_BYTES])),
            cipher: XChaCha20Poly1305::new(&bytes.into()),
            bytes,
        }
    }

    /// Returns the key's public id.
    pub fn id(&self) -> &KeyId {
        &self.id
    }

    /// Returns the secret bytes.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Computes a keyed hash, which reveals nothing about `data` without the key. Empty data has an empty digest.
    pub fn digest(&self, data: &[u8]) -> Vec<u8> {
        if data.is_empty() {
            return Vec::new();
        }
        blake3::keyed_hash(&self.bytes, data).as_bytes().to_vec()
    }

    /// Encrypts `data`, bound to the associated data `place`, which identifies a variable, for example. [`Self::open`]
    /// fails for any other `place`.
    pub fn seal(&self, place: &[u8], data: &[u8]) -> Vec<u8> {
        let mut nonce = [0; NONCE_BYTES];
        rand::rng().fill_bytes(&mut nonce);
        let payload = Payload {
            msg: data,
            aad: place,
        };
        let mut sealed = nonce.to_vec();
        // Encryption only fails for inputs of 256 GiB or more.
        sealed.extend(
            self.cipher
                .encrypt(&XNonce::from(nonce), payload)
                .unwrap_or_default(),
        );
        sealed
    }

    /// Decrypts the output of [`Self::seal`], given the same `place`.
    pub fn open(&self, place: &[u8], sealed: &[u8]) -> Result<Vec<u8>, OpenError> {
        let (nonce, encrypted) = sealed.split_first_chunk::<NONCE_BYTES>().ok_or(OpenError)?;
        let payload = Payload {
            msg: encrypted,
            aad: place,
        };
        self.cipher
            .decrypt(&XNonce::from(*nonce), payload)
            .map_err(|_| OpenError)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sealed_data_can_be_opened_only_for_its_place() {
        let key = Key::generate();
        let sealed = key.seal(b"a", b"secret");
        assert_eq!(key.open(b"a", &sealed), Ok(b"secret".to_vec()));
        assert_eq!(key.open(b"b", &sealed), Err(OpenError));
        assert_eq!(Key::generate().open(b"a", &sealed), Err(OpenError));
        for index in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[index] ^= 1;
            assert_eq!(key.open(b"a", &changed), Err(OpenError));
            assert_eq!(key.open(b"a", &sealed[..index]), Err(OpenError));
        }
        assert_ne!(key.seal(b"a", b"secret"), sealed);
        assert!(!format!("{key:?}").contains(&format!("{:?}", key.bytes())));
    }

    #[test]
    fn keys_are_identified_by_their_bytes() {
        let key = Key::generate();
        let copy = Key::from_bytes(key.bytes()).unwrap();
        assert_eq!(copy.id(), key.id());
        assert_eq!(key.id().to_string().parse(), Ok(key.id().clone()));
        assert!(Key::from_bytes(&[0; 31]).is_none());
        for invalid in ["", "../x", &"A".repeat(32), &"a".repeat(31)] {
            assert!(invalid.parse::<KeyId>().is_err(), "{invalid}");
        }
    }
}
