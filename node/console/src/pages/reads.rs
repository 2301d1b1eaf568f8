//! What calls had read, and whether somebody else had changed it when they wrote. This explains lost updates.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use snakepit_client::{Client, HistoryEntry};
use snakepit_machine::{CallRead, CallRecord};

use crate::html::Text;
use crate::links;

/// A session, the name of a variable, and a version.
type Key<'a> = (&'a str, &'a str, u64);

/// The versions that calls have read, and the next version of each.
pub(super) struct Versions<'a>(BTreeMap<Key<'a>, Vec<HistoryEntry>>);

fn key(read: &CallRead) -> Key<'_> {
    (&read.session_id, &read.name, read.version)
}

/// The next version of the same variable that the call has read, as after a conflict.
fn next_read<'a>(call: &'a CallRecord, read: &CallRead) -> Option<&'a CallRead> {
    let later = call.reads.iter().filter(|other| {
        other.session_id == read.session_id
            && other.name == read.name
            && other.version > read.version
    });
    later.min_by_key(|other| other.version)
}

impl<'a> Versions<'a> {
    /// A version is missing if its variable was deleted, or if the user may not read it.
    pub async fn of(
        client: &Client,
        reads: impl Iterator<Item = (&'a CallRecord, &'a CallRead)>,
    ) -> Self {
        let reads = reads.flat_map(|(call, read)| [Some(read), next_read(call, read)]);
        let reads: BTreeMap<_, _> = reads.flatten().map(|read| (key(read), read)).collect();
        let lookups = reads.into_iter().map(async |(key, read)| {
            // Calls that ended at different positions share the result, so `get` compares the positions.
            let versions = client.versions_of_read(read, 1, u64::MAX).await;
            (key, versions.unwrap_or_default())
        });
        Self(join_all(lookups).await.into_iter().collect())
    }

    /// A version of the variable of a read, if it was written before a position.
    fn get(&self, read: &'a CallRead, version: u64, before: u64) -> Option<&HistoryEntry> {
        let mut entries = self.0.get(&key(read))?.iter();
        entries.find(|entry| entry.version == version && entry.position < before)
    }

    /// The version that a call has read. The call has ended at this position, so a later version with the same number
    /// belongs to another variable with the same name.
    pub fn seen(&self, read: &'a CallRead, end: u64) -> Option<&HistoryEntry> {
        self.get(read, read.version, end)
    }

    /// A link to the version of a read. It says if somebody else had replaced it before the call wrote at this position,
    /// unless the call has noticed this.
    pub fn link(&self, call: &'a CallRecord, read: &'a CallRead, written: u64) -> Text {
        let (session, name, version) = key(read);
        let link = Text::link(
            format!("{name} v{version}"),
            links::variable(session, name, version),
        );
        // A read of the call's own write, or of a later one, came too late to help.
        let again = next_read(call, read).and_then(|again| self.get(again, again.version, written));
        match self.get(read, version + 1, written) {
            Some(_) if again.is_some_and(|again| again.cause.call_id != call.call_id) => {
                link + " " + Text::dim("(read again)")
            }
            Some(next) if next.cause.call_id != call.call_id => {
                link + " " + Text::bad(format!("(stale: v{} already existed)", next.version))
            }
            _ => link,
        }
    }
}
