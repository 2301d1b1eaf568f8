//! Decrypts the values of sealed sessions. Each ciphertext is bound to its session and name, so it can't be moved
//! elsewhere.

use std::borrow::Cow;
use std::fmt::Display;
use std::io;
use std::sync::Arc;

use snakepit_keys::{Key, KeyId, KeyStore};
use snakepit_machine::{ListItems, Sealed, Value};
use snakepit_proto::events;

use crate::failure::{Failure, invalid_data};

/// Decrypts values with the keys that this node has.
#[derive(Clone, Debug)]
pub(crate) struct Decryptor(pub Arc<KeyStore>);

impl Decryptor {
    /// Decrypts a value, or returns it unchanged if it isn't sealed. `aad` comes from [`variable_aad`] or
    /// [`program_aad`].
    pub(crate) fn open<'a>(&self, aad: &[u8], value: &'a Value) -> Result<Cow<'a, Value>, Failure> {
        let Value::Sealed(sealed) = value else {
            return Ok(Cow::Borrowed(value));
        };
        let plain = self.decrypt_sealed(aad, sealed)?;
        let value = events::decode_value(&plain).map_err(damaged)?;
        Ok(Cow::Owned(value))
    }

    /// Returns the JSON text of each list item, decrypting it if necessary.
    pub(crate) fn decrypt_items(
        &self,
        session_id: &str,
        name: &str,
        items: ListItems,
    ) -> Result<Vec<String>, Failure> {
        let aad = item_aad(session_id, name);
        let mut texts = items.json;
        for item in items.sealed {
            let plain = self.decrypt_sealed(&aad, &item)?;
            texts.push(String::from_utf8(plain).map_err(invalid_data)?);
        }
        Ok(texts)
    }

    fn decrypt_sealed(&self, aad: &[u8], sealed: &Sealed) -> Result<Vec<u8>, Failure> {
        let plain = self.key(&sealed.key_id)?.open(aad, &sealed.data);
        plain.map_err(damaged)
    }

    fn key(&self, key_id: &str) -> Result<Arc<Key>, Failure> {
        let id: KeyId = key_id.parse().map_err(damaged)?;
        self.0.get(&id).ok_or_else(|| {
            Failure::Refused(format!(
                "the value is sealed with key {id}, which is not on this node: the key was destroyed, or has not arrived yet; hint: retry, unless the subject was erased"
            ))
        })
    }
}

/// The error for a value that fails to decrypt.
pub(crate) fn damaged(error: impl Display) -> Failure {
    Failure::Storage(io::Error::new(
        io::ErrorKind::InvalidData,
        format!("a sealed value cannot be decrypted: {error}"),
    ))
}

/// The associated data (AAD) for a variable's values. It ensures that a ciphertext only decrypts as a value of that
/// variable.
pub(crate) fn variable_aad(session_id: &str, name: &str) -> Vec<u8> {
    aad("variable", session_id, name)
}

/// The associated data for a list's items.
pub(crate) fn item_aad(session_id: &str, name: &str) -> Vec<u8> {
    aad("item", session_id, name)
}

/// The associated data for a program's content.
pub(crate) fn program_aad(session_id: &str, program_id: &str) -> Vec<u8> {
    aad("program", session_id, program_id)
}

fn aad(kind: &str, session_id: &str, name: &str) -> Vec<u8> {
    let mut aad = kind.as_bytes().to_vec();
    for part in [session_id, name] {
        aad.extend_from_slice(&(part.len() as u64).to_le_bytes());
        aad.extend_from_slice(part.as_bytes());
    }
    aad
}
