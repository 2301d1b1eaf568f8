//! Formats of keys. Rows are read in the byte order of their keys, so numbers are big-endian. An id that is followed by
//! more data begins with its length (u16), so that no two sessions share a prefix. A text at the end has no length, so
//! that keys are sorted by it.
//!
//! | Column | Key |
//! |---|---|
//! | `log` | index of the Raft log entry |
//! | `events` | position |
//! | `event_by_session` | session id with its length, position; the value is the revision |
//! | `session_points` | session id with its length, position |
//! | `event_by_call` | call id with its length, position |
//! | `tree` | level (1 byte), index in the level |
//! | rows | the fields of [`RowKey`], in the column for their type ([`RowColumn`]) |
//!
//! The keys of jobs have their own format, which `jobs.rs` describes. `job_index.rs` has those of their local index.

pub(crate) mod job_index;
mod jobs;

use snakepit_machine::{RowKey, RowPrefix};

use crate::error::CodecError;
use crate::tree::Subtree;

/// Maximum length of an id in a key, in bytes: the length is stored as a u16, and [`CHUNKS`] and jobs have the largest.
const ID_BYTES_MAX: usize = u16::MAX as usize - 1;

/// Keys of chunks begin with this length, which no session id has. So they come after all variables, and lists of variables
/// do not read them.
const CHUNKS: [u8; 2] = u16::MAX.to_be_bytes();

/// Key of [`RowKey::OutageEnd`] in the column of the cluster.
const OUTAGE_END: &str = "/outage_end";
/// Key of [`RowKey::Users`] in the same column.
const USERS: &str = "/users";
/// Key of [`RowKey::TokenLifetimes`] in the same column.
const TOKEN_LIFETIMES: &str = "/token_lifetimes";
/// Key of [`RowKey::Nodes`] in the same column.
const NODES: &str = "/nodes";
/// Key of [`RowKey::Backup`] in the same column.
const BACKUP: &str = "/backup";
/// Key of [`RowKey::Releases`] in the same column.
const RELEASES: &str = "/releases";
/// Keys of the parts of releases begin with this byte, so they come before all pools.
const RELEASE_PARTS: u8 = 0;
/// Keys of extensions begin with the highest time and a byte that no text has, so they come after all deadlines.
const EXTENSIONS: [u8; 9] = [u8::MAX; 9];

macro_rules! row_columns {
    ($($(#[$documentation:meta])* $column:ident = $number:literal, $family:literal;)*) => {
        /// The columns that contain rows, in canonical order.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        pub enum RowColumn {
            $($(#[$documentation])* $column = $number,)*
        }

        impl RowColumn {
            /// All columns, in canonical order.
            pub const ALL: &[Self] = &[$(Self::$column),*];

            /// Name of the RocksDB column family that contains the rows.
            pub(crate) fn family(self) -> &'static str {
                match self {
                    $(Self::$column => $family,)*
                }
            }
        }
    };
}

row_columns! {
    /// The row of the cluster, with an empty key, and single rows that were added later. They are records in `meta`.
    Head = 0, "meta";
    /// Sessions by id.
    Sessions = 1, "sessions";
    /// Variables by session and name, and items of lists.
    Variables = 2, "variables";
    /// Stored answers by session, epoch and request.
    Requests = 3, "requests";
    /// Deadlines by time and session.
    Deadlines = 4, "deadlines";
    /// Programs by session (empty for global programs) and id, and ended jobs.
    Programs = 5, "programs";
    /// Deadlines of global programs by time and id.
    ProgramDeadlines = 6, "program_deadlines";
    /// Registered tools by session and name, and open jobs with their indexes.
    Tools = 7, "tools";
    /// Pools of the cluster by name, and parts of releases.
    Pools = 8, "pools";
    /// Segments of archived events by their first position.
    Segments = 9, "segments";
    /// Subjects by name.
    Subjects = 10, "subjects";
}

/// Encode the key of a row. Returns its column too. Fails if an id has more than 65,534 bytes.
pub(crate) fn row_key(key: &RowKey) -> Result<(RowColumn, Vec<u8>), CodecError> {
    let text = |text: &str| text.as_bytes().to_vec();
    let named = |id: &str, name: &str| after_id(id, &[name.as_bytes()]);
    let deadline = |time_ms: &u64, id: &str| [&number(*time_ms)[..], id.as_bytes()].concat();
    let extension = |id: &str| [&EXTENSIONS[..], id.as_bytes()].concat();
    Ok(match key {
        RowKey::Head => (RowColumn::Head, Vec::new()),
        RowKey::OutageEnd => (RowColumn::Head, text(OUTAGE_END)),
        RowKey::Users => (RowColumn::Head, text(USERS)),
        RowKey::TokenLifetimes => (RowColumn::Head, text(TOKEN_LIFETIMES)),
        RowKey::Nodes => (RowColumn::Head, text(NODES)),
        RowKey::Backup => (RowColumn::Head, text(BACKUP)),
        RowKey::Releases => (RowColumn::Head, text(RELEASES)),
        RowKey::ReleasePart(position) => {
            let key = [&[RELEASE_PARTS][..], &number(*position)].concat();
            (RowColumn::Pools, key)
        }
        RowKey::Session(id) => (RowColumn::Sessions, text(id)),
        RowKey::Variable(id, name) => (RowColumn::Variables, named(id, name)?),
        RowKey::Request(id, epoch, request_id) => {
            (RowColumn::Requests, request(id, *epoch, request_id)?)
        }
        RowKey::Deadline(time_ms, id) => (RowColumn::Deadlines, deadline(time_ms, id)),
        RowKey::Program(id, program_id) => (RowColumn::Programs, named(id, program_id)?),
        RowKey::ProgramDeadline(time_ms, id) => {
            (RowColumn::ProgramDeadlines, deadline(time_ms, id))
        }
        RowKey::Tool(id, name) => (RowColumn::Tools, named(id, name)?),
        RowKey::Pool(name) => (RowColumn::Pools, text(name)),
        RowKey::Segment(first) => (RowColumn::Segments, number(*first).to_vec()),
        RowKey::Subject(name) => (RowColumn::Subjects, text(name)),
        RowKey::Chunk(id, name, first) => {
            let key = [chunks_of(id, name)?, number(*first).to_vec()].concat();
            (RowColumn::Variables, key)
        }
        RowKey::Job(id, name) => jobs::open(id, name),
        RowKey::EndedJob(id, epoch, name) => jobs::ended(id, *epoch, name),
        RowKey::SessionJobs(id) => jobs::of_session(id),
        RowKey::Ready(key) => jobs::ready(key),
        RowKey::JobTimer(time_ms, id, name) => jobs::timer(*time_ms, id, name),
        RowKey::Attempt(call_id) => jobs::attempt(call_id),
        RowKey::ToolJobs(tool) => jobs::of_tool(tool),
        RowKey::Pauses => jobs::pauses(),
        RowKey::SerialGuess(key) => jobs::serial_guess(key),
        RowKey::ToolPace(tool) => jobs::pace(tool),
        RowKey::JobSteps(id, epoch, name) => jobs::steps(id, *epoch, name),
        RowKey::JobWaiters(id, name) => jobs::waiters(id, name),
        RowKey::JobJoiners(submitted) => jobs::joiners(*submitted),
        RowKey::AskingJob(id, name) => jobs::asking(id, name),
        RowKey::BlockedJob(id, name) => jobs::blocked(id, name),
        RowKey::LastDeletion(id) => jobs::last_deletion(id),
        RowKey::ConsumedSignal(id, variable, write) => jobs::consumed(id, variable, *write),
        RowKey::SafeRuns(submitted) => jobs::safe_runs(*submitted),
        RowKey::SessionExtension(id) => (RowColumn::Deadlines, extension(id)),
        RowKey::ProgramExtension(id) => (RowColumn::ProgramDeadlines, extension(id)),
    })
}

/// The bytes with which all chunks of a list begin.
fn chunks_of(id: &str, name: &str) -> Result<Vec<u8>, CodecError> {
    Ok([CHUNKS.to_vec(), id_prefix(id)?, id_prefix(name)?].concat())
}

/// Decode the key of a row in a column.
pub(crate) fn decode_row_key(column: RowColumn, bytes: &[u8]) -> Result<RowKey, CodecError> {
    let mut key = KeyReader::new(column.family(), bytes);
    let row_key = match column {
        RowColumn::Head => match key.text()?.as_str() {
            "" => RowKey::Head,
            OUTAGE_END => RowKey::OutageEnd,
            USERS => RowKey::Users,
            TOKEN_LIFETIMES => RowKey::TokenLifetimes,
            NODES => RowKey::Nodes,
            BACKUP => RowKey::Backup,
            RELEASES => RowKey::Releases,
            other => return Err(key.damaged(format!("{other:?} is unknown"))),
        },
        RowColumn::Sessions => RowKey::Session(key.text()?),
        RowColumn::Variables if bytes.starts_with(&CHUNKS) => {
            key.rest = &bytes[CHUNKS.len()..];
            RowKey::Chunk(key.id()?, key.id()?, key.number()?)
        }
        RowColumn::Variables => RowKey::Variable(key.id()?, key.text()?),
        RowColumn::Requests => RowKey::Request(key.id()?, key.number()?, key.text()?),
        RowColumn::Deadlines if bytes.starts_with(&EXTENSIONS) => {
            key.rest = &bytes[EXTENSIONS.len()..];
            RowKey::SessionExtension(key.text()?)
        }
        RowColumn::Deadlines => RowKey::Deadline(key.number()?, key.text()?),
        RowColumn::Programs | RowColumn::Tools if bytes.starts_with(&jobs::PREFIX) => {
            jobs::decode(column, &mut key)?
        }
        RowColumn::Programs => RowKey::Program(key.id()?, key.text()?),
        RowColumn::ProgramDeadlines if bytes.starts_with(&EXTENSIONS) => {
            key.rest = &bytes[EXTENSIONS.len()..];
            RowKey::ProgramExtension(key.text()?)
        }
        RowColumn::ProgramDeadlines => RowKey::ProgramDeadline(key.number()?, key.text()?),
        RowColumn::Tools => RowKey::Tool(key.id()?, key.text()?),
        RowColumn::Pools if bytes.starts_with(&[RELEASE_PARTS]) => {
            key.rest = &bytes[1..];
            RowKey::ReleasePart(key.number()?)
        }
        RowColumn::Pools => RowKey::Pool(key.text()?),
        RowColumn::Segments => RowKey::Segment(key.number()?),
        RowColumn::Subjects => RowKey::Subject(key.text()?),
    };
    key.end()?;
    Ok(row_key)
}

/// Encode a prefix: its column, and the bytes with which all its keys begin.
pub(crate) fn row_prefix(prefix: &RowPrefix) -> Result<(RowColumn, Vec<u8>), CodecError> {
    Ok(match prefix {
        RowPrefix::Variables(id) => (RowColumn::Variables, id_prefix(id)?),
        RowPrefix::Requests(id) => (RowColumn::Requests, id_prefix(id)?),
        RowPrefix::RequestEpoch(id, epoch) => (RowColumn::Requests, request(id, *epoch, "")?),
        RowPrefix::Programs(id) => (RowColumn::Programs, id_prefix(id)?),
        RowPrefix::Tools(id) => (RowColumn::Tools, id_prefix(id)?),
        RowPrefix::Lists(id) => (
            RowColumn::Variables,
            [CHUNKS.to_vec(), id_prefix(id)?].concat(),
        ),
        RowPrefix::List(id, name) | RowPrefix::ListBefore(id, name, _) => {
            (RowColumn::Variables, chunks_of(id, name)?)
        }
        RowPrefix::EndedJobs(id) => jobs::ended_of(id),
        RowPrefix::ConsumedSignals(id) => jobs::consumed_of(id),
        RowPrefix::VariableSignals(id, variable) => jobs::consumed_of_variable(id, variable),
        RowPrefix::EndedJobEpoch(id, epoch) => jobs::ended(id, *epoch, ""),
        RowPrefix::JobSteps(id, epoch) => jobs::steps(id, *epoch, ""),
    })
}

/// The keys that a prefix covers: their column, the first one, and the first one after them.
pub(crate) fn row_range(prefix: &RowPrefix) -> Result<(RowColumn, Vec<u8>, Vec<u8>), CodecError> {
    let (column, start) = row_prefix(prefix)?;
    let end = match prefix {
        RowPrefix::ListBefore(_, _, first) => [&start[..], &number(*first)].concat(),
        // Only a prefix of the highest bytes has no end, and no id begins with them.
        _ => prefix_end(&start).unwrap_or_default(),
    };
    Ok((column, start, end))
}

/// The first possible key after all keys with a prefix. Returns `None` if there is none.
pub(crate) fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

/// Encode the key of a stored answer.
pub(crate) fn request(id: &str, epoch: u64, request_id: &str) -> Result<Vec<u8>, CodecError> {
    after_id(id, &[&number(epoch), request_id.as_bytes()])
}

/// Encode a number. It is the whole key of a log entry, an event or a segment.
pub(crate) fn number(number: u64) -> [u8; 8] {
    number.to_be_bytes()
}

/// Decode a key that consists of one number. `what` names the key in errors.
pub(crate) fn decode_number(what: &'static str, bytes: &[u8]) -> Result<u64, CodecError> {
    let mut key = KeyReader::new(what, bytes);
    let number = key.number()?;
    key.end()?;
    Ok(number)
}

/// Encode the key of an event in the index of a session or a call.
pub(crate) fn indexed_event(id: &str, position: u64) -> Result<Vec<u8>, CodecError> {
    after_id(id, &[&number(position)])
}

/// Decode the position in the key of an indexed event.
pub(crate) fn decode_indexed_event(bytes: &[u8]) -> Result<u64, CodecError> {
    let mut key = KeyReader::new("indexed event", bytes);
    key.id()?;
    let position = key.number()?;
    key.end()?;
    Ok(position)
}

/// Encode the key of a subtree. Levels are below 64.
pub(crate) fn subtree(subtree: Subtree) -> [u8; 9] {
    let mut bytes = [0; 9];
    bytes[0] = subtree.level.to_le_bytes()[0];
    bytes[1..].copy_from_slice(&number(subtree.index));
    bytes
}

/// The bytes with which all keys of an id begin.
pub(crate) fn id_prefix(id: &str) -> Result<Vec<u8>, CodecError> {
    after_id(id, &[])
}

/// Encode an id with its length, and the parts that follow it.
fn after_id(id: &str, parts: &[&[u8]]) -> Result<Vec<u8>, CodecError> {
    let length = u16::try_from(id.len()).ok();
    let length = length.filter(|_| id.len() <= ID_BYTES_MAX);
    let length = length.ok_or_else(|| CodecError::TooLarge {
        what: "the id".into(),
        bytes: id.len(),
        bytes_max: ID_BYTES_MAX,
    })?;
    let parts_bytes: usize = parts.iter().map(|part| part.len()).sum();
    let mut bytes = Vec::with_capacity(2 + id.len() + parts_bytes);
    bytes.extend_from_slice(&length.to_be_bytes());
    bytes.extend_from_slice(id.as_bytes());
    for part in parts {
        bytes.extend_from_slice(part);
    }
    Ok(bytes)
}

/// Reads the parts of a key in order.
struct KeyReader<'a> {
    /// Name of the key in errors.
    what: &'static str,
    rest: &'a [u8],
}

impl<'a> KeyReader<'a> {
    fn new(what: &'static str, bytes: &'a [u8]) -> Self {
        Self { what, rest: bytes }
    }

    fn damaged(&self, reason: impl Into<String>) -> CodecError {
        CodecError::damaged(format!("{} key", self.what), reason)
    }

    fn too_short(&self) -> CodecError {
        self.damaged("it is too short")
    }

    fn array<const LENGTH: usize>(&mut self) -> Result<[u8; LENGTH], CodecError> {
        let split = self.rest.split_first_chunk();
        let (array, rest) = split.ok_or_else(|| self.too_short())?;
        self.rest = rest;
        Ok(*array)
    }

    fn number(&mut self) -> Result<u64, CodecError> {
        Ok(u64::from_be_bytes(self.array()?))
    }

    /// An id with its length.
    fn id(&mut self) -> Result<String, CodecError> {
        let length = u16::from_be_bytes(self.array()?);
        let split = self.rest.split_at_checked(length.into());
        let (id, rest) = split.ok_or_else(|| self.too_short())?;
        self.rest = rest;
        self.decode_text(id)
    }

    /// The text at the end of the key.
    fn text(&mut self) -> Result<String, CodecError> {
        let text = std::mem::take(&mut self.rest);
        self.decode_text(text)
    }

    fn decode_text(&self, bytes: &[u8]) -> Result<String, CodecError> {
        let text = std::str::from_utf8(bytes).map_err(|error| self.damaged(error.to_string()))?;
        Ok(text.to_owned())
    }

    /// Check that nothing follows.
    fn end(&self) -> Result<(), CodecError> {
        if self.rest.is_empty() {
            return Ok(());
        }
        Err(self.damaged("it is too long"))
    }
}

#[cfg(test)]
mod tests;
