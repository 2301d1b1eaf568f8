//! Errors. Codecs return [`CodecError`]. The traits return [`io::Error`] with the kind `InvalidData` for damaged
//! bytes and `Unsupported` for an unknown format.

use std::io;

/// End of every message about damage: how to recover. All nodes can report the same damage after a bug, so no hint may
/// lead to the loss of the last copy.
pub const DAMAGE_HINT: &str = "hint: keep the data directory, and put back any files that were removed; if the other \
     nodes are healthy, replace this node with `snakepit cluster replace`; if they report the same error, restore a backup, \
     or after an upgrade, run the release that worked before";

/// What to do with a format that this build cannot read.
pub(crate) fn version_hint(version: u32, supported: u32) -> &'static str {
    if version < supported {
        "hint: run the release that wrote it; nothing is lost"
    } else {
        "hint: run the release that wrote it, or a newer one"
    }
}

/// Bytes could not be decoded, or must not be encoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// The bytes are not what was written.
    #[error("{what} is damaged: {reason}; {DAMAGE_HINT}")]
    Damaged {
        /// What was read: `entry 17`, `row Session("a")`.
        what: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The bytes have a format version that this build does not support.
    #[error(
        "{what} has format version {version}, but this build supports {supported}; {}",
        version_hint(*.version, *.supported)
    )]
    UnknownVersion {
        /// What was read.
        what: String,
        /// Its version.
        version: u32,
        /// The newest version that this build reads.
        supported: u32,
    },
    /// More bytes than the format allows.
    #[error("{what} has {bytes} bytes, the limit is {bytes_max}; hint: send less at once")]
    TooLarge {
        /// What was read or was to be written.
        what: String,
        /// Its size.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
}

impl CodecError {
    pub(crate) fn damaged(what: impl Into<String>, reason: impl Into<String>) -> Self {
        Self::Damaged {
            what: what.into(),
            reason: reason.into(),
        }
    }

    pub(crate) fn unknown_version<V: Into<u32>>(
        what: impl Into<String>,
        version: V,
        supported: V,
    ) -> Self {
        Self::UnknownVersion {
            what: what.into(),
            version: version.into(),
            supported: supported.into(),
        }
    }

    /// Replace the name of what was read with a more precise one, such as `entry 17`.
    #[must_use]
    pub(crate) fn with_name(mut self, name: impl Into<String>) -> Self {
        match &mut self {
            Self::Damaged { what, .. }
            | Self::UnknownVersion { what, .. }
            | Self::TooLarge { what, .. } => *what = name.into(),
        }
        self
    }
}

impl From<CodecError> for io::Error {
    fn from(error: CodecError) -> Self {
        let kind = match &error {
            CodecError::Damaged { .. } => io::ErrorKind::InvalidData,
            CodecError::UnknownVersion { .. } => io::ErrorKind::Unsupported,
            CodecError::TooLarge { .. } => io::ErrorKind::InvalidInput,
        };
        Self::new(kind, error)
    }
}

/// Convert a RocksDB error; corruption becomes `InvalidData`. `action` names what failed.
pub(crate) fn rocksdb_error(action: &str) -> impl FnOnce(rocksdb::Error) -> io::Error + '_ {
    move |error| {
        let damaged = error.kind() == rocksdb::ErrorKind::Corruption;
        let (kind, hint) = if damaged {
            (io::ErrorKind::InvalidData, format!("; {DAMAGE_HINT}"))
        } else {
            (io::ErrorKind::Other, String::new())
        };
        io::Error::new(kind, format!("cannot {action}: {error}{hint}"))
    }
}

/// An error for damage outside a codec.
pub(crate) fn damaged(message: impl std::fmt::Display) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("{message}; {DAMAGE_HINT}"),
    )
}

/// An error for a request that cannot be fulfilled as it is.
pub(crate) fn invalid_input(message: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, message.to_string())
}

/// An error for rows that cannot be read.
pub(crate) fn rows_error(error: snakepit_machine::RowsError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
