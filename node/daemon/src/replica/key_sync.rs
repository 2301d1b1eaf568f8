//! Keeps this node's key store in sync with the subjects: copies missing keys, and destroys those of erased subjects.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use snakepit_keys::KeyId;
use snakepit_machine::Payload;
use snakepit_storage::StateStore;
use tokio_util::sync::CancellationToken;

use super::completeness::SyncProgress;
use super::subjects::Subjects;
use crate::failure::Failure;
use crate::locks::Locked as _;
use crate::peers::KEYS_PER_REQUEST_MAX;
use crate::replica::events::decode_event;
use crate::tasks;

/// How often to run a full check, even if no subject has changed.
const FULL_CHECK_INTERVAL: Duration = Duration::from_secs(600);
/// How often to retry fetching keys that no member had.
const LOST_KEY_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// A key without a subject is destroyed after this long, because creating its subject must have failed.
const UNUSED_KEY_AGE_MAX: Duration = Duration::from_secs(3_600);
/// Number of subjects per read.
const ROWS_PER_READ: usize = 1_024;
/// Limits on the events searched for new subjects. Beyond them, all subjects are scanned instead.
const EVENTS_MAX: usize = 4_096;
const EVENT_BYTES_MAX: usize = 8 << 20;

impl Subjects {
    /// Runs the background task that syncs this node's keys with the subjects, until `stop`.
    pub(crate) async fn run_key_sync(self: Arc<Self>, stop: CancellationToken) {
        let tracker = &self.replica.completeness;
        // The position of the last subject change that was checked, and when that check expires.
        let mut last_check: Option<(u64, Instant)> = None;
        // The members that were leaving when the key files were last verified, and when that was.
        let mut last_verification = (Vec::new(), Instant::now());
        // The log's last position at the previous check.
        let mut previous_position = 0;
        while let Some(index) = tracker.next_check(&stop).await {
            let leaving = tracker.leaving_members();
            if leaving.iter().any(|id| !last_verification.0.contains(id))
                || last_verification.1.elapsed() > FULL_CHECK_INTERVAL
            {
                let keys = self.replica.keys.clone();
                let repair_result = tasks::spawn_blocking(move || keys.repair()).await;
                if let Err(error) = repair_result.map_err(io::Error::other).flatten() {
                    tracing::error!(%error, "the key files cannot be repaired");
                    continue;
                }
                last_verification = (leaving, Instant::now());
            }
            let head = self.replica.state.head();
            let position = head.subjects_position;
            let after_position = std::mem::replace(&mut previous_position, head.position);
            if let Some((checked_position, _)) = &mut last_check
                && *checked_position != position
                && self.already_has_new_keys(after_position, position).await
            {
                *checked_position = position;
            }
            let is_check_current = last_check.is_some_and(|(checked_position, until)| {
                checked_position == position && Instant::now() < until
            });
            let may_be_recoverable =
                tracker.missing().lost_keys > 0 && tracker.is_membership_changing();
            if is_check_current && !may_be_recoverable {
                tracker.update(|it| it.keys.index = index);
                continue;
            }
            last_check = None;
            match self.sync_keys().await {
                Ok(progress) => {
                    let valid_for = match progress.lost {
                        0 => FULL_CHECK_INTERVAL,
                        _ => LOST_KEY_RETRY_INTERVAL,
                    };
                    if tracker.update(|it| it.keys.record_attempt(progress, index)) {
                        last_check = Some((position, Instant::now() + valid_for));
                    }
                }
                Err(failure) => tracing::error!(?failure, "subject keys cannot be checked"),
            }
        }
    }

    /// Whether the events in this range only added subjects whose keys are already here. This common case needs no full
    /// scan.
    async fn already_has_new_keys(&self, after: u64, through: u64) -> bool {
        let replica = &self.replica;
        let read = replica.read_blocking(move |state| added_keys(state, after, through));
        let is_local = |id: &String| id.parse().is_ok_and(|id| replica.keys.get(&id).is_some());
        matches!(read.await, Ok(Some(ids)) if ids.iter().all(is_local))
    }

    /// Destroys the keys of erased subjects, and fetches missing keys from other nodes. Returns what is still missing.
    pub(super) async fn sync_keys(&self) -> Result<SyncProgress, Failure> {
        let tracker = &self.replica.completeness;
        let missing = self.destroy_erased_keys().await?;
        let mut progress = SyncProgress {
            missing: missing.len() as u64,
            ..SyncProgress::default()
        };
        for batch in missing.chunks(KEYS_PER_REQUEST_MAX) {
            tracker.update(|it| it.keys.set_missing(progress.missing));
            let unavailable_count = self
                .replica
                .fetch_keys(batch.to_vec(), &mut progress.unresponsive);
            progress.missing -= (batch.len() - unavailable_count.await?) as u64;
        }
        progress.lost = progress.missing;
        Ok(progress)
    }

    /// Destroys the keys of erased subjects, and expired keys without a subject. Returns the ids of missing keys.
    pub(crate) async fn destroy_erased_keys(&self) -> Result<Vec<KeyId>, Failure> {
        let mut needed_ids = BTreeSet::new();
        let mut last_name: Option<String> = None;
        loop {
            let after_name = last_name.clone();
            let read = self.replica.read_view(move |_, rows| {
                Ok(rows.list_subjects(after_name.as_deref(), ROWS_PER_READ)?)
            });
            let rows = read.await?;
            let is_last_read = rows.len() < ROWS_PER_READ;
            last_name = rows.last().map(|row| row.name.clone());
            for row in rows {
                let Ok(id) = row.key_id.parse::<KeyId>() else {
                    continue;
                };
                if row.erased_ms == 0 {
                    needed_ids.insert(id);
                } else if self.replica.keys.destroy(&id)? {
                    tracing::info!(subject = row.name, key = %id, "a key was destroyed");
                }
            }
            if is_last_read {
                break;
            }
        }
        // Split the ids: `unused_ids` keeps the stored keys that no subject needs, and `needed_ids` keeps the needed
        // keys that aren't stored.
        let mut unused_ids = self.replica.keys.list();
        unused_ids.retain(|id| !needed_ids.remove(id));
        for id in self.expired_keys(unused_ids) {
            self.replica.keys.destroy(&id)?;
        }
        Ok(needed_ids.into_iter().collect())
    }

    /// The keys that have had no subject for [`UNUSED_KEY_AGE_MAX`]. Empty if this node's rows may be stale, because a
    /// key might belong to a new subject, and this might be its last copy.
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

/// Returns the key ids of the subjects added after position `after`, up to the subject change at `through`. Returns
/// `None` if a subject was erased, or if the events are too many or already archived.
fn added_keys(
    state: &StateStore,
    after: u64,
    through: u64,
) -> Result<Option<Vec<String>>, Failure> {
    if after < state.last_moved()? {
        return Ok(None);
    }
    let mut ids = Vec::new();
    for stored in state.session_events("", after + 1, EVENTS_MAX, EVENT_BYTES_MAX)? {
        match decode_event(&stored)?.payload {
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
    fn only_added_subjects_skip_the_full_check() {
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
