//! Repairs the log at startup, after the state was replaced.

use std::sync::Arc;

use snakepit_storage::{LogStorage as _, StateStorage as _};

use crate::StartError;
use crate::runtime::{LogBackend, StateBackend};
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
