//! Reads, shows, verifies and exports the event log.
//!
//! | Module | |
//! |---|---|
//! | `event`, `payload` | events as table rows and as JSON, and the search for a value |
//! | `selection`, `newest`, `filter`, `job_tools`, `log`, `session_calls` | which events to read, and where |
//! | `source`, `batches` | events of a running cluster, a stopped node or a backup |
//! | `bases` | states from which a replay can begin |
//! | `journal`, `writes`, `state`, `diff` | what the events say about a tool call, a variable, or a moment |
//! | `verify`, `export` | replays that are compared with the nodes, and files for auditors |
//! | `receipt` | the events of one session with their proofs |
//! | `removal` | what readers say about removed history |
//! | `resume` | checks that a reader continues the history that it has read |
//! | `checkpoint` | signed heads of the log's Merkle tree |
//!
//! proto/evidence-format.md defines all formats that a verifier reads.

pub mod bases;
mod batches;
pub mod checkpoint;
pub mod diff;
pub mod event;
pub mod export;
pub mod filter;
mod job_tools;
pub mod journal;
pub mod log;
pub mod newest;
mod payload;
pub mod receipt;
pub mod removal;
#[cfg(test)]
mod removal_tests;
pub mod resume;
#[cfg(test)]
mod scale_tests;
pub mod selection;
mod session_calls;
pub mod source;
pub mod state;
pub mod verify;
pub mod writes;

pub use payload::values::inflated_start;
pub use payload::{ValueSearch, list_change_text, value_json};
