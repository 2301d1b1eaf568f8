//! Implements openraft's state machine with a [`StateStorage`].

mod pending;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::{FutureExt, Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use snakepit_machine::Limits;
use snakepit_storage::{EntryPayload, SnapshotRef, StateStorage};
use tokio::sync::{Mutex, watch};

use self::pending::{Pending, apply_error};
use crate::disk::Writes;
use crate::read::applied::{AppliedIndex, ApplyDemand};
use crate::runtime;
use crate::store::convert;
use crate::store::job_index::JobIndex;
use crate::types::{Applied, LogId, Snapshot, SnapshotMeta, StoredMembership, TypeConfig};

/// Entries up to this total size are applied on the current thread, if the store is ready. They are a few hundred small
/// commands at most, which take a millisecond or two. Switching to another thread and back costs more than applying a
/// few commands.
const APPLY_AT_ONCE_BYTES_MAX: usize = 64 << 10;

/// Maximum total size of delayed entries. Applying them takes some tens of milliseconds, and a new caller has to wait
/// for that.
const DELAYED_BYTES_MAX: usize = 512 << 10;

/// Counter of writes to the state, with a label for the way they were made.
const APPLIES: &str = "snakepit_state_applies_total";

/// The state machine; cheap to clone. Entries that no caller waits for are delayed and applied together. This costs
/// little more than applying a single entry, and leaves a follower more processor time for the requests that the leader
/// waits for.
pub struct State<S> {
    shared: Arc<Shared<S>>,
}

struct Shared<S> {
    store: Arc<S>,
    applied: watch::Sender<u64>,
    demand: Arc<ApplyDemand>,
    job_index: Arc<JobIndex>,
    lag_max: Duration,
    writes: Writes,
    /// Held while entries are applied.
    pending: Mutex<Pending>,
    /// Why delayed entries could not be applied. Raft does not receive this error.
    failure: OnceLock<String>,
    /// The term and the limits of the last proposal that was applied since the start.
    last_limits: std::sync::Mutex<Option<(u64, Limits)>>,
}

impl<S> Clone for State<S> {
    fn clone(&self) -> Self {
        Self {
            shared: self.shared.clone(),
        }
    }
}

impl<S: StateStorage> State<S> {
    /// Use `store`. Entries that no caller waits for are applied at most `lag_max` after they are committed.
    pub fn new(store: Arc<S>, lag_max: Duration) -> io::Result<Self> {
        let applied = store.applied()?.last.map_or(0, |id| id.index);
        Ok(Self {
            shared: Arc::new(Shared {
                job_index: JobIndex::follow(&*store)?,
                store,
                applied: watch::Sender::new(applied),
                demand: Arc::default(),
                lag_max,
                writes: Writes::default(),
                pending: Mutex::default(),
                failure: OnceLock::new(),
                last_limits: Default::default(),
            }),
        })
    }

    /// Treat an entry as empty; 0 for none.
    pub(crate) async fn skip(&self, entry: u64) {
        self.shared.pending.lock().await.skipped = entry;
    }

    /// The last applied index.
    pub fn applied_index(&self) -> AppliedIndex {
        AppliedIndex::new(self.shared.applied.subscribe(), self.shared.demand.clone())
    }

    pub(crate) fn job_index(&self) -> Arc<JobIndex> {
        self.shared.job_index.clone()
    }

    pub(crate) fn writes(&self) -> Writes {
        self.shared.writes.clone()
    }

    pub(crate) fn failure(&self) -> Option<&str> {
        self.shared.failure.get().map(String::as_str)
    }

    pub(crate) fn last_limits(&self) -> Option<(u64, Limits)> {
        *runtime::lock(&self.shared.last_limits)
    }

    /// Apply all delayed entries.
    pub(crate) async fn flush(&self) -> io::Result<()> {
        let mut pending = self.shared.pending.lock().await;
        self.apply_pending(&mut pending).await
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&S) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let store = self.shared.store.clone();
        runtime::blocking(move || work(&store)).await
    }

    /// Apply all delayed entries. After a failure, no more entries are applied: the failed ones are no longer in
    /// memory, so later ones would leave a gap.
    async fn apply_pending(&self, pending: &mut Pending) -> io::Result<()> {
        if let Some(failure) = self.failure() {
            return Err(io::Error::other(failure.to_owned()));
        }
        let result = self.apply_batch(pending).await;
        if let Err(error) = &result {
            let _ = self.shared.failure.set(error.to_string());
        }
        result
    }

    async fn apply_batch(&self, pending: &mut Pending) -> io::Result<()> {
        let batch = pending.take()?;
        let indexes = batch.entries.first().zip(batch.entries.last());
        let Some((first, last)) = indexes.map(|(first, last)| (first.id.index, last.id.index))
        else {
            return Ok(());
        };
        for entry in &batch.entries {
            if let EntryPayload::Proposal(proposal) = &entry.payload {
                *runtime::lock(&self.shared.last_limits) = Some((entry.id.term, proposal.limits));
            }
        }
        let with_entries = |error| apply_error(first, last, &error);
        let _write = self.shared.writes.start();
        let mut outcomes = None;
        if batch.bytes <= APPLY_AT_ONCE_BYTES_MAX {
            outcomes = self
                .shared
                .store
                .try_apply(&batch.entries)
                .map_err(with_entries)?;
        }
        let outcomes = match outcomes {
            Some(outcomes) => {
                metrics::counter!(APPLIES, "way" => "at_once").increment(1);
                outcomes
            }
            None => {
                metrics::counter!(APPLIES, "way" => "waiting").increment(1);
                let entries = batch.entries;
                self.blocking(move |store| store.apply(entries))
                    .await
                    .map_err(with_entries)?
            }
        };
        self.shared.applied.send_replace(last);
        for (responder, outcomes) in batch.responders.into_iter().zip(outcomes) {
            if let Some(responder) = responder {
                responder.send(Applied(outcomes));
            }
        }
        Ok(())
    }

    fn may_delay(&self, pending: &Pending) -> bool {
        !self.shared.lag_max.is_zero()
            && !pending.is_full()
            && pending.bytes <= DELAYED_BYTES_MAX
            && !pending.has_responder
            && !self.shared.demand.exists()
            && self.failure().is_none()
    }

    /// Apply the delayed entries when a caller waits for them, or after `lag_max`.
    fn schedule_apply(&self) {
        let state = self.clone();
        runtime::spawn(async move {
            let Shared {
                demand, lag_max, ..
            } = &*state.shared;
            let _ = runtime::timeout(*lag_max, demand.wait()).await;
            let mut pending = state.shared.pending.lock().await;
            pending.has_timer = false;
            // `Group::failed` reports an error.
            let _ = state.apply_pending(&mut pending).await;
        });
    }
}

impl<S: StateStorage> RaftStateMachine<TypeConfig> for State<S> {
    type SnapshotData = SnapshotRef;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        self.flush().await?;
        let state = self.shared.store.applied()?;
        Ok((
            state.last.map(convert::log_id),
            convert::stored_membership(&state)?,
        ))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + Send,
    {
        while let Some(first) = entries.next().await {
            let mut pending = self.shared.pending.lock().await;
            pending.push(first?);
            while !pending.is_full() {
                match entries.next().now_or_never() {
                    Some(Some(next)) => pending.push(next?),
                    Some(None) | None => break,
                }
            }
            if !self.may_delay(&pending) {
                self.apply_pending(&mut pending).await?;
            } else if !std::mem::replace(&mut pending.has_timer, true) {
                self.schedule_apply();
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotRef,
    ) -> io::Result<()> {
        let last_entry = meta.last_log_id.as_ref().map(convert::entry_id);
        if snapshot.state.last != last_entry {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the manifest of the snapshot ends at a different entry than announced",
            ));
        }
        self.flush().await?;
        let job_index = self.job_index();
        self.blocking(move |store| {
            store.install_snapshot(&snapshot.path)?;
            job_index.reload(store)
        })
        .await?;
        self.shared
            .applied
            .send_replace(last_entry.map_or(0, |id| id.index));
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        self.shared
            .store
            .current_snapshot()?
            .map(snapshot)
            .transpose()
    }
}

impl<S: StateStorage> RaftSnapshotBuilder<TypeConfig> for State<S> {
    type SnapshotData = SnapshotRef;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        self.flush().await?;
        self.blocking(|store| store.build_snapshot())
            .await
            .and_then(snapshot)
    }
}

fn snapshot(reference: SnapshotRef) -> io::Result<Snapshot> {
    Ok(Snapshot {
        meta: convert::snapshot_meta(&reference.state)?,
        snapshot: reference,
    })
}
