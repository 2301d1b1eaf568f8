//! How commands and nodes report errors, warnings and progress to the user.
//!
//! | Module | |
//! |---|---|
//! | `error` | a message, a hint, and a kind that the CLI maps to an exit code |
//! | `notes` | warnings and progress, passed to the caller's callback |
//! | `terminal` | all writes to standard output and standard error, with control characters escaped |
//! | `format` | hashes, sizes, times and durations as text |
//! | `times` | times and durations from text |
//! | `file` | output files |

mod error;
pub mod file;
pub mod format;
pub mod notes;
pub mod terminal;
pub mod times;

pub use error::{Error, Kind, Result};
pub use notes::Notes;
