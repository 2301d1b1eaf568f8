//! The second part of a replay: applies events to rows.

use std::collections::BTreeMap;

use foldhash::HashMap;
use snakepit_machine::{
    Answer, Event, MemoryRows, Row, RowKey, RowPrefix, Rows, RowsError, RowsMut,
};

use super::ReplayError;
use crate::codec::keys::{self, RowColumn};
use crate::codec::{self, RowsDigest, RowsDigester, StoredEvent};
use crate::error::CodecError;

/// The rows of a replay. Nearly every event changes the head, its session and a variable, and adds an answer, so
/// these are in hash maps. Answers are stored as the bytes that the digest needs, because no event reads them.
#[derive(Debug, Default)]
pub struct ReplayedRows {
    head: Option<Row>,
    /// Rows by session id. Answers that belong to no session are under the empty id.
    sessions: HashMap<String, SessionRows>,
    others: MemoryRows,
    /// The error of a row that could not be encoded.
    encode_error: Option<CodecError>,
}

#[derive(Debug, Default)]
struct SessionRows {
    row: Option<Row>,
    variables: HashMap<String, Row>,
    /// Stored answers by epoch.
    answers: BTreeMap<u64, Answers>,
}

impl ReplayedRows {
    /// Decode the next event and apply it.
    pub(super) fn feed(&mut self, stored: &StoredEvent) -> Result<Event, ReplayError> {
        let event = super::decode(stored)?;
        snakepit_machine::replay(self, &event).map_err(|source| {
            let position = stored.position;
            ReplayError::NotApplicable { position, source }
        })?;
        match self.encode_error.take() {
            None => Ok(event),
            Some(error) => Err(error.into()),
        }
    }

    /// A copy of all rows except stored answers.
    pub fn without_answers(&self) -> MemoryRows {
        let mut rows = self.others.clone();
        for (key, row) in self.hashed_rows() {
            rows.put(key, row.clone());
        }
        rows
    }

    /// A copy of all rows.
    pub(crate) fn to_memory(&self) -> Result<MemoryRows, CodecError> {
        let mut rows = self.without_answers();
        for (session_id, session) in &self.sessions {
            for (epoch, answers) in &session.answers {
                for (request_id, bytes) in answers.iter() {
                    let key = RowKey::Request(session_id.clone(), *epoch, request_id.to_owned());
                    rows.put(key, codec::decode(bytes)?);
                }
            }
        }
        Ok(rows)
    }

    fn hashed_rows(&self) -> impl Iterator<Item = (RowKey, &Row)> {
        let head = self.head.iter().map(|row| (RowKey::Head, row));
        head.chain(self.sessions.iter().flat_map(|(id, session)| {
            let row = session.row.iter();
            let variables = session.variables.iter();
            row.map(|row| (RowKey::Session(id.clone()), row)).chain(
                variables.map(|(name, row)| (RowKey::Variable(id.clone(), name.clone()), row)),
            )
        }))
    }

    /// Digest of the rows.
    pub fn digest(&self) -> Result<RowsDigest, CodecError> {
        let mut rows = Vec::new();
        for (key, row) in self.hashed_rows() {
            rows.push((keys::row_key(&key)?, row));
        }
        for (key, row) in self.others.iter() {
            rows.push((keys::row_key(key)?, row));
        }
        rows.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        let answers_index = rows.partition_point(|((column, _), _)| *column < RowColumn::Requests);
        let mut digester = RowsDigester::default();
        for ((column, key), row) in &rows[..answers_index] {
            digester.row(*column, key, &codec::encode(*row)?);
        }
        self.digest_answers(&mut digester)?;
        for ((column, key), row) in &rows[answers_index..] {
            digester.row(*column, key, &codec::encode(*row)?);
        }
        Ok(digester.finish())
    }

    fn digest_answers(&self, digester: &mut RowsDigester) -> Result<(), CodecError> {
        let mut sessions = Vec::with_capacity(self.sessions.len());
        for (session_id, session) in &self.sessions {
            sessions.push((keys::id_prefix(session_id)?, session_id, &session.answers));
        }
        sessions.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        for (_, session_id, epochs) in sessions {
            for (epoch, answers) in epochs {
                let mut sorted: Vec<(&str, &[u8])> = answers.iter().collect();
                // The sort is stable: if a request has several answers, the last one counts.
                sorted.sort_by(|a, b| a.0.cmp(b.0));
                for (index, (request_id, bytes)) in sorted.iter().enumerate() {
                    let next = sorted.get(index + 1);
                    if next.is_some_and(|next| next.0 == *request_id) {
                        continue;
                    }
                    let key = keys::request(session_id, *epoch, request_id)?;
                    digester.row(RowColumn::Requests, &key, bytes);
                }
            }
        }
        Ok(())
    }

    /// A row in one of the hash maps, except stored answers.
    fn hashed_row_mut(&mut self, key: &RowKey) -> Option<&mut Row> {
        match key {
            RowKey::Head => self.head.as_mut(),
            RowKey::Session(id) => self.sessions.get_mut(id)?.row.as_mut(),
            RowKey::Variable(id, name) => self.sessions.get_mut(id)?.variables.get_mut(name),
            _ => None,
        }
    }

    fn session_mut(&mut self, id: String) -> &mut SessionRows {
        self.sessions.entry(id).or_default()
    }
}

impl From<&MemoryRows> for ReplayedRows {
    fn from(rows: &MemoryRows) -> Self {
        let mut replayed = Self::default();
        for (key, row) in rows.iter() {
            replayed.put(key.clone(), row.clone());
        }
        replayed
    }
}

impl Rows for ReplayedRows {
    fn get(&self, key: &RowKey) -> Result<Option<Row>, RowsError> {
        let session = |id: &str| self.sessions.get(id);
        let row = match key {
            RowKey::Head => self.head.as_ref(),
            RowKey::Session(id) => session(id).and_then(|session| session.row.as_ref()),
            RowKey::Variable(id, name) => {
                session(id).and_then(|session| session.variables.get(name))
            }
            RowKey::Request(id, epoch, request_id) => {
                let answers = session(id).and_then(|session| session.answers.get(epoch));
                let answer = answers.and_then(|answers| answers.get(request_id));
                let decoded = answer.map(codec::decode).transpose();
                return decoded.map_err(|error| RowsError {
                    key: format!("{key:?}"),
                    reason: error.to_string(),
                });
            }
            _ => return self.others.get(key),
        };
        Ok(row.cloned())
    }
}

impl RowsMut for ReplayedRows {
    fn put(&mut self, key: RowKey, row: Row) {
        if let Some(stored_row) = self.hashed_row_mut(&key) {
            *stored_row = row;
            return;
        }
        match key {
            RowKey::Head => self.head = Some(row),
            RowKey::Session(id) => self.session_mut(id).row = Some(row),
            RowKey::Variable(id, name) => {
                self.session_mut(id).variables.insert(name, row);
            }
            RowKey::Request(id, epoch, request_id) => {
                if let Row::Request(answer) = row {
                    self.keep(&id, epoch, &request_id, &answer);
                }
            }
            other => self.others.put(other, row),
        }
    }

    fn delete(&mut self, key: RowKey) {
        match key {
            RowKey::Head => self.head = None,
            RowKey::Session(id) => {
                if let Some(session) = self.sessions.get_mut(&id) {
                    session.row = None;
                }
            }
            RowKey::Variable(id, name) => {
                if let Some(session) = self.sessions.get_mut(&id) {
                    session.variables.remove(&name);
                }
            }
            RowKey::Request(id, epoch, request_id) => {
                let session = self.sessions.get_mut(&id);
                if let Some(answers) = session.and_then(|session| session.answers.get_mut(&epoch)) {
                    answers.remove(&request_id);
                }
            }
            other => self.others.delete(other),
        }
    }

    fn clear(&mut self, prefix: RowPrefix) {
        let (RowPrefix::Variables(id) | RowPrefix::Requests(id) | RowPrefix::RequestEpoch(id, _)) =
            &prefix
        else {
            return self.others.clear(prefix);
        };
        let Some(session) = self.sessions.get_mut(id) else {
            return;
        };
        match &prefix {
            RowPrefix::RequestEpoch(_, epoch) => {
                session.answers.remove(epoch);
            }
            RowPrefix::Requests(_) => session.answers.clear(),
            _ => session.variables.clear(),
        }
        // The last row of an ended session was removed.
        if session.row.is_none() && session.variables.is_empty() && session.answers.is_empty() {
            let id = id.clone();
            self.sessions.remove(&id);
        }
    }

    fn keep(&mut self, session_id: &str, epoch: u64, request_id: &str, answer: &Answer) {
        let session = match self.sessions.get_mut(session_id) {
            Some(session) => session,
            None => self.session_mut(session_id.to_owned()),
        };
        let answers = session.answers.entry(epoch).or_default();
        if let Err(error) = answers.push(request_id, answer) {
            self.encode_error = Some(error);
        }
    }

    /// Leaves a placeholder: after an error, the rows must not be used any more.
    fn take(&mut self, key: &RowKey) -> Result<Option<Row>, RowsError> {
        match self.hashed_row_mut(key) {
            Some(stored_row) => Ok(Some(std::mem::replace(stored_row, Row::Deadline))),
            None => self.get(key),
        }
    }
}

/// Encoded answers to requests, in order. They share one buffer, because nearly every event adds one and none is read
/// before the end.
#[derive(Debug, Default)]
struct Answers {
    /// Request id and encoded row of each answer.
    bytes: Vec<u8>,
    /// End of each id and of each row in `bytes`.
    ends: Vec<(usize, usize)>,
}

impl Answers {
    /// Add an answer. After an error, `self` must not be used any more.
    fn push(&mut self, request_id: &str, answer: &Answer) -> Result<(), CodecError> {
        self.bytes.extend_from_slice(request_id.as_bytes());
        let id_end = self.bytes.len();
        codec::encode_answer_into(answer, &mut self.bytes)?;
        self.ends.push((id_end, self.bytes.len()));
        Ok(())
    }

    /// Request ids and encoded rows, in order. If a request has several answers, the last one counts.
    fn iter(&self) -> impl DoubleEndedIterator<Item = (&str, &[u8])> {
        (0..self.ends.len()).map(|index| {
            let start = index
                .checked_sub(1)
                .map_or(0, |previous| self.ends[previous].1);
            let (id_end, end) = self.ends[index];
            let id = std::str::from_utf8(&self.bytes[start..id_end]);
            (id.unwrap_or_default(), &self.bytes[id_end..end])
        })
    }

    /// The encoded answer to a request.
    fn get(&self, request_id: &str) -> Option<&[u8]> {
        let mut matches = self.iter().filter(|(id, _)| *id == request_id);
        matches.next_back().map(|(_, row)| row)
    }

    fn remove(&mut self, request_id: &str) {
        let mut remaining = Self::default();
        for (id, row) in self.iter().filter(|(id, _)| *id != request_id) {
            remaining.bytes.extend_from_slice(id.as_bytes());
            let id_end = remaining.bytes.len();
            remaining.bytes.extend_from_slice(row);
            remaining.ends.push((id_end, remaining.bytes.len()));
        }
        *self = remaining;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(session: &str, epoch: u64, id: &str) -> RowKey {
        RowKey::Request(session.into(), epoch, id.into())
    }

    fn answer(version: u64) -> Row {
        Row::Request(Answer::ProgramPut { version })
    }

    /// Answers are stored as bytes, but can be read like other rows.
    #[test]
    fn stored_answers_can_be_read_like_other_rows() {
        let mut rows = ReplayedRows::default();
        let mut memory = MemoryRows::default();
        let mut put = |rows: &mut ReplayedRows, key: RowKey, row: Row| {
            memory.put(key.clone(), row.clone());
            rows.put(key, row);
        };
        for (number, (session, epoch, id)) in [
            ("b", 1, "z"),
            ("", 0, "long session"),
            ("aa", 0, "x"),
            ("b", 0, "y"),
            ("b", 1, "a"),
            ("b", 1, "z"),
        ]
        .into_iter()
        .enumerate()
        {
            put(
                &mut rows,
                request(session, epoch, id),
                answer(number as u64),
            );
        }
        put(&mut rows, RowKey::Deadline(7, "b".into()), Row::Deadline);
        put(&mut rows, RowKey::Head, Row::Head(Default::default()));
        assert_eq!(rows.get(&request("b", 1, "z")).unwrap(), Some(answer(5)));
        assert_eq!(rows.get(&request("b", 1, "y")).unwrap(), None);
        assert_eq!(rows.to_memory().unwrap(), memory);
        let copy = ReplayedRows::from(&memory);
        assert_eq!(rows.digest().unwrap(), copy.digest().unwrap());
        assert_eq!(rows.digest().unwrap().rows, 7);

        for prefix in [
            RowPrefix::RequestEpoch("b".into(), 1),
            RowPrefix::Requests("aa".into()),
        ] {
            rows.clear(prefix.clone());
            memory.clear(prefix);
            assert_eq!(rows.to_memory().unwrap(), memory);
        }
        rows.delete(request("", 0, "long session"));
        memory.delete(request("", 0, "long session"));
        assert_eq!(rows.to_memory().unwrap(), memory);
    }
}
