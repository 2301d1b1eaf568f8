//! Repairs that a node makes when it starts, after a power cut or with a damaged snapshot.

use std::sync::Arc;

use openraft::async_runtime::WatchReceiver as _;
use snakepit_storage::{LogStorage as _, StateStorage as _};

use crate::StartError;
use crate::runtime::{self, LogBackend, StateBackend};
use crate::store::Raft;
use crate::store::log::wait_until_flushed;

/// If the state was replaced by that of another node, the log may end with entries that were never committed, and that
/// the state contradicts. The state covers all earlier entries, so none of them is needed.
pub(crate) async fn cut_wrong_log(
    log: &Arc<LogBackend>,
    store: &Arc<StateBackend>,
) -> Result<(), StartError> {
    let Some(applied) = store.applied()?.last else {
        return Ok(());
    };
    let entries = log.entries(applied.index..=applied.index, 0)?;
    match entries.first() {
        Some(entry) if entry.id != applied => {
            let (first_wrong, (_, last)) = (entry.id, log.bounds()?);
            tracing::warn!(
                ?applied,
                ?first_wrong,
                ?last,
                "the end of the log was never committed; removing it"
            );
            Ok(wait_until_flushed(|done| log.truncate_after(None, done)).await?)
        }
        _ => Ok(()),
    }
}

/// After a power cut, the state may be ahead of the log: an entry is applied as soon as a quorum has it on disk, so the
/// state may reach this disk first. openraft then treats the missing entries as purged, and needs a snapshot that
/// covers them.
pub(crate) async fn cover_missing_log(
    log: &Arc<LogBackend>,
    store: &Arc<StateBackend>,
) -> Result<(), StartError> {
    let (_, last) = log.bounds()?;
    if store.applied()?.last > last {
        tracing::warn!("the log ends before the state; taking a snapshot");
        let store = store.clone();
        runtime::blocking(move || store.build_snapshot()).await?;
    }
    Ok(())
}

/// A snapshot that ends before the log begins is useless to a follower: the entries between them are missing. This
/// happens if the newest snapshot is damaged and an older one is used.
pub(crate) async fn replace_short_snapshot(raft: &Raft) -> Result<(), StartError> {
    let is_short = {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.snapshot < metrics.purged
    };
    if is_short {
        tracing::warn!("the latest snapshot ends before the log begins; taking a new one");
        let result = raft.trigger().snapshot().await;
        result.map_err(|fatal| StartError::Raft(fatal.to_string()))?;
    }
    Ok(())
}
