//! Turns a stream of events into batches for a replay, which runs in blocking threads.

use futures_util::StreamExt as _;
use futures_util::stream::ReadyChunks;
use snakepit_report::Error;
use snakepit_storage::StoredEvent;
use tokio::runtime::Handle;

use crate::source::{Events, for_replay};

/// Maximum number of events in a batch.
const BATCH_EVENTS: usize = 256;

/// The events before the first error. Waiting for a batch blocks the thread.
pub(crate) struct Batches {
    chunks: ReadyChunks<Events>,
    runtime: Handle,
    /// Why the events have ended early.
    pub error: Option<Error>,
}

impl Batches {
    /// Must be called inside a runtime.
    pub(crate) fn new(events: Events) -> Self {
        Self {
            chunks: events.ready_chunks(BATCH_EVENTS),
            runtime: Handle::current(),
            error: None,
        }
    }
}

impl Iterator for Batches {
    type Item = Vec<StoredEvent>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.error.is_some() {
            return None;
        }
        let chunk = self.runtime.block_on(self.chunks.next())?;
        let mut batch = Vec::with_capacity(chunk.len());
        for event in chunk {
            match event.and_then(for_replay) {
                Ok(event) => batch.push(event),
                Err(error) => {
                    self.error = Some(error);
                    break;
                }
            }
        }
        Some(batch)
    }
}
