//! Keeps this node's key store in sync with the subjects: copies missing keys, and destroys those of erased subjects.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use snakepit_keys::KeyId;
use tokio_util::sync::CancellationToken;

use super::completeness::SyncProgress;
use super::key_ledger::KeyLedger;
use super::subjects::Subjects;
use crate::failure::Failure;
use crate::locks::Locked as _;
use crate::peers::KEYS_PER_REQUEST_MAX;
use crate::tasks;

/// How often to run a full check, even if no subject has changed.
const FULL_CHECK_INTERVAL: Duration = Duration::from_secs(600);
/// How often to retry fetching keys that no member had.
const LOST_KEY_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// A key without a subject is destroyed after this long, because creating its subject must have failed.
const UNUSED_KEY_AGE_MAX: Duration = Duration::from_secs(3_600);

impl Subjects {
    /// Runs the background task that syncs this node's keys with the subjects, until `stop`.
    pub(crate) async fn run_key_sync(self: Arc<Self>, stop: CancellationToken) {
        let tracker = &self.replica.completeness;
        // The keys that the last full check couldn't fetch, and when that check expires.
        let mut last_check: Option<(BTreeSet<KeyId>, Instant)> = None;
        // The members that were leaving when the key files were last verified, and when that was.
        let mut last_verification = (Vec::new(), Instant::now());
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
            let is_check_current = match &last_check {
                Some((lost, until)) if Instant::now() < *until => {
                    let missing = self
                        .with_ledger(|ledger, state, keys| ledger.catch_up(state, keys).cloned());
                    missing.await.is_ok_and(|missing| missing == *lost)
                }
                _ => false,
            };
            let may_be_recoverable =
                tracker.missing().lost_keys > 0 && tracker.is_membership_changing();
            if is_check_current && !may_be_recoverable {
                tracker.update(|it| it.keys.index = index);
                continue;
            }
            last_check = None;
            match self.sync_keys().await {
                Ok((progress, lost)) => {
                    let valid_for = match progress.lost {
                        0 => FULL_CHECK_INTERVAL,
                        _ => LOST_KEY_RETRY_INTERVAL,
                    };
                    if tracker.update(|it| it.keys.record_attempt(progress, index)) {
                        last_check = Some((lost, Instant::now() + valid_for));
                    }
                }
                Err(failure) => tracing::error!(?failure, "subject keys cannot be checked"),
            }
        }
    }

    /// Checks all subjects: destroys erased keys and expired ones without a subject, and fetches missing keys from other
    /// nodes. Returns what is still missing.
    async fn sync_keys(&self) -> Result<(SyncProgress, BTreeSet<KeyId>), Failure> {
        let tracker = &self.replica.completeness;
        let unused = self.with_ledger(KeyLedger::scan).await?;
        for id in self.expired_keys(unused) {
            self.with_ledger(move |_, _, keys| Ok(keys.destroy(&id)?))
                .await?;
        }
        let mut missing = self.missing_keys().await?;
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
        missing.retain(|id| self.replica.keys.get(id).is_none());
        Ok((progress, missing.into_iter().collect()))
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
