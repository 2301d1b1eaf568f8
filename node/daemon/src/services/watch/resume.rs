//! Determines where a resumed watch continues, and refuses one that has seen changes which a restore has undone.

use snakepit_machine::Payload;
use snakepit_proto::bridge::WatchVariablesRequest;
use snakepit_storage::StateStore;
use snakepit_storage::lineage::Beginning;
use snakepit_storage::restore::restores_before;

use crate::failure::Failure;
use crate::replica::events::event_at;

/// How far a client's log index may be ahead of the last index that this node knows from the same history.
const CLIENT_INDEX_LEAD_MAX: u64 = 10_000_000;

/// The position after which a resumed watch continues.
pub(super) fn resume_position(
    state: &StateStore,
    request: &WatchVariablesRequest,
) -> Result<u64, Failure> {
    let end = state.head().position;
    // After a restore, the same position may belong to a different event.
    let known_index = match request.after_position {
        0 => request.after_index,
        _ => request.known_index,
    };
    let last_shared_position = last_shared_position(state, known_index)?;
    if last_shared_position.is_some_and(|last_shared_position| {
        request.after_position > last_shared_position || last_shared_position == 0
    }) {
        return Err(restored_error());
    }
    if request.after_position > end {
        return Err(Failure::Invalid(format!(
            "after_position is {}, but the log ends at {end}; hint: use the position of an update from this cluster",
            request.after_position
        )));
    }
    if request.after_position > 0 {
        return Ok(request.after_position);
    }
    // Find the last event at or before the given log index.
    let position_at_index = state.last_where(0, |_, index| index <= request.after_index)?;
    let position_at_index = position_at_index.min(end);
    // The client's read may have seen events that a restore discarded.
    if position_at_index < end
        && let Payload::ClusterRestored(body) = event_at(state, position_at_index + 1)?.payload
        && body.left_out > 0
    {
        return Err(restored_error());
    }
    Ok(position_at_index)
}

/// The client saw log index `index`, possibly before the cluster was restored. Returns the position of the last event
/// that the client's log and this one certainly share, which is 0 if the client's log is unknown here. Returns `None`
/// if there has been no restore since the client saw that index, or if `index` is 0.
fn last_shared_position(state: &StateStore, index: u64) -> Result<Option<u64>, Failure> {
    let applied = state.head().applied.map_or(0, |last| last.index);
    let restores = restores_before(index);
    if index == 0 || (restores == 0 && restores_before(applied) == 0) {
        return Ok(None);
    }
    let history = state.history()?;
    // The log is divided into periods: one begins when the cluster is created, and another with each restore.
    let beginnings = history.map_or(&[][..], |history| &history.beginnings);
    let has_same_restore_count = |first: &Beginning| restores_before(first.index) == restores;
    let Some(period) = beginnings.iter().position(has_same_restore_count) else {
        return Ok(Some(0));
    };
    let period_end = beginnings.get(period + 1).map(|next| next.position - 1);
    let last_index = match period_end {
        Some(period_end) if restores > 0 => event_at(state, period_end)?.raft_index,
        _ => applied,
    };
    // The same backup may have been restored twice. Each restore starts at a random log index, far from any other, so
    // the client's index only falls within this range if it comes from the same restore.
    let indexes = beginnings[period].index..=last_index + CLIENT_INDEX_LEAD_MAX;
    Ok(match restores == 0 || indexes.contains(&index) {
        true => period_end,
        false => Some(0),
    })
}

fn restored_error() -> Failure {
    Failure::Refused(
        "the cluster was restored to an earlier point in time, and changes that this watch has seen were \
         undone; hint: read the variables again, and start a new watch"
            .into(),
    )
}
