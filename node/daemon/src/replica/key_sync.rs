//! Keeps the keys of this node up to date with the subjects: copies missing ones, and destroys those of erased subjects.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use snakepit_keys::KeyId;
use snakepit_machine::Payload;
use snakepit_proto::events;
use snakepit_storage::StateStore;
use tokio_util::sync::CancellationToken;

use super::completeness::Lack;
use super::subjects::Subjects;
use crate::failure::{Failure, invalid_data};
use crate::locks::Locked as _;
use crate::peers::KEYS_PER_REQUEST_MAX;

/// Time after which unused keys are searched for, even if no subject has changed.
const FULL_CHECK_INTERVAL: Duration = Duration::from_secs(600);
/// Time after which the members are asked again for keys that none of them had.
const LOST_INTERVAL: Duration = Duration::from_secs(5);
/// A key that belongs to no subject is destroyed after this time, because the creation of its subject has failed.
const UNUSED_KEY_AGE_MAX: Duration = Duration::from_secs(3_600);
/// Number of subjects that are read at once.
const ROWS_PER_READ: usize = 1_024;
/// Maximum number and size of the events that are searched for new subjects. Beyond them, all subjects are read.
const EVENTS_MAX: usize = 4_096;
const EVENT_BYTES_MAX: usize = 8 << 20;

impl Subjects {
    /// Keep the keys of this node up to date with the subjects, until `stop`.
    pub(crate) async fn run_key_sync(self: Arc<Self>, stop: CancellationToken) {
        // The position of the last change of a subject that was checked, and until when this check is enough.
        let mut settled: Option<(u64, Instant)> = None;
        // The leaving members for which the files were read, and when.
        let mut reread = (Vec::new(), Instant::now());
        // The position of the last event at the previous check.
        let mut seen = 0;
        while let Some(index) = self.replica.completeness.next_check(&stop).await {
            let leaving = self.replica.completeness.leaving_members();
            if leaving.iter().any(|id| !reread.0.contains(id))
                || reread.1.elapsed() > FULL_CHECK_INTERVAL
            {
                let keys = self.replica.keys.clone();
                let repaired = tokio::task::spawn_blocking(move || keys.repair()).await;
                if let Err(error) = repaired.map_err(io::Error::other).flatten() {
                    tracing::error!(%error, "the key files cannot be repaired");
                    continue;
                }
                reread = (leaving, Instant::now());
            }
            let head = self.replica.state.head();
            let position = head.subjects_position;
            let after = std::mem::replace(&mut seen, head.position);
            if let Some((at, _)) = &mut settled
                && *at != position
                && self.has_new_keys(after, position).await
            {
                *at = position;
            }
            let is_settled =
                settled.is_some_and(|(at, until)| at == position && Instant::now() < until);
            let may_have_returned = self.replica.completeness.missing().lost_keys > 0
                && self.replica.completeness.members_change();
            if is_settled && !may_have_returned {
                self.replica
                    .completeness
                    .update(|completeness| completeness.keys.index = index);
                continue;
            }
            settled = None;
            match self.sync_keys().await {
                Ok(lack) => {
                    let time = if lack.lost == 0 {
                        FULL_CHECK_INTERVAL
                    } else {
                        LOST_INTERVAL
                    };
                    if self
                        .replica
                        .completeness
                        .update(|completeness| completeness.keys.settle(lack, index))
                    {
                        settled = Some((position, Instant::now() + time));
                    }
                }
                Err(failure) => tracing::error!(?failure, "subject keys cannot be checked"),
            }
        }
    }

    /// Whether the events after a position have only added subjects whose keys are here. That is the usual change, and
    /// it needs no look at the other subjects.
    async fn has_new_keys(&self, after: u64, through: u64) -> bool {
        let read = self
            .replica
            .read_blocking(move |state| added_keys(state, after, through));
        let is_here = |id: &String| {
            id.parse::<KeyId>()
                .is_ok_and(|id| self.replica.keys.get(&id).is_some())
        };
        matches!(read.await, Ok(Some(ids)) if ids.iter().all(is_here))
    }

    /// Destroy the keys of erased subjects, and copy missing keys from other nodes. Returns what is still missing.
    pub(super) async fn sync_keys(&self) -> Result<Lack, Failure> {
        let missing = self.destroy_erased_keys().await?;
        let mut lack = Lack {
            missing: missing.len() as u64,
            ..Lack::default()
        };
        for batch in missing.chunks(KEYS_PER_REQUEST_MAX) {
            self.replica.completeness.update(|completeness| {
                completeness.keys.missing = lack.missing;
                completeness.keys.lost = completeness.keys.lost.min(lack.missing);
            });
            let lost = self
                .replica
                .sealer()
                .copy_keys(batch.to_vec(), &mut lack.unasked)
                .await?;
            lack.missing -= (batch.len() - lost) as u64;
        }
        lack.lost = lack.missing;
        Ok(lack)
    }

    /// Destroy the keys of erased subjects, and those that have had no subject for long. Returns the missing keys.
    pub(crate) async fn destroy_erased_keys(&self) -> Result<Vec<KeyId>, Failure> {
        let mut used = BTreeSet::new();
        let mut last_name: Option<String> = None;
        loop {
            let after_name = last_name.clone();
            let rows = self
                .replica
                .read_blocking(move |state| {
                    state.with_view(|view| view.list_subjects(after_name.as_deref(), ROWS_PER_READ))
                })
                .await?;
            let is_last_read = rows.len() < ROWS_PER_READ;
            last_name = rows.last().map(|row| row.name.clone());
            for row in rows {
                let Ok(id) = row.key_id.parse::<KeyId>() else {
                    continue;
                };
                if row.erased_ms == 0 {
                    used.insert(id);
                } else if self.replica.keys.destroy(&id)? {
                    tracing::info!(subject = row.name, key = %id, "a key was destroyed");
                }
            }
            if is_last_read {
                break;
            }
        }
        let mut unused = self.replica.keys.list();
        unused.retain(|id| !used.remove(id));
        for id in self.expired_keys(unused) {
            self.replica.keys.destroy(&id)?;
        }
        Ok(used.into_iter().collect())
    }

    /// The keys that have belonged to no subject for [`UNUSED_KEY_AGE_MAX`]. Empty if this node may lack the latest
    /// rows: a key may belong to a new subject, and this may be its last copy.
    fn expired_keys(&self, unused: Vec<KeyId>) -> Vec<KeyId> {
        let mut unused_since = self.unused_keys.locked();
        if !self.replica.leader_confirmed() {
            unused_since.clear();
            return Vec::new();
        }
        unused_since.retain(|id, _| unused.contains(id));
        unused
            .into_iter()
            .filter(|id| {
                let since = unused_since.entry(id.clone()).or_insert_with(Instant::now);
                since.elapsed() > UNUSED_KEY_AGE_MAX
            })
            .collect()
    }
}

/// The key ids of the subjects that were added after a position, up to the change of a subject at `through`. `None` if a
/// subject was erased, or if the events are too many or too old.
fn added_keys(state: &StateStore, after: u64, through: u64) -> io::Result<Option<Vec<String>>> {
    if after < state.last_moved()? {
        return Ok(None);
    }
    let mut ids = Vec::new();
    for stored in state.session_events("", after + 1, EVENTS_MAX, EVENT_BYTES_MAX)? {
        match events::decode(&stored.bytes).map_err(invalid_data)?.payload {
            Payload::SubjectPut(subject) => ids.push(subject.key_id),
            Payload::SubjectErased(_) => break,
            _ => {}
        }
        if stored.position == through {
            return Ok(Some(ids));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use snakepit_machine::{Body, Command, EraseSubject, Limits, Origin, Proposal, PutSubject};
    use snakepit_storage::{ApplyEntry, EntryId, EntryPayload, StateStorage as _};

    use super::*;

    #[test]
    fn only_added_subjects_spare_the_full_check() {
        let dir = tempfile::tempdir().unwrap();
        let state = StateStore::open(dir.path()).unwrap();
        let put = |name: &str| {
            let (name, key_id) = (name.to_owned(), name.repeat(32));
            Body::PutSubject(PutSubject { name, key_id })
        };
        let erase = Body::EraseSubject(EraseSubject { name: "a".into() });
        let commands = [put("a"), put("b"), erase, put("c")].map(|body| Command {
            origin: Origin::default(),
            body,
        });
        let payload = EntryPayload::Proposal(Proposal {
            time_ms: 1_000,
            version: 1,
            limits: Limits::default(),
            commands: commands.into(),
        });
        let id = EntryId { term: 1, index: 1 };
        state.apply(vec![ApplyEntry { id, payload }]).unwrap();
        let added = |after, through| added_keys(&state, after, through).unwrap();
        assert_eq!(added(0, 2), Some(vec!["a".repeat(32), "b".repeat(32)]));
        assert_eq!((added(1, 3), added(1, 4)), (None, None));
        assert_eq!(added(3, 4), Some(vec!["c".repeat(32)]));
    }
}
