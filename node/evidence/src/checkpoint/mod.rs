//! Signed heads of the log's Merkle tree, in the format C2SP tlog-checkpoint: a signed note with an Ed25519 signature.
//!
//! <https://c2sp.org/tlog-checkpoint>, <https://c2sp.org/signed-note>

mod file;
mod key;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use snakepit_storage::tree::Hash;

pub use file::read_checkpoint;
pub(crate) use file::read_note;
pub use key::{KeyError, SigningKey, VerifyingKey};

/// The origin of a checkpoint, which identifies the log of a cluster.
pub fn origin(cluster_id: &str) -> String {
    format!("snakepit/{cluster_id}")
}

/// Separates the text of a note from its signatures.
const SEPARATOR: &str = "\n\n";
/// Prefix of a signature line.
const SIGNATURE_PREFIX: &str = "\u{2014} ";

/// The head of a log's Merkle tree at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// Identifies the log.
    pub origin: String,
    /// Number of events in the tree.
    pub size: u64,
    /// Root of the tree.
    pub root: Hash,
}

/// Why a note is not accepted as a signed checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoteError {
    /// The text is not a signed checkpoint.
    #[error("it is not a signed checkpoint: {0}")]
    Malformed(&'static str),
    /// There is no signature of this key.
    #[error("it is not signed by this key")]
    Unsigned,
    /// The signature of this key does not match the text.
    #[error("its signature is invalid: the checkpoint was changed or forged")]
    Forged,
}

impl Checkpoint {
    /// Sign the checkpoint. Returns the signed note.
    pub fn sign(&self, key: &SigningKey) -> String {
        sign_note(&self.to_text(), key)
    }

    /// Read a checkpoint without checking its signatures.
    pub fn unverified(note: &str) -> Result<Self, NoteError> {
        Self::parse(note.split_once(SEPARATOR).map_or(note, |(text, _)| text))
    }

    /// Verify that `key` signed a note, and return its checkpoint. Signatures of other keys are ignored.
    pub fn open(note: &str, key: &VerifyingKey) -> Result<Self, NoteError> {
        let (text, signatures) = note
            .split_once(SEPARATOR)
            .ok_or(NoteError::Malformed("it has no signatures"))?;
        let text = format!("{text}\n");
        let mut lines = signatures.split_terminator('\n').peekable();
        if !signatures.ends_with('\n') || lines.peek().is_none() {
            return Err(NoteError::Malformed(
                "it does not end with a signature line",
            ));
        }
        let mut is_signed = false;
        for line in lines {
            let (name, signature) = line
                .strip_prefix(SIGNATURE_PREFIX)
                .and_then(|line| line.split_once(' '))
                .ok_or(NoteError::Malformed(
                    "a line after the text is not a signature",
                ))?;
            let signature = STANDARD
                .decode(signature)
                .map_err(|_| NoteError::Malformed("a signature is not base64"))?;
            let Some((id, signature)) = signature.split_first_chunk::<4>() else {
                return Err(NoteError::Malformed("a signature is too short"));
            };
            if name != key.name() || *id != key.id() {
                continue;
            }
            let signature = signature.try_into().map_err(|_| NoteError::Forged)?;
            if !key.verifies(&text, signature) {
                return Err(NoteError::Forged);
            }
            is_signed = true;
        }
        if !is_signed {
            return Err(NoteError::Unsigned);
        }
        Self::parse(&text)
    }

    fn to_text(&self) -> String {
        format!(
            "{}\n{}\n{}\n",
            self.origin,
            self.size,
            STANDARD.encode(self.root)
        )
    }

    fn parse(text: &str) -> Result<Self, NoteError> {
        let lines: Vec<_> = text.split_terminator('\n').collect();
        let [origin, size, root] = lines[..] else {
            return Err(NoteError::Malformed("it does not have three lines"));
        };
        let is_decimal = size.bytes().all(|digit| digit.is_ascii_digit())
            && (size == "0" || !size.starts_with('0'));
        let size = is_decimal.then(|| size.parse().ok()).flatten();
        let root = STANDARD
            .decode(root)
            .ok()
            .and_then(|root| root.try_into().ok());
        match (origin, size, root) {
            ("", _, _) => Err(NoteError::Malformed("it does not name a log")),
            (_, None, _) => Err(NoteError::Malformed("its size is not a number")),
            (_, _, None) => Err(NoteError::Malformed("its root is not a hash")),
            (origin, Some(size), Some(root)) => Ok(Self {
                origin: origin.to_owned(),
                size,
                root,
            }),
        }
    }
}

/// Sign a text that ends with a newline. Returns the signed note.
pub(crate) fn sign_note(text: &str, key: &SigningKey) -> String {
    let verifying = key.verifying();
    let mut signature = verifying.id().to_vec();
    signature.extend_from_slice(&key.sign(text));
    format!(
        "{text}\n{SIGNATURE_PREFIX}{} {}\n",
        verifying.name(),
        STANDARD.encode(signature)
    )
}

#[cfg(test)]
mod tests;
