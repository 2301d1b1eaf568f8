//! Counts what is kept in epochs, and deleted one epoch at a time.

use serde::{Deserialize, Serialize};

/// Epochs of stored answers or of ended jobs. Only the current one and the one before it are stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kept {
    /// The current epoch, from 0.
    pub epoch: u64,
    /// Number of answers or jobs in the current epoch.
    pub count: u64,
    /// Time of its first one, milliseconds since 1970.
    pub began_ms: u64,
}
