//! Keys of jobs: [`PREFIX`], one byte for the kind of row, and the fields of the [`RowKey`].
//!
//! Jobs have no columns of their own, so a state without jobs is exactly that of earlier releases. Rows that are soon
//! deleted again share the column of tools. Those that stay share the column of programs, so they do not keep the deleted
//! keys of the others from being compacted.
//!
//! In each column, the bytes have the same order as the [`RowKey`]s. So a range has the same rows on disk and in memory.
//! For this, a text that is followed by more data has no length, but ends with [`END`].

use snakepit_machine::{JobQueue, ReadyKey, RowKey, SerialGuess};

use super::{KeyReader, RowColumn, number};
use crate::error::CodecError;

/// A length that no session id has. So jobs come after all programs and tools.
pub(super) const PREFIX: [u8; 2] = u16::MAX.to_be_bytes();

/// Ends a text. It is lower than any continuation of the text.
const END: [u8; 2] = [0, 0];
/// Stands for a zero byte in such a text.
const ZERO: [u8; 2] = [0, 1];

const OPEN: u8 = 1;
const ENDED: u8 = 2;
const OF_SESSION: u8 = 3;
const READY: u8 = 4;
const TIMER: u8 = 5;
const ATTEMPT: u8 = 6;
const OF_TOOL: u8 = 7;
const PAUSES: u8 = 8;
const SERIAL_GUESS: u8 = 9;
const PACE: u8 = 12;
const STEPS: u8 = 13;
const WAITERS: u8 = 14;
const JOINERS: u8 = 15;
const ASKING: u8 = 16;
const BLOCKED: u8 = 17;
const LAST_DELETION: u8 = 18;
const CONSUMED: u8 = 19;
const SAFE_RUNS: u8 = 20;

/// Enough for most keys, in bytes.
const USUAL_BYTES: usize = 128;

type Key = (RowColumn, Vec<u8>);

fn column_of(kind: u8) -> RowColumn {
    match kind {
        ENDED | OF_SESSION | STEPS | WAITERS | JOINERS | LAST_DELETION | CONSUMED => {
            RowColumn::Programs
        }
        _ => RowColumn::Tools,
    }
}

pub(super) fn open(id: &str, name: &str) -> Key {
    KeyWriter::new(OPEN).text(id).last(name)
}

pub(super) fn ended(id: &str, epoch: u64, name: &str) -> Key {
    KeyWriter::new(ENDED).text(id).number(epoch).last(name)
}

/// The bytes with which the ended jobs of a session begin.
pub(super) fn ended_of(id: &str) -> Key {
    KeyWriter::new(ENDED).text(id).last("")
}

pub(super) fn of_session(id: &str) -> Key {
    KeyWriter::new(OF_SESSION).last(id)
}

pub(super) fn ready(key: &ReadyKey) -> Key {
    KeyWriter::new(READY)
        .text(&key.queue.tool)
        .text(&key.queue.pool)
        .text(&key.queue.principal)
        .number(key.order)
        .text(&key.session_id)
        .last(&key.name)
}

pub(super) fn timer(time_ms: u64, id: &str, name: &str) -> Key {
    KeyWriter::new(TIMER).number(time_ms).text(id).last(name)
}

pub(super) fn attempt(call_id: &str) -> Key {
    KeyWriter::new(ATTEMPT).last(call_id)
}

pub(super) fn of_tool(tool: &str) -> Key {
    KeyWriter::new(OF_TOOL).last(tool)
}

pub(super) fn pauses() -> Key {
    KeyWriter::new(PAUSES).last("")
}

pub(super) fn serial_guess(key: &SerialGuess) -> Key {
    KeyWriter::new(SERIAL_GUESS)
        .text(&key.tool)
        .text(&key.pool)
        .text(&key.session_id)
        .last(&key.name)
}

pub(super) fn pace(tool: &str) -> Key {
    KeyWriter::new(PACE).last(tool)
}

pub(super) fn steps(id: &str, epoch: u64, name: &str) -> Key {
    KeyWriter::new(STEPS).text(id).number(epoch).last(name)
}

pub(super) fn waiters(id: &str, variable: &str) -> Key {
    KeyWriter::new(WAITERS).text(id).last(variable)
}

pub(super) fn joiners(submitted: u64) -> Key {
    KeyWriter::new(JOINERS).number(submitted).last("")
}

pub(super) fn asking(id: &str, name: &str) -> Key {
    KeyWriter::new(ASKING).text(id).last(name)
}

pub(super) fn blocked(id: &str, name: &str) -> Key {
    KeyWriter::new(BLOCKED).text(id).last(name)
}

pub(super) fn last_deletion(id: &str) -> Key {
    KeyWriter::new(LAST_DELETION).last(id)
}

pub(super) fn consumed(id: &str, variable: &str, write: u64) -> Key {
    let variable = KeyWriter::new(CONSUMED).text(id).text(variable);
    variable.number(write).last("")
}

/// The bytes with which the consumed signals of a session begin.
pub(super) fn consumed_of(id: &str) -> Key {
    KeyWriter::new(CONSUMED).text(id).last("")
}

/// The bytes with which the consumed signals of a variable begin.
pub(super) fn consumed_of_variable(id: &str, variable: &str) -> Key {
    KeyWriter::new(CONSUMED).text(id).text(variable).last("")
}

pub(super) fn safe_runs(submitted: u64) -> Key {
    KeyWriter::new(SAFE_RUNS).number(submitted).last("")
}

/// Decode a key that begins with [`PREFIX`].
pub(super) fn decode(column: RowColumn, key: &mut KeyReader<'_>) -> Result<RowKey, CodecError> {
    let [_, _, kind] = key.array()?;
    Ok(match Some(kind).filter(|kind| column_of(*kind) == column) {
        Some(OPEN) => RowKey::Job(inner_text(key)?, key.text()?),
        Some(ENDED) => RowKey::EndedJob(inner_text(key)?, key.number()?, key.text()?),
        Some(OF_SESSION) => RowKey::SessionJobs(key.text()?),
        Some(READY) => RowKey::Ready(Box::new(ReadyKey {
            queue: JobQueue {
                tool: inner_text(key)?,
                pool: inner_text(key)?,
                principal: inner_text(key)?,
            },
            order: key.number()?,
            session_id: inner_text(key)?,
            name: key.text()?,
        })),
        Some(TIMER) => RowKey::JobTimer(key.number()?, inner_text(key)?, key.text()?),
        Some(ATTEMPT) => RowKey::Attempt(key.text()?),
        Some(OF_TOOL) => RowKey::ToolJobs(key.text()?),
        Some(PAUSES) => RowKey::Pauses,
        Some(SERIAL_GUESS) => RowKey::SerialGuess(Box::new(SerialGuess {
            tool: inner_text(key)?,
            pool: inner_text(key)?,
            session_id: inner_text(key)?,
            name: key.text()?,
        })),
        Some(PACE) => RowKey::ToolPace(key.text()?),
        Some(STEPS) => RowKey::JobSteps(inner_text(key)?, key.number()?, key.text()?),
        Some(WAITERS) => RowKey::JobWaiters(inner_text(key)?, key.text()?),
        Some(JOINERS) => RowKey::JobJoiners(key.number()?),
        Some(ASKING) => RowKey::AskingJob(inner_text(key)?, key.text()?),
        Some(BLOCKED) => RowKey::BlockedJob(inner_text(key)?, key.text()?),
        Some(LAST_DELETION) => RowKey::LastDeletion(key.text()?),
        Some(CONSUMED) => RowKey::ConsumedSignal(inner_text(key)?, inner_text(key)?, key.number()?),
        Some(SAFE_RUNS) => RowKey::SafeRuns(key.number()?),
        _ => return Err(key.damaged(format!("{kind} is no kind of row of a job"))),
    })
}

/// Read a text up to its [`END`].
pub(super) fn inner_text(key: &mut KeyReader<'_>) -> Result<String, CodecError> {
    let mut text = String::new();
    loop {
        let bytes = key.rest;
        let length = bytes.iter().position(|byte| *byte == 0);
        let (part, rest) = bytes.split_at(length.ok_or_else(|| key.too_short())?);
        text.push_str(&key.decode_text(part)?);
        key.rest = rest;
        match key.array()? {
            END => return Ok(text),
            ZERO => text.push('\0'),
            _ => return Err(key.damaged("a text has no valid end")),
        }
    }
}

/// Append a text and its [`END`].
pub(super) fn push_text(bytes: &mut Vec<u8>, text: &str) {
    for (index, part) in text.split('\0').enumerate() {
        if index > 0 {
            bytes.extend(ZERO);
        }
        bytes.extend_from_slice(part.as_bytes());
    }
    bytes.extend(END);
}

/// Writes the parts of a key in order.
struct KeyWriter {
    column: RowColumn,
    bytes: Vec<u8>,
}

impl KeyWriter {
    fn new(kind: u8) -> Self {
        let mut bytes = Vec::with_capacity(USUAL_BYTES);
        bytes.extend(PREFIX);
        bytes.push(kind);
        let column = column_of(kind);
        Self { column, bytes }
    }

    fn number(mut self, value: u64) -> Self {
        self.bytes.extend(number(value));
        self
    }

    /// A text that is followed by more data.
    fn text(mut self, text: &str) -> Self {
        push_text(&mut self.bytes, text);
        self
    }

    /// The text at the end of the key.
    fn last(mut self, text: &str) -> Key {
        self.bytes.extend_from_slice(text.as_bytes());
        (self.column, self.bytes)
    }
}
