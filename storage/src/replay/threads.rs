//! A replay with two threads: one checks events, the other applies the checked events.

use std::collections::BTreeSet;
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::thread;

use super::{Replay, ReplayError, ReplayedRows, check_next};
use crate::codec::StoredEvent;
use crate::codec::meta::ChainMeta;
use crate::tree::Hash;

/// Maximum number of checked batches that wait to be applied.
const WAITING_BATCHES_MAX: usize = 8;

/// The chain and the tree at a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VerifiedHead {
    /// The position.
    pub position: u64,
    /// Hash of the event there.
    pub chain_head: [u8; 32],
    /// Root of the tree of the events up to there.
    pub root: Hash,
}

impl VerifiedHead {
    pub(crate) fn of(chain: &ChainMeta) -> Self {
        Self {
            position: chain.position,
            chain_head: chain.hash,
            root: chain.tree.root(),
        }
    }
}

/// The result of a replay.
#[derive(Debug)]
pub struct Replayed {
    /// The chain at the requested positions, as far as events were checked.
    pub checked: Vec<VerifiedHead>,
    /// The replay after the last event, or the first error.
    pub end: Result<Replay, ReplayError>,
}

/// Replay batches of events, from the first event until `next` returns `None` or an event is wrong. The result
/// contains the chain at `positions`. Blocks: this thread checks events, another one applies them.
pub fn in_threads(next: impl FnMut() -> Option<Vec<StoredEvent>>, positions: &[u64]) -> Replayed {
    continue_in_threads(Replay::new(), next, positions, |_, _| {})
}

/// Like [`in_threads`], after the events of a replay. `observe` gets each event, and the rows after it.
pub fn continue_in_threads(
    Replay { mut chain, rows }: Replay,
    mut next: impl FnMut() -> Option<Vec<StoredEvent>>,
    positions: &[u64],
    observe: impl FnMut(&StoredEvent, &ReplayedRows) + Send,
) -> Replayed {
    let positions = &BTreeSet::from_iter(positions.iter().copied());
    let mut checked = Vec::new();
    if chain.position > 0 {
        checked.push(VerifiedHead::of(&chain));
    }
    let (check_result, apply_result) = thread::scope(|scope| {
        let (sender, receiver) = mpsc::sync_channel(WAITING_BATCHES_MAX);
        let apply_thread = scope.spawn(move || apply_all(rows, receiver, observe));
        let check_result = check_all(&mut next, positions, &mut chain, &mut checked, sender);
        let apply_result = apply_thread.join().unwrap_or_else(|panic| {
            std::panic::resume_unwind(panic);
        });
        (check_result, apply_result)
    });
    // An event is checked before it is applied. So one that cannot be applied comes before one that fails the check.
    let end = apply_result.and_then(|rows| check_result.map(|()| Replay { chain, rows }));
    Replayed { checked, end }
}

fn check_all(
    next: &mut impl FnMut() -> Option<Vec<StoredEvent>>,
    positions: &BTreeSet<u64>,
    chain: &mut ChainMeta,
    checked: &mut Vec<VerifiedHead>,
    sender: SyncSender<Vec<StoredEvent>>,
) -> Result<(), ReplayError> {
    while let Some(mut batch) = next() {
        let mut check_result = Ok(());
        let mut valid_events = 0;
        for stored in &batch {
            check_result = check_next(chain, stored);
            if check_result.is_err() {
                break;
            }
            chain.push(stored, |_, _| {});
            valid_events += 1;
            if positions.contains(&stored.position) {
                checked.push(VerifiedHead::of(chain));
            }
        }
        batch.truncate(valid_events);
        // The receiver stops at an earlier event that cannot be applied.
        if sender.send(batch).is_err() {
            return Ok(());
        }
        check_result?;
    }
    Ok(())
}

fn apply_all(
    mut rows: ReplayedRows,
    receiver: Receiver<Vec<StoredEvent>>,
    mut observe: impl FnMut(&StoredEvent, &ReplayedRows),
) -> Result<ReplayedRows, ReplayError> {
    for stored in receiver.into_iter().flatten() {
        rows.feed(&stored)?;
        observe(&stored, &rows);
    }
    Ok(rows)
}
