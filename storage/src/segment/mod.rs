//! Segments: files with archived events, which were moved out of the state. The log contains an event for each
//! segment, with the Merkle root and the chain hash at its end, which prove its content.
//!
//! ```text
//! archive/events-<first>-<last>.segment     complete: synced, renamed into place, checked
//! archive/events-<first>-<last>-<hash>.segment   the same, if a segment of another history has that name
//! archive/events-<first>.segment.….tmp      being written or received; removed at a later start
//! ```
//!
//! The folder may be a link to another disk. Several nodes may share it, because all of them write the same bytes.
//!
//! Backups have segments too, with the same writer and reader. There, each can have an index file.

mod file;
mod folder;
mod gap;
mod index;
mod remote;
mod writer;

#[cfg(test)]
mod tests;

pub(crate) use self::file::{SegmentFile, SegmentId};
pub(crate) use self::folder::SegmentFolder;
pub use self::gap::{Gap, Loss};
pub(crate) use self::index::{IndexContent, IndexFile};
pub use self::index::{IndexName, Points};
pub(crate) use self::remote::{Remote, is_missing};
pub use self::remote::{is_lost, is_unreachable};
pub(crate) use self::writer::SegmentWriter;
