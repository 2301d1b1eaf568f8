//! The cursor file of `snakepit log tail`: the position and the hash of the last event that was printed.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use serde::{Deserialize, Serialize};
use snakepit_client::{EventQuery, StoredEvent};
use snakepit_evidence::resume::parse_hash;
use snakepit_proto::hex;
use snakepit_report::file;
use snakepit_report::terminal::sync_output;

use crate::output::print;
use crate::{Error, Result, failed};

#[derive(Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Cursor {
    /// 0 until an event has been printed.
    position: u64,
    hash: String,
    /// The time that `--since` stood for, until an event has been printed.
    #[serde(skip_serializing_if = "Option::is_none")]
    since_ms: Option<u64>,
    /// The size of the output after that event, if it is a file.
    #[serde(skip_serializing_if = "Option::is_none")]
    output_bytes: Option<u64>,
}

/// Make the query and the output continue where the previous run stopped, if there was one.
pub(super) fn resume(path: &Path, query: &mut EventQuery) -> Result {
    let mut cursor = load(path)?;
    // Evaluated again, a relative time such as `1h` would skip what has happened during a longer pause.
    if cursor.position == 0 {
        let since_ms = query
            .filter
            .since_ms
            .min(cursor.since_ms.unwrap_or(u64::MAX));
        query.filter.since_ms = since_ms;
        cursor.since_ms = (since_ms > 0).then_some(since_ms);
        // If the file can't be written, fail before printing events that each restart would print again.
        write(path, &cursor)?;
    } else {
        query.filter.since_ms = 0;
        query.from = cursor.position.saturating_add(1);
        query.previous_hash = parse_hash(&cursor.hash).ok_or_else(|| not_a_cursor(path))?;
    }
    // A crash or a full disk can leave half a line, which would swallow the next event. A service usually may not read
    // its output file, so only the size can tell.
    let output_bytes = sync_output().map_err(Error::failed)?;
    if output_bytes.is_some_and(|bytes| bytes > 0) && output_bytes != cursor.output_bytes {
        print("\n")?;
    }
    Ok(())
}

/// Record that an event was printed.
pub(super) fn save(path: &Path, last: &StoredEvent) -> Result {
    // After a power failure, the cursor must not be ahead of an output file.
    let output_bytes = sync_output().map_err(Error::failed)?;
    let cursor = Cursor {
        position: last.position,
        hash: hex(&last.hash),
        since_ms: None,
        output_bytes,
    };
    write(path, &cursor)
}

/// A missing or empty file is a new cursor.
fn load(path: &Path) -> Result<Cursor> {
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        read => read.map_err(Error::file("read", path))?,
    };
    if bytes.is_empty() {
        return Ok(Cursor::default());
    }
    serde_json::from_slice(&bytes).map_err(|_| not_a_cursor(path))
}

fn write(path: &Path, cursor: &Cursor) -> Result {
    file::write(path, format!("{}\n", serde_json::json!(cursor)).as_bytes())
}

fn not_a_cursor(path: &Path) -> Error {
    failed!("{} is not a cursor", path.display()).hint("use a different file, or remove this one")
}
