//! Entries that are committed but not applied yet.

use std::io;

use openraft::storage::{ApplyResponder, EntryResponder};
use snakepit_storage::codec::payload;
use snakepit_storage::{ApplyEntry, EntryPayload};

use crate::store::convert;
use crate::types::{Payload, TypeConfig};

/// Maximum number of entries in one write.
const ENTRIES_MAX: usize = 256;
/// Size in bytes at which a write accepts no more entries. Each write counts as progress, so a node that works
/// through a backlog on a busy machine doesn't look stalled.
const BYTES_MAX: usize = 1 << 20;

/// Entries in the order of the log.
#[derive(Default)]
pub(super) struct Pending {
    entries: Vec<EntryResponder<TypeConfig>>,
    pub(super) bytes: usize,
    /// The entry that is treated as empty; 0 for none.
    pub(super) skipped: u64,
    /// Whether a client waits for one of the entries.
    pub(super) has_responder: bool,
    /// Whether a timer is running that will apply the entries.
    pub(super) has_timer: bool,
}

/// Decoded entries, and the channels for their outcomes.
pub(super) struct Batch {
    pub(super) entries: Vec<ApplyEntry>,
    pub(super) responders: Vec<Option<ApplyResponder<TypeConfig>>>,
    pub(super) bytes: usize,
}

/// An entry that cannot be applied stops the node. The error names the entry, so that an operator can skip it.
pub(super) fn apply_error(first: u64, last: u64, error: &io::Error) -> io::Error {
    let entries = match first == last {
        true => format!("entry {first}"),
        false => format!("one of the entries {first} to {last}"),
    };
    io::Error::new(
        error.kind(),
        format!("{entries} cannot be applied: {error}"),
    )
}

impl Pending {
    pub(super) fn push(&mut self, entry: EntryResponder<TypeConfig>) {
        if let Payload::Normal(proposal) = &entry.0.payload {
            self.bytes += proposal.0.len();
        }
        self.has_responder |= entry.1.is_some();
        self.entries.push(entry);
    }

    pub(super) fn is_full(&self) -> bool {
        self.entries.len() >= ENTRIES_MAX || self.bytes >= BYTES_MAX
    }

    /// Take and decode all entries.
    pub(super) fn take(&mut self) -> io::Result<Batch> {
        self.has_responder = false;
        let mut batch = Batch {
            entries: Vec::with_capacity(self.entries.len()),
            responders: Vec::with_capacity(self.entries.len()),
            bytes: std::mem::take(&mut self.bytes),
        };
        for (entry, responder) in self.entries.drain(..) {
            let is_skipped = self.skipped != 0 && entry.log_id.index() == self.skipped;
            if is_skipped {
                tracing::error!(
                    entry = self.skipped,
                    "skipping an entry because of raft.skip_entry"
                );
            }
            let payload = match entry.payload {
                Payload::Normal(_) if is_skipped => EntryPayload::Blank,
                Payload::Blank => EntryPayload::Blank,
                Payload::Normal(proposal) => {
                    let index = entry.log_id.index();
                    payload::decode(&proposal.0)
                        .map_err(|error| apply_error(index, index, &error.into()))?
                }
                Payload::Membership(membership) => {
                    EntryPayload::Membership(convert::membership_record(&membership))
                }
            };
            batch.entries.push(ApplyEntry {
                id: convert::entry_id(&entry.log_id),
                payload,
            });
            batch.responders.push(responder);
        }
        Ok(batch)
    }
}
