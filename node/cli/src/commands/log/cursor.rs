//! The cursor file of `snakepit log tail`: the position and the hash of the last event that was printed.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use serde::{Deserialize, Serialize};
use snakepit_client::StoredEvent;
use snakepit_evidence::resume::parse_hash;
use snakepit_proto::hex;
use snakepit_report::file;
use snakepit_report::terminal::sync_output;

use crate::{Error, Result, failed};

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Cursor {
    position: u64,
    hash: String,
}

/// The saved position and hash; `None` if the file is missing or empty.
pub(super) fn load(path: &Path) -> Result<Option<(u64, Vec<u8>)>> {
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        read => read.map_err(Error::file("read", path))?,
    };
    if bytes.is_empty() {
        // If the file can't be written, fail before printing events that each restart would print again.
        return file::write(path, b"").map(|()| None);
    }
    let cursor = serde_json::from_slice::<Cursor>(&bytes).ok();
    let cursor = cursor.and_then(|it| Some((it.position, parse_hash(&it.hash)?)));
    cursor.map(Some).ok_or_else(|| {
        failed!("{} is not a cursor", path.display())
            .hint("use a different file, or remove this one")
    })
}

/// Record that an event was printed.
pub(super) fn save(path: &Path, last: &StoredEvent) -> Result {
    // After a power failure, the cursor must not be ahead of an output file.
    sync_output().map_err(Error::failed)?;
    let cursor = Cursor {
        position: last.position,
        hash: hex(&last.hash),
    };
    file::write(path, format!("{}\n", serde_json::json!(cursor)).as_bytes())
}
