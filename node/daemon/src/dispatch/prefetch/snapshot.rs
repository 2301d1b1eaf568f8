//! A consistent snapshot of some of a session's variables, limited in size. Access rules have not been applied to it
//! yet.

use std::sync::Arc;

use snakepit_machine::{
    ListItems, ListKey, Rows, RowsExt as _, SessionRow, VariableRow, incomplete,
};
use snakepit_storage::{StateStore, StateView};

use super::predictor::{ReadSet, Tails};
use crate::failure::Failure;
use crate::replica::Replica;

/// The size limit for the values sent with one call.
const BYTES_MAX: u64 = 64 << 10;
/// A session with at most this many variables can be sent in full.
const SMALL_SESSION_MAX: u64 = 32;
/// Longer lists aren't sent, because each item is a separate row and the tool may only need the last few.
const ITEMS_MAX: u64 = 64;
/// The limit on items when the tool is known to read only the tail of a list.
const TAIL_ITEMS_MAX: u64 = 256;

/// A variable, plus its list items if they are stored in separate rows.
#[derive(Debug)]
pub(crate) struct LoadedVariable {
    pub(crate) row: Arc<VariableRow>,
    pub(crate) items: Option<ListItems>,
}

#[derive(Debug)]
pub(crate) struct Snapshot {
    pub(crate) session: Arc<SessionRow>,
    pub(crate) variables: Vec<LoadedVariable>,
    /// Lists of which only the tail was loaded.
    pub(crate) tails: Vec<LoadedVariable>,
    pub(crate) missing: Vec<String>,
    tail_lengths: Tails,
    bytes: u64,
}

impl Snapshot {
    /// Reads from this node's rows. `None` if the session can't be read: the tool then makes a request, and gets the
    /// error from that.
    pub(crate) async fn take(
        replica: &Replica,
        session_id: &str,
        read_set: ReadSet,
    ) -> Option<Self> {
        let names = || read_set.names.iter().map(String::as_str);
        if let Some(snapshot) =
            Self::from_cache(&replica.state, session_id, names(), &read_set.tails)
            && !(read_set.is_uncertain && snapshot.could_load_whole_session())
        {
            return Some(snapshot);
        }
        let id = session_id.to_owned();
        let read = replica.read_view(move |_, view| Ok(Self::from_view(view, &id, &read_set)));
        Box::pin(read).await.ok()?.ok()?
    }

    /// Whether the session has more variables, and is small enough to send in full.
    fn could_load_whole_session(&self) -> bool {
        let loaded_count = (self.variables.len() + self.tails.len()) as u64;
        (loaded_count + 1..=SMALL_SESSION_MAX).contains(&self.session.variables)
    }

    /// The current values of the same variables. `None` if reading them would need the disk.
    pub(crate) fn refresh(self: Arc<Self>, state: &StateStore) -> Option<Arc<Self>> {
        if self.is_current(&state.cached_rows()) {
            return Some(self);
        }
        let existing = self.variables.iter().chain(&self.tails);
        let existing = existing.map(|variable| &variable.row.name);
        let names = existing.chain(&self.missing).map(String::as_str);
        Self::from_cache(state, &self.session.id, names, &self.tail_lengths).map(Arc::new)
    }

    /// Every change to a session increments its revision in the same write, so comparing revisions is enough.
    fn is_current(&self, rows: &impl Rows) -> bool {
        let revision_of = |session: &SessionRow| (session.created_ms, session.revision);
        matches!(rows.session(&self.session.id), Ok(Some(now)) if revision_of(&now) == revision_of(&self.session))
    }

    /// Reads from the cache only. `None` if a row isn't cached, or if the session keeps changing during the read.
    fn from_cache<'a>(
        state: &StateStore,
        session_id: &str,
        names: impl Iterator<Item = &'a str> + Clone,
        tails: &Tails,
    ) -> Option<Self> {
        let rows = state.cached_rows();
        for _ in 0..3 {
            let snapshot = Self::read(&rows, session_id, names.clone(), tails).ok()??;
            if snapshot.is_current(&rows) {
                return Some(snapshot);
            }
        }
        None
    }

    fn from_view(
        view: &StateView<'_>,
        session_id: &str,
        read_set: &ReadSet,
    ) -> Result<Option<Self>, Failure> {
        let names = read_set.names.iter().map(String::as_str);
        let Some(mut snapshot) = Self::read(view, session_id, names, &read_set.tails)? else {
            return Ok(None);
        };
        if read_set.is_uncertain && snapshot.could_load_whole_session() {
            for row in view.find_variables(session_id, "*", "")? {
                let row = Arc::new(row?);
                if !read_set.names.contains(&row.name) {
                    snapshot.add(view, row)?;
                }
            }
        }
        Ok(Some(snapshot))
    }

    fn read<'a>(
        rows: &impl Rows,
        session_id: &str,
        names: impl Iterator<Item = &'a str>,
        tails: &Tails,
    ) -> Result<Option<Self>, Failure> {
        let is_usable = |session: &Arc<SessionRow>| incomplete::import_id(session).is_none();
        let Some(session) = rows.session(session_id)?.filter(is_usable) else {
            return Ok(None);
        };
        let mut snapshot = Self {
            session,
            variables: Vec::new(),
            tails: Vec::new(),
            missing: Vec::new(),
            tail_lengths: tails.clone(),
            bytes: 0,
        };
        for name in names {
            match rows.variable(session_id, name)? {
                Some(row) if row.name == name => snapshot.add(rows, row)?,
                // The tool referred to the variable by its id.
                Some(_) => {}
                None => snapshot.missing.push(name.to_owned()),
            }
        }
        Ok(Some(snapshot))
    }

    /// Adds a variable, if it fits.
    fn add(&mut self, rows: &impl Rows, row: Arc<VariableRow>) -> Result<(), Failure> {
        let bytes_left = BYTES_MAX - self.bytes;
        let key = ListKey {
            session_id: &self.session.id,
            name: &row.name,
        };
        let tail_length = self.tail_lengths.get(&row.name).copied().map(u64::from);
        let tail_length = tail_length.filter(|count| *count <= TAIL_ITEMS_MAX);
        let mut is_whole = true;
        let items = match (row.value.list_span(), tail_length) {
            (Some(span), Some(count)) => {
                is_whole = span.length() <= count;
                let skip = span.length().saturating_sub(count);
                Some(key.items(rows, span, skip, count, bytes_left + 1)?)
            }
            (Some(span), _) if span.length() > ITEMS_MAX || span.is_larger_than(bytes_left) => {
                return Ok(());
            }
            (Some(span), _) => Some(key.items(rows, span, 0, u64::MAX, bytes_left + 1)?),
            (None, _) => None,
        };
        let bytes = items
            .as_ref()
            .map_or(row.value.size_bytes(), ListItems::bytes);
        if bytes <= bytes_left {
            self.bytes += bytes;
            let destination = if is_whole {
                &mut self.variables
            } else {
                &mut self.tails
            };
            destination.push(LoadedVariable { row, items });
        }
        Ok(())
    }
}
