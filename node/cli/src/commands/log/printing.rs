//! Prints many events. Several threads format them, and the output keeps their order.

use std::num::NonZero;
use std::thread::available_parallelism;

use futures_util::{Stream, StreamExt as _};
use serde::Serialize;
use snakepit_client::StoredEvent;
use snakepit_evidence::source::Events;

use crate::output::columns::{Columns, Rows};
use crate::output::print;
use crate::{Error, Result};

/// Maximum number of events that a thread formats at once.
const CHUNK_EVENTS: usize = 1_024;

/// Lines of JSON.
#[derive(Debug, Default)]
pub(super) struct Lines(Vec<u8>);

impl Lines {
    pub fn print(&self) -> Result {
        print(&String::from_utf8_lossy(&self.0))
    }

    /// Add a line.
    pub fn push(&mut self, value: &impl Serialize) -> Result {
        serde_json::to_writer(&mut self.0, value).map_err(Error::failed)?;
        self.0.push(b'\n');
        Ok(())
    }
}

/// Call `add` for each event, and print the lines that it adds.
///
/// # Errors
///
/// The first error of `add` or of reading the events. Lines before it are printed.
pub(super) async fn json_lines(
    events: Events,
    add: impl Fn(&StoredEvent, &mut Lines) -> Result + Clone + Send + 'static,
) -> Result {
    let mut chunks = format_chunks(events, add);
    while let Some((lines, result)) = chunks.next().await {
        lines.print()?;
        result?;
    }
    Ok(())
}

/// Print a table. `row` returns the row of an event.
///
/// # Errors
///
/// As [`json_lines`].
pub(super) async fn table<const N: usize, E: Send + 'static>(
    titles: [&'static str; N],
    is_wide: bool,
    events: impl Stream<Item = Result<E>> + Send + 'static,
    row: impl Fn(&E) -> Result<[String; N]> + Clone + Send + 'static,
) -> Result {
    let mut columns = Columns::new(titles.to_vec(), is_wide);
    let mut chunks = format_chunks(events, move |event: &E, rows: &mut Rows| {
        rows.push(row(event)?);
        Ok(())
    });
    while let Some((rows, result)) = chunks.next().await {
        columns.add(rows)?;
        if result.is_err() {
            columns.flush()?;
        }
        result?;
    }
    columns.end()
}

/// Maximum number of chunks that are formatted ahead of the output, for each thread.
const CHUNKS_AHEAD: usize = 2;

/// Format events in chunks. Each item is the output of a chunk, with the error that ended the chunk early, if any.
fn format_chunks<E: Send + 'static, T: Default + Send + 'static>(
    events: impl Stream<Item = Result<E>> + Send + 'static,
    add: impl Fn(&E, &mut T) -> Result + Clone + Send + 'static,
) -> impl Stream<Item = (T, Result)> + Unpin {
    let threads = available_parallelism().map_or(1, NonZero::get);
    let chunks = events.ready_chunks(CHUNK_EVENTS).map(move |chunk| {
        let add = add.clone();
        let format = move || {
            let mut output = T::default();
            let mut events = chunk.into_iter();
            let result = events.try_for_each(|event| add(&event?, &mut output));
            (output, result)
        };
        async move {
            let formatted = tokio::task::spawn_blocking(format).await;
            formatted.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
        }
    });
    Box::pin(chunks.buffered(threads * CHUNKS_AHEAD))
}

#[cfg(test)]
mod tests {
    use futures_util::stream;

    use super::*;

    fn event(position: u64) -> Result<StoredEvent> {
        Ok(StoredEvent {
            position,
            ..Default::default()
        })
    }

    #[tokio::test]
    async fn output_is_in_order_and_complete_up_to_an_error() {
        let count = 10 * CHUNK_EVENTS as u64 + 7;
        let readable = (1..=count).map(event);
        let failure = std::iter::once(Err(Error::failed("the disk")));
        let events: Events = Box::pin(stream::iter(
            readable.chain(failure).chain([event(count + 2)]),
        ));
        let add = |stored: &StoredEvent, positions: &mut Vec<u64>| {
            positions.push(stored.position);
            Ok(())
        };
        let chunks: Vec<_> = format_chunks(events, add).collect().await;
        let (last, others) = chunks.split_last().unwrap();
        assert!(others.iter().all(|(_, result)| result.is_ok()));
        assert_eq!(last.1.as_ref().unwrap_err().message, "the disk");
        let positions: Vec<u64> = chunks
            .iter()
            .flat_map(|(positions, _)| positions.clone())
            .collect();
        assert_eq!(positions, (1..=count).collect::<Vec<_>>());
    }

    #[tokio::test]
    async fn output_ends_at_an_event_that_cannot_be_formatted() {
        let events: Events = Box::pin(stream::iter((1..=3 * CHUNK_EVENTS as u64).map(event)));
        let add = |stored: &StoredEvent, positions: &mut Vec<u64>| match stored.position {
            2_000 => Err(Error::failed("unreadable")),
            position => {
                positions.push(position);
                Ok(())
            }
        };
        let mut chunks = format_chunks(events, add);
        assert!(chunks.next().await.unwrap().1.is_ok());
        let (positions, result) = chunks.next().await.unwrap();
        assert_eq!(positions.last(), Some(&1_999));
        assert!(result.is_err());
    }
}
