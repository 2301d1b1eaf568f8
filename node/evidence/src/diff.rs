//! The two states of a diff over all sessions. Few sessions change in a short time, so only those are replayed.

use std::collections::BTreeMap;

use futures_util::TryStreamExt as _;
use snakepit_client::{EventQuery, Moment};
use snakepit_machine::Payload;
use snakepit_report::notes::Progress;
use snakepit_report::{Error, Notes, Result};
use snakepit_storage::ReplayedRows;

use crate::source::{LogSource, decode, for_replay};
use crate::state::{PastState, state_at};

/// Maximum number of sessions that are replayed one by one. Their ids are kept in memory.
const SESSIONS_MAX: usize = 100_000;
/// The cost of requesting a session's events, in events.
const REQUEST_COST: u64 = 50;
/// Reading this many events is quick enough not to ask the archive for a base.
const QUICK_EVENTS: u64 = 50_000;

/// The states at two moments. They may omit sessions that are the same at both.
pub async fn states_to_compare(
    source: &LogSource,
    [from, to]: [Moment; 2],
    notes: Notes,
) -> Result<[PastState; 2]> {
    // A session's old events may be unavailable, while a base still has its state. The full replay reports other errors.
    if let Ok(Some(states)) = replay_changed(source, [from, to], notes).await {
        return Ok(states);
    }
    let before = state_at(source, None, from, notes).await?;
    Ok([before, state_at(source, None, to, notes).await?])
}

/// Replay the sessions that have changed between two moments; `None` if a full replay is cheaper, or if a session
/// lacks events.
async fn replay_changed(
    source: &LogSource,
    [from, to]: [Moment; 2],
    notes: Notes,
) -> Result<Option<[PastState; 2]>> {
    let end = match source {
        LogSource::Node(state, _) => state.head().position,
        _ => source.tree_head(0).await?.size,
    };
    let from = position_at(source, from, end).await?;
    let to = position_at(source, to, end).await?;
    let Some(sessions) = changed_sessions(source, from.min(to), from.max(to), notes).await? else {
        return Ok(None);
    };
    let (mut before, mut after) = (ReplayedRows::without_jobs(), ReplayedRows::without_jobs());
    let (mut progress, mut count) = (Progress::new(notes), 0);
    for id in sessions {
        // This limit excludes nothing. Nodes recognize a diff by it, so that its many access records displace no others.
        let query = EventQuery::range(1, from.max(to)).with_limit(from.max(to));
        let mut events = source.events(query.in_session(&id))?;
        let mut revision = 0;
        while let Some(stored) = events.try_next().await? {
            let stored = for_replay(stored)?;
            let mut fed = None;
            for (rows, last) in [(&mut before, from), (&mut after, to)] {
                if stored.position <= last {
                    fed = Some(rows.feed(&stored).map_err(Error::failed)?);
                }
            }
            // One session's events have no hash chain, so only their revisions can show a gap.
            if let Some(event) = fed.filter(|event| event.session_id == id) {
                let is_first = matches!(event.payload, Payload::SessionCreated(_));
                if !is_first && event.revision != revision + 1 {
                    return Ok(None);
                }
                revision = event.revision;
            }
            count += 1;
            progress.events("replayed", count, 0);
        }
    }
    Ok(Some([PastState::of(before)?, PastState::of(after)?]))
}

/// The position of a moment's last event, in a log that ends at `end`.
async fn position_at(source: &LogSource, moment: Moment, end: u64) -> Result<u64> {
    let position = match moment {
        Moment::Now => end,
        Moment::Position(position) => position,
        Moment::TimeMs(time_ms) => {
            let mut later = EventQuery::range(1, end).with_limit(1);
            later.filter.since_ms = time_ms.saturating_add(1);
            let first = source.events(later)?.try_next().await?;
            first.map_or(end, |event| event.position - 1)
        }
    };
    Ok(position.min(end))
}

/// The sessions whose contents the events after `low` and up to `high` change; `None` if a full replay is cheaper.
async fn changed_sessions(
    source: &LogSource,
    low: u64,
    high: u64,
    notes: Notes,
) -> Result<Option<Vec<String>>> {
    if low == high {
        return Ok(Some(Vec::new()));
    }
    if !beats_full_replay(source, high - low, [low, high]).await {
        return Ok(None);
    }
    let (mut costs, mut progress) = (BTreeMap::new(), Progress::new(notes));
    let mut events = source.events(EventQuery::range(low + 1, high))?;
    while let Some(stored) = events.try_next().await? {
        progress.events("searched", stored.position - low, high - low);
        let event = decode(&stored)?;
        if changes_contents(&event.payload) {
            // A revision counts the events of its session.
            costs.insert(event.session_id, REQUEST_COST + event.revision);
        }
        if costs.len() > SESSIONS_MAX {
            return Ok(None);
        }
    }
    let is_cheaper = beats_full_replay(source, costs.values().sum(), [low, high]).await;
    Ok(is_cheaper.then(|| costs.into_keys().collect()))
}

fn changes_contents(payload: &Payload) -> bool {
    let begins_or_ends = matches!(
        payload,
        Payload::SessionCreated(_) | Payload::SessionDeleted(_) | Payload::SessionExpired(_)
    );
    begins_or_ends || !payload.variables().is_empty()
}

/// Whether reading this many events is worth it, compared with replaying up to both positions from their bases. The
/// search and the sessions' replays may each cost half of that.
async fn beats_full_replay(source: &LogSource, events: u64, positions: [u64; 2]) -> bool {
    if events <= QUICK_EVENTS {
        return true;
    }
    let bases = source.bases().await.unwrap_or_default();
    let [first, second] = positions.map(|position| {
        let base = bases.iter().rfind(|base| base.position <= position);
        position - base.map_or(0, |base| base.position)
    });
    events <= (first + second) / 2
}
