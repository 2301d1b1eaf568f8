//! Keeps the keys of this node up to date with the subjects: copies missing ones, and destroys those of erased subjects.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio_util::sync::CancellationToken;

use super::completeness::Lack;
use super::subjects::Subjects;
use crate::failure::Failure;
use crate::locks::Locked as _;
use crate::peers::KEYS_PER_REQUEST_MAX;
use crate::subject_keys::KeyId;

/// Time after which unused keys are searched for, even if no subject has changed.
const FULL_CHECK_INTERVAL: Duration = Duration::from_secs(600);
/// Time after which the members are asked again for keys that none of them had.
const LOST_INTERVAL: Duration = Duration::from_secs(5);
/// A key that belongs to no subject is destroyed after this time, because the creation of its subject has failed.
const UNUSED_KEY_AGE_MAX: Duration = Duration::from_secs(3_600);
/// Number of subjects that are read at once.
const ROWS_PER_READ: usize = 1_024;

impl Subjects {
    /// Keep the keys of this node up to date with the subjects, until `stop`.
    pub(crate) async fn run_key_sync(self: Arc<Self>, stop: CancellationToken) {
        // The position of the last change of a subject that was checked, and until when this check is enough.
        let mut settled: Option<(u64, Instant)> = None;
        // The leaving members for which the files were read, and when.
        let mut reread = (Vec::new(), Instant::now());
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
            let position = self.replica.state.head().subjects_position;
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
