//! One pass over a node's events, which replays them or only checks their hashes.

use snakepit_report::{Error, Result};
use snakepit_storage::replay::{Replayed, VerifiedHead, continue_in_threads};
use snakepit_storage::{Replay, ReplayError, ReplayedRows, StoredEvent};
use tokio::task::{JoinHandle, spawn_blocking};

use super::coverage::Coverage;
use crate::batches::Batches;
use crate::export::unknown_field;
use crate::source::Events;

/// The result of one pass over a node's events.
pub(super) struct Pass {
    pub replayed: Replayed,
    /// The first unknown field.
    pub unknown: Option<String>,
    pub coverage: Coverage,
    pub read_error: Option<Error>,
}

impl Pass {
    /// Let `check` read the batches. It returns the fields `replayed` and `unknown`.
    pub fn over(
        mut batches: Batches,
        check: impl FnOnce(&mut dyn FnMut() -> Option<Vec<StoredEvent>>) -> (Replayed, Option<String>),
    ) -> Self {
        let mut coverage = Coverage::default();
        let (replayed, unknown) = check(&mut || {
            let batch = batches.next()?;
            batch.iter().for_each(|event| coverage.observe(event));
            Some(batch)
        });
        Self {
            replayed,
            unknown,
            coverage,
            read_error: batches.error,
        }
    }
}

/// Replay events. The result includes the hash and the root at `positions`, and the first unknown field.
pub(super) fn replay(
    start: Replay,
    mut next_batch: impl FnMut() -> Option<Vec<StoredEvent>>,
    positions: &[u64],
    observe: impl FnMut(&StoredEvent, &ReplayedRows) + Send,
) -> (Replayed, Option<String>) {
    let (mut unknown, mut rest) = (None, Vec::new());
    let next_known_batch = || {
        let mut batch = unknown.is_none().then(&mut next_batch)??;
        let mut indexed = batch.iter().enumerate();
        let found = indexed.find_map(|(index, event)| Some((index, unknown_field(&event.bytes)?)));
        if let Some((index, field)) = found {
            unknown = Some(format!("in event {}, {field}", batch[index].position));
            rest = batch.split_off(index);
        }
        Some(batch)
    };
    let Replayed {
        mut checked,
        mut end,
    } = continue_in_threads(start, next_known_batch, positions, observe);
    if unknown.is_some() {
        let rest = rest
            .into_iter()
            .chain(std::iter::from_fn(next_batch).flatten());
        end = end.and_then(|replay| check_hashes(replay, rest, positions, &mut checked));
    }
    (Replayed { checked, end }, unknown)
}

/// Like [`replay`], but in another thread, and without applying the events.
pub(super) fn spawn_rehash(start: Replay, events: Events, positions: Vec<u64>) -> JoinHandle<Pass> {
    let batches = Batches::new(events);
    spawn_blocking(move || {
        Pass::over(batches, |next_batch| {
            let mut checked = Vec::from_iter((start.position() > 0).then(|| head_of(&start)));
            let events = std::iter::from_fn(next_batch).flatten();
            let end = check_hashes(start, events, &positions, &mut checked);
            (Replayed { checked, end }, None)
        })
    })
}

fn head_of(replay: &Replay) -> VerifiedHead {
    VerifiedHead {
        position: replay.position(),
        chain_head: replay.chain_head(),
        root: replay.tree_root(),
    }
}

/// Continue the chain and the tree of a replay without applying the events.
fn check_hashes(
    mut replay: Replay,
    events: impl Iterator<Item = StoredEvent>,
    positions: &[u64],
    checked: &mut Vec<VerifiedHead>,
) -> Result<Replay, ReplayError> {
    for event in events {
        replay.skip(&event)?;
        if positions.contains(&event.position) {
            checked.push(head_of(&replay));
        }
    }
    Ok(replay)
}
