//! Reads this node's event log: single events, a session's events backwards, and new events as they are applied.

use std::io;
use std::sync::Arc;

use snakepit_machine::Event;
use snakepit_storage::{StateStore, StoredEvent};

use super::Replica;
use crate::failure::{Failure, invalid_data};
use crate::tasks;

/// Limits on one read when searching backwards. They are small, because the target is usually recent.
const SEARCH_EVENTS: usize = 64;
const SEARCH_BYTES: usize = 1 << 20;
/// Limits on one batch of new events.
const TAIL_EVENTS: usize = 1_024;
const TAIL_BYTES: usize = 4 << 20;

pub(crate) fn decode_event(stored: &StoredEvent) -> io::Result<Event> {
    snakepit_proto::events::decode(&stored.bytes).map_err(invalid_data)
}

/// Reads and decodes the event at a position.
pub(crate) fn event_at(state: &StateStore, position: u64) -> io::Result<Event> {
    decode_event(&state.event(position)?)
}

/// Like [`event_at`], but only for small cached events, which are cheaper to read than to hand to a blocking thread.
pub(crate) fn cached_event_at(state: &StateStore, position: u64) -> Option<Event> {
    decode_event(&state.cached_event(position)?).ok()
}

/// Searches a session's events backwards from `position`, and returns the first one that matches.
pub(crate) fn find_last_event(
    state: &StateStore,
    session_id: &str,
    mut position: u64,
    mut is_wanted: impl FnMut(&Event) -> bool,
) -> io::Result<Option<Event>> {
    loop {
        // Once events have been dropped, reading ahead could hit the archive even though the target is local.
        let limit = match (1..position).contains(&state.dropped()) {
            true => 1,
            false => SEARCH_EVENTS,
        };
        let stored = state.session_events_back(session_id, position, limit, SEARCH_BYTES)?;
        if stored.is_empty() {
            return Ok(None);
        }
        for event in stored {
            position = event.position - 1;
            let event = decode_event(&event)?;
            if is_wanted(&event) {
                return Ok(Some(event));
            }
        }
    }
}

/// Receives new events from [`tail`].
pub(crate) trait Subscriber: Send + Sync + 'static {
    /// Handles the next batch, on a blocking thread.
    fn receive(&self, state: &StateStore, events: &[StoredEvent]) -> Result<(), Failure>;

    /// Called whenever the tail has caught up. After an error, the tail has skipped the remaining events instead.
    /// Returns whether to keep tailing.
    fn caught_up(&self, result: Result<(), Failure>) -> bool;

    /// Called when no more events will arrive. Must wake all waiters.
    fn stop(&self);
}

/// Spawns a task that passes every event after the current end of the log to a subscriber, in order. Each subscriber
/// has its own task, so a slow one can't delay the others. While it runs, entries are applied as soon as they are
/// committed.
pub(crate) fn tail(replica: Arc<Replica>, subscriber: Arc<impl Subscriber>) {
    let (mut applied, mut position) =
        (replica.group.applied_index(), replica.state.head().position);
    tasks::spawn(async move {
        let _demand = applied.follow();
        loop {
            let (end, mut result) = (replica.state.head().position, Ok(()));
            while position < end {
                let subscriber = subscriber.clone();
                let read = replica.read_blocking(move |state| {
                    let events = state.events(position + 1, TAIL_EVENTS, TAIL_BYTES)?;
                    subscriber.receive(state, &events)?;
                    Ok(events.last().map_or(end, |event| event.position))
                });
                match read.await {
                    Ok(last) => position = last,
                    Err(failure) => (position, result) = (end, Err(failure)),
                }
            }
            if !subscriber.caught_up(result) {
                return;
            }
            if applied.changed().await.is_err() {
                return subscriber.stop();
            }
        }
    });
}
