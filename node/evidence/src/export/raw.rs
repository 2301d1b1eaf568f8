//! Stored events as delimited protobuf messages.

use std::io::Write as _;
use std::path::Path;

use futures_util::StreamExt as _;
use prost::Message as _;
use snakepit_report::file::NewFile;
use snakepit_report::{Error, Result};

use crate::source::Events;

/// Write events to a file, and return their number.
pub async fn write_raw(mut events: Events, path: &Path) -> Result<u64> {
    let cannot_write = || Error::file("write", path);
    let mut out = NewFile::create(path).map_err(cannot_write())?;
    let mut count = 0_u64;
    while let Some(stored) = events.next().await {
        let bytes = stored?.encode_length_delimited_to_vec();
        out.write_all(&bytes).map_err(cannot_write())?;
        count += 1;
    }
    out.finish().map_err(cannot_write())?;
    Ok(count)
}
