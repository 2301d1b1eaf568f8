//! Backups: a folder with copies of the event log. Each backup adds the events since the one before.
//!
//! ```text
//! events-403534-4fccbaa6.segment                    events from this position on, in the format of archived segments
//! 2026-12-22T02-00-07Z-412345-4fccbaa6.json         the manifest of this file, written last
//! events-403534-4fccbaa6.412345-9120-<digest>.index its index, which the leader adds; see `IndexName`
//! ```
//!
//! The folder may be a bucket, or a mounted object store. So files are created, written once and read, but never renamed, extended
//! or locked. A file without a complete manifest belongs to a run that still writes it or was interrupted.
//!
//! Hashes link the files, not names. So a damaged file is repaired by writing another one with the same events.
//!
//! `snakepit backup` and the leader's [`Uploader`] write the same files, through a [`Run`].

mod bases;
mod file;
mod folder;
mod later;
mod manifest;
mod manual;
mod owner;
mod reader;
mod repair;
mod run;
mod timeline;
mod uploader;
mod writer;

use std::io;

pub use self::folder::{Defect, Folder, Rereading, is_backup};
pub(crate) use self::later::Branch;
pub use self::manifest::Manifest;
pub use self::manual::{BackupOutcome, BackupRequest};
pub use self::owner::Takeover;
pub use self::reader::Backup;
pub use self::run::{Events, Original, Run};
pub(crate) use self::timeline::last_restore;
pub use self::uploader::{Leader, Round, Uploader};
pub use self::writer::{BackupRun, BackupWriter};
use crate::file_store::is_outage;
pub use crate::segment::{Gap, IndexName, Loss, Points};

/// An error for a file that is missing or damaged.
fn unusable(path: &str, reason: impl std::fmt::Display) -> io::Error {
    let message = format!(
        "{path} is missing or damaged: {reason}; hint: if the cluster is still running, `snakepit backup` repairs the \
         folder; if not, get this file from another copy of the folder, or choose an earlier manifest from `snakepit \
         backup --list`"
    );
    io::Error::new(io::ErrorKind::InvalidData, message)
}

/// Like [`unusable`], unless the store is at fault, or the file only belongs to another user.
fn unreadable(path: &str) -> impl FnOnce(io::Error) -> io::Error {
    move |error| match error.kind() {
        _ if is_outage(&error) => error,
        io::ErrorKind::PermissionDenied => {
            let message = format!(
                "cannot read {path}: {error}; hint: run this as the user who made the backup, or as root; for a node, give the folder to its user with `chown -R`"
            );
            io::Error::new(error.kind(), message)
        }
        _ => unusable(path, error),
    }
}

#[cfg(test)]
mod tests;
#[cfg(test)]
mod uploader_tests;
