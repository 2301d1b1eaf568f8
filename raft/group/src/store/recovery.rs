//! Compares the log with the state at startup.

use std::io;
use std::sync::Arc;

use snakepit_storage::codec::payload;
use snakepit_storage::error::DAMAGE_HINT;
use snakepit_storage::{EntryPayload, LogStorage as _, StateStorage as _};

use crate::StartError;
use crate::runtime::{LogBackend, StateBackend};
use crate::store::log::wait_until_flushed;

/// Check that the state or its snapshot has all entries that were purged from the log.
pub(crate) fn check_state_reaches_log(log: &LogBackend, store: &StateBackend) -> io::Result<()> {
    let snapshot = store.current_snapshot()?.and_then(|it| it.state.last);
    match log.bounds()?.0 {
        Some(purged) if store.applied()?.last.max(snapshot) < Some(purged) => {
            let message = format!(
                "the raft log begins after {purged}, but the state and its snapshots end earlier; {DAMAGE_HINT}"
            );
            Err(io::Error::new(io::ErrorKind::InvalidData, message))
        }
        _ => Ok(()),
    }
}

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

/// The time of the first command in the log of a node that has applied no event; otherwise 0. A crash can leave a node like
/// that, and it must not mistake its cluster for a new one, which has no outage to make up for.
pub(crate) fn unapplied_since_ms(log: &LogBackend, store: &StateBackend) -> io::Result<u64> {
    let (0, (_, Some(last))) = (store.time_ms(), log.bounds()?) else {
        return Ok(0);
    };
    let first = store.applied()?.last.map_or(0, |id| id.index + 1);
    for index in first..=last.index {
        for entry in log.entries(index..=index, 0)? {
            if let Ok(EntryPayload::Proposal(proposal)) = payload::decode(&entry.payload)
                && !proposal.commands.is_empty()
            {
                return Ok(proposal.time_ms);
            }
        }
    }
    Ok(0)
}
