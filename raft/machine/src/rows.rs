//! How the state machine reads and changes rows.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::{
    Answer, BackupRow, ChunkRow, HeadRow, Kept, Lifetime, NodesRow, OutagesRow, PoolRow,
    ProgramRow, Release, ReleasesRow, Row, RowKey, RowPrefix, SessionRow, SubjectRow, ToolRow,
    UserRow, VariableRow,
};

/// A row could not be read: the store failed, or the row has the wrong type.
#[derive(Debug, thiserror::Error)]
#[error("cannot read row {key}: {reason}")]
pub struct RowsError {
    /// The row.
    pub key: String,
    /// The reason.
    pub reason: String,
}

/// Chunks of a list, each with the index of its first item.
pub type Chunks<'a> = Box<dyn Iterator<Item = Result<(u64, ChunkRow), RowsError>> + 'a>;

/// Read access to rows: in RocksDB on a node, in a map in tests and simulations.
///
/// Commands and events take a trait object, so that they are compiled once instead of once per kind of store.
pub trait Rows {
    /// Read one row.
    fn get(&self, key: &RowKey) -> Result<Option<Row>, RowsError>;
    /// Remove a row from the store's cache, because it will be written soon. The caller then has the only reference and
    /// can change the row in place.
    fn forget(&self, _key: &RowKey) {}
    /// The chunks of a list, to its end or to its start. The first has the item that `key`, a [`RowKey::Chunk`], names.
    /// `None` if the store has no faster way than to read each row.
    fn list_chunks(&self, _key: &RowKey, _backwards: bool) -> Option<Chunks<'_>> {
        None
    }
}

/// Write access to rows.
pub trait RowsMut: Rows {
    /// Write one row.
    fn put(&mut self, key: RowKey, row: Row);
    /// Delete one row, if it exists.
    fn delete(&mut self, key: RowKey);
    /// Delete all rows with this prefix.
    fn clear(&mut self, prefix: RowPrefix);
    /// Whether the items of lists get rows. If not, the row of such a variable has only the length of its list.
    fn keeps_items(&self) -> bool {
        true
    }
    /// Whether jobs get rows. If not, the event of a job only counts as a use of its session.
    fn keeps_jobs(&self) -> bool {
        true
    }
    /// Store the answer to a request.
    fn keep(&mut self, session_id: &str, epoch: u64, request_id: &str, answer: &Answer) {
        let key = RowKey::Request(session_id.to_owned(), epoch, request_id.to_owned());
        self.put(key, Row::Request(answer.clone()));
    }
    /// Read a row that will be written again. A store in memory may return the row instead of a copy. The row is then
    /// missing until it is put back, also after an error.
    fn take(&mut self, key: &RowKey) -> Result<Option<Row>, RowsError> {
        self.get(key)
    }
}

/// The content of a row that must be this variant of [`Row`], if it exists.
macro_rules! read {
    ($rows:ident, $variant:ident, $key:expr) => {{
        let key = $key;
        match $rows.get(&key)? {
            None => None,
            Some(Row::$variant(content)) => Some(content),
            Some(_) => return Err($crate::rows::wrong_type(&key)),
        }
    }};
}
pub(crate) use read;

/// Reads rows by type.
pub trait RowsExt: Rows {
    /// The row of the whole cluster; a default one if there is none yet.
    fn head(&self) -> Result<HeadRow, RowsError> {
        Ok(read!(self, Head, RowKey::Head).unwrap_or_default())
    }

    /// A session, even if its deadline has passed.
    fn session(&self, session_id: &str) -> Result<Option<Arc<SessionRow>>, RowsError> {
        Ok(read!(self, Session, RowKey::Session(session_id.to_owned())))
    }

    /// The outages of all nodes.
    fn outages(&self) -> Result<OutagesRow, RowsError> {
        match self.get(&RowKey::OutageEnd)? {
            None => Ok(OutagesRow::default()),
            Some(Row::OutageEnd(end_ms)) => Ok(OutagesRow::uncapped(end_ms)),
            Some(Row::Outages(outages)) => Ok(outages),
            Some(Row::Downtimes(mut outages, downtimes)) => {
                outages.downtimes = downtimes;
                Ok(outages)
            }
            Some(_) => Err(wrong_type(&RowKey::OutageEnd)),
        }
    }

    /// The deadline under which a session or a global program is listed, if that is not its own.
    fn extension_ms(&self, row: &impl Lifetime, now_ms: u64) -> Result<Option<u64>, RowsError> {
        // Only a deadline that has passed gets an extension, so ordinary requests need no read.
        if now_ms < row.own_deadline_ms() {
            return Ok(None);
        }
        Ok(read!(self, Extension, row.extension_key()))
    }

    /// Whether the deadline under which a session or a global program is listed has passed.
    fn is_due(&self, row: &impl Lifetime, now_ms: u64) -> Result<bool, RowsError> {
        let extension_ms = self.extension_ms(row, now_ms)?;
        Ok(now_ms >= extension_ms.unwrap_or(row.own_deadline_ms()))
    }

    /// Whether the deadline of a session or a program has not passed, or the session has open jobs. Commands, reads and
    /// lists all use this.
    fn is_alive(&self, row: &impl Lifetime, time_ms: u64) -> Result<bool, RowsError> {
        // Outages and jobs only extend lives, so it is rarely necessary to read their rows.
        if time_ms < row.own_deadline_ms() || time_ms < row.deadline_ms(&self.outages()?) {
            return Ok(true);
        }
        row.session_id()
            .map_or(Ok(false), |session_id| self.has_open_jobs(session_id))
    }

    /// Whether a session has open jobs. Then it has no deadline.
    fn has_open_jobs(&self, session_id: &str) -> Result<bool, RowsError> {
        let jobs = read!(
            self,
            SessionJobs,
            RowKey::SessionJobs(session_id.to_owned())
        );
        Ok(jobs.is_some_and(|jobs| jobs.open > 0))
    }

    /// A variable by name.
    fn variable_named(
        &self,
        session_id: &str,
        name: &str,
    ) -> Result<Option<Arc<VariableRow>>, RowsError> {
        Ok(read!(
            self,
            Variable,
            RowKey::Variable(session_id.to_owned(), name.to_owned())
        ))
    }

    /// A variable by id or name. An id takes precedence.
    fn variable(
        &self,
        session_id: &str,
        identifier: &str,
    ) -> Result<Option<Arc<VariableRow>>, RowsError> {
        if let Some(name) = name_in_id(identifier)
            && let Some(row) = self.variable_named(session_id, name)?
            && row.id == identifier
        {
            return Ok(Some(row));
        }
        self.variable_named(session_id, identifier)
    }

    /// The stored answer to a request, from the current epoch or the one before it.
    fn kept_answer(
        &self,
        session_id: &str,
        current: Kept,
        request_id: &str,
    ) -> Result<Option<Answer>, RowsError> {
        let epochs = [Some(current.epoch), current.epoch.checked_sub(1)];
        for epoch in epochs.into_iter().flatten() {
            let key = RowKey::Request(session_id.to_owned(), epoch, request_id.to_owned());
            if let Some(answer) = read!(self, Request, key) {
                return Ok(Some(answer));
            }
        }
        Ok(None)
    }

    /// The stored answer to a request; `None` if there is none any more. The session id is empty for requests without a
    /// session.
    fn answer_to(&self, session_id: &str, request_id: &str) -> Result<Option<Answer>, RowsError> {
        match self.answers_with(session_id, request_id)? {
            Some((answers, request_id)) => self.kept_answer(session_id, answers, &request_id),
            None => Ok(None),
        }
    }

    /// Whether the answer to a request is in the current epoch. Then it stays for the full time that answers are stored.
    fn has_recent_answer(&self, session_id: &str, request_id: &str) -> Result<bool, RowsError> {
        let Some((answers, request_id)) = self.answers_with(session_id, request_id)? else {
            return Ok(false);
        };
        let key = RowKey::Request(session_id.to_owned(), answers.epoch, request_id);
        Ok(self.get(&key)?.is_some())
    }

    /// The stored answers that may have one to a request, and the id of the request there. `None` if the session does
    /// not exist.
    fn answers_with(
        &self,
        session_id: &str,
        request_id: &str,
    ) -> Result<Option<(Kept, String)>, RowsError> {
        if session_id.is_empty() {
            let request_id = crate::row::outliving_request("", request_id);
            return Ok(Some((self.head()?.answers, request_id)));
        }
        let session = self.session(session_id)?;
        Ok(session.map(|session| (session.answers, request_id.to_owned())))
    }

    /// A program, even if its deadline has passed. The session id of global programs is empty.
    fn program(&self, session_id: &str, id: &str) -> Result<Option<Arc<ProgramRow>>, RowsError> {
        Ok(read!(
            self,
            Program,
            RowKey::Program(session_id.to_owned(), id.to_owned())
        ))
    }

    /// A registered tool.
    fn tool(&self, session_id: &str, name: &str) -> Result<Option<ToolRow>, RowsError> {
        Ok(read!(
            self,
            Tool,
            RowKey::Tool(session_id.to_owned(), name.to_owned())
        ))
    }

    /// A subject.
    fn subject(&self, name: &str) -> Result<Option<SubjectRow>, RowsError> {
        Ok(read!(self, Subject, RowKey::Subject(name.to_owned())))
    }

    /// All users, by name.
    fn users(&self) -> Result<Arc<BTreeMap<String, UserRow>>, RowsError> {
        Ok(read!(self, Users, RowKey::Users).unwrap_or_default())
    }

    /// See [`Row::TokenLifetimes`].
    fn token_lifetimes(&self) -> Result<BTreeMap<String, u64>, RowsError> {
        Ok(read!(self, TokenLifetimes, RowKey::TokenLifetimes).unwrap_or_default())
    }

    /// The nodes that the cluster shall have; `None` before the first [`ChangeNodes`](crate::ChangeNodes).
    fn nodes(&self) -> Result<Option<Arc<NodesRow>>, RowsError> {
        Ok(read!(self, Nodes, RowKey::Nodes))
    }

    /// The last backup, if there is one.
    fn backup(&self) -> Result<Option<BackupRow>, RowsError> {
        Ok(read!(self, Backup, RowKey::Backup))
    }

    /// The releases of all deployed pools.
    fn releases(&self) -> Result<Arc<ReleasesRow>, RowsError> {
        Ok(read!(self, Releases, RowKey::Releases).unwrap_or_default())
    }

    /// The bundle of a release in [`Self::releases`]. `None` if the release has left them since.
    fn bundle(&self, release: &Release) -> Result<Option<Vec<u8>>, RowsError> {
        let mut bundle = Vec::new();
        for position in &release.parts {
            match read!(self, ReleasePart, RowKey::ReleasePart(*position)) {
                Some(part) => bundle.extend(part),
                None => return Ok(None),
            }
        }
        Ok(Some(bundle))
    }

    /// A pool.
    fn pool(&self, name: &str) -> Result<Option<PoolRow>, RowsError> {
        Ok(read!(self, Pool, RowKey::Pool(name.to_owned())))
    }
}

impl<R: Rows + ?Sized> RowsExt for R {}

impl<R: Rows + ?Sized> Rows for &R {
    fn get(&self, key: &RowKey) -> Result<Option<Row>, RowsError> {
        (**self).get(key)
    }

    fn forget(&self, key: &RowKey) {
        (**self).forget(key);
    }

    fn list_chunks(&self, key: &RowKey, backwards: bool) -> Option<Chunks<'_>> {
        (**self).list_chunks(key, backwards)
    }
}

/// The id of the variable that the event at this position creates.
pub fn variable_id(name: &str, position: u64) -> String {
    format!("var_{name}_{position}")
}

/// The position within the result of [`variable_id`].
pub fn variable_number(id: &str) -> Option<u64> {
    id.rsplit_once('_')?.1.parse().ok()
}

/// The name within `var_<name>_<n>`.
fn name_in_id(identifier: &str) -> Option<&str> {
    let (name, number) = identifier.strip_prefix("var_")?.rsplit_once('_')?;
    (!number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit())).then_some(name)
}

pub(crate) fn wrong_type(key: &RowKey) -> RowsError {
    RowsError {
        key: format!("{key:?}"),
        reason: "the row has the wrong type".into(),
    }
}
