//! Keys of subjects. The data in the sessions of a subject is encrypted before it is logged. After the key is
//! destroyed, the data cannot be read. Each node stores keys in separate files, never in the log, the rows or a
//! snapshot.

mod key;
mod store;

pub use self::key::{Key, KeyId, OpenError};
pub use self::store::{KeyStore, destroy};
