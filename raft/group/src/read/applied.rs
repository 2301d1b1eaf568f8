//! The last applied log index, and whether a caller is waiting for later entries.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use crate::runtime;
use tokio::sync::{Notify, watch};

/// Time after which a read index is requested again if it has not been applied.
const READ_INDEX_RETRY_AFTER: Duration = Duration::from_millis(500);

/// The node has stopped and applies no more entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the node stopped")]
pub struct Stopped;

/// The last applied log index. A node may delay committed entries and apply several together (`raft.apply_lag_max_ms`).
/// While a caller waits for an index here, entries are applied immediately.
#[derive(Clone, Debug)]
pub struct AppliedIndex {
    index: watch::Receiver<u64>,
    demand: Arc<ApplyDemand>,
}

impl AppliedIndex {
    pub(crate) fn new(index: watch::Receiver<u64>, demand: Arc<ApplyDemand>) -> Self {
        Self { index, demand }
    }

    /// The last applied index; 0 if no entry is applied.
    pub fn get(&self) -> u64 {
        *self.index.borrow()
    }

    /// Wait until an entry is applied. This happens as soon as it is committed.
    pub async fn reach(&mut self, index: u64) -> Result<(), Stopped> {
        if self.get() >= index {
            return Ok(());
        }
        let _guard = self.follow();
        if self.demand.may_be_delayed(index) {
            self.demand.commit_needed.notify_one();
        }
        let result = self.index.wait_for(|applied| *applied >= index).await;
        result.map(|_| ()).map_err(|_| Stopped)
    }

    /// Wait until a read index is applied, and return it. If the leader fails, uncommitted entries may be lost, and the
    /// log may not reach the index for a long time. Therefore the read index is requested again periodically. The
    /// lowest one is sufficient.
    pub(crate) async fn reach_read_index<F: Future<Output = Option<u64>>>(
        &mut self,
        mut index: u64,
        mut request_again: impl FnMut() -> F,
    ) -> Result<u64, Stopped> {
        self.expect_commit(index);
        loop {
            if let Ok(result) = runtime::timeout(READ_INDEX_RETRY_AFTER, self.reach(index)).await {
                return result.map(|()| index);
            }
            index = index.min(request_again().await.unwrap_or(index));
        }
    }

    /// Wait until more entries are applied than at the last call.
    pub async fn changed(&mut self) -> Result<(), Stopped> {
        self.index.changed().await.map_err(|_| Stopped)
    }

    /// Record that this node acknowledges the entries up to `index`. Returns whether the leader must send their commit index
    /// without delay.
    pub(crate) fn acknowledge(&self, index: u64) -> bool {
        if self.demand.exists() {
            return true;
        }
        self.demand.delayable.fetch_max(index, Ordering::SeqCst);
        // A caller that arrived in between hasn't seen the new value.
        self.demand.exists()
    }

    /// Record that the leader has sent this commit index, or knows that this node waits for it.
    pub(crate) fn expect_commit(&self, index: u64) {
        self.demand.expected.fetch_max(index, Ordering::SeqCst);
    }

    /// Wait until a caller needs a commit index that the leader may be delaying. Only one task may wait at a time.
    pub(crate) async fn until_commit_needed(&self) {
        self.demand.commit_needed.notified().await;
    }

    /// Apply all entries as soon as they are committed, until the returned guard is dropped.
    pub fn follow(&self) -> ApplyDemandGuard {
        self.demand.callers.fetch_add(1, Ordering::SeqCst);
        self.demand.increased.notify_one();
        ApplyDemandGuard(self.demand.clone())
    }
}

/// While this exists, entries are applied as soon as they are committed.
#[derive(Debug)]
pub struct ApplyDemandGuard(Arc<ApplyDemand>);

impl Drop for ApplyDemandGuard {
    fn drop(&mut self) {
        self.0.callers.fetch_sub(1, Ordering::SeqCst);
    }
}

/// The number of callers that need entries as soon as they are committed.
#[derive(Debug, Default)]
pub(crate) struct ApplyDemand {
    callers: AtomicUsize,
    /// Notified when the number grows.
    increased: Notify,
    /// The last entry that this node acknowledged while it had no callers.
    delayable: AtomicU64,
    /// The highest commit index that has arrived, or is on its way.
    expected: AtomicU64,
    commit_needed: Notify,
}

impl ApplyDemand {
    /// Whether the leader may believe that nobody here waits for an entry.
    fn may_be_delayed(&self, index: u64) -> bool {
        self.expected.load(Ordering::SeqCst) < index
            && index <= self.delayable.load(Ordering::SeqCst)
    }

    /// Whether there is a caller.
    pub(crate) fn exists(&self) -> bool {
        self.callers.load(Ordering::SeqCst) > 0
    }

    /// Wait until there is a caller. Only one task may wait at a time.
    pub(crate) async fn wait(&self) {
        while !self.exists() {
            self.increased.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[tokio::test]
    async fn a_lost_read_index_is_requested_again_and_the_lowest_one_counts() {
        let (sender, index) = watch::channel(3);
        let mut applied = AppliedIndex::new(index, Arc::default());
        let mut responses = vec![Some(12), None, Some(7)];
        let mut open_sender = Some(sender);
        let result = applied.reach_read_index(10, || {
            let response = responses.pop().flatten();
            if responses.is_empty() {
                // Apply only as much as the lowest response requires.
                open_sender.as_ref().unwrap().send_replace(7);
            }
            ready(response)
        });
        assert_eq!(result.await, Ok(7));
        assert!(responses.is_empty());

        open_sender.take();
        let stopped = applied.reach_read_index(10, || ready(None)).await;
        assert_eq!(stopped, Err(Stopped));
    }
}
