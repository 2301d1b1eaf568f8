//! Encryption keys for subjects. Data in a subject's sessions is encrypted before it is logged, so destroying the key
//! makes that data unreadable (crypto-shredding). Each node stores keys in separate files, never in the log, the rows
//! or a snapshot.

mod key;
mod store;

pub use self::key::{Key, KeyId, OpenError};
pub use self::store::{KeyStore, destroy};
