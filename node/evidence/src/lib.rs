//! Text and JSON forms, filters and signed checkpoints of the event log.
//!
//! | Module | |
//! |---|---|
//! | `event`, `payload` | events as table rows and as JSON |
//! | `selection`, `newest`, `filter`, `log` | which events to read, and where |
//! | `journal` | what the events say about a tool call |
//! | `checkpoint` | signed heads of the log's Merkle tree |
//! | `format` | hashes, times and durations as text |
//! | `terminal` | the only way to standard output and standard error |
//!
//! docs/evidence-format.md defines all formats that a verifier reads.

pub mod checkpoint;
pub mod event;
pub mod filter;
pub mod format;
pub mod journal;
pub mod log;
pub mod newest;
mod payload;
pub mod selection;
pub mod terminal;

pub use payload::{change_json, list_change_text, value_json};
