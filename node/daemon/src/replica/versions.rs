//! Reads earlier versions of a variable from the event log. Each version's event links to earlier ones like a skip
//! list, so finding any version takes a logarithmic number of reads.

use std::io;

use snakepit_machine::{Event, ListItems, Past, Payload, Value, VariableRow, stored};
use snakepit_storage::StateStore;
use snakepit_storage::state_store::ListCursor;

use super::last_rules::PastVariable;
use crate::failure::{Failure, invalid_data};
use crate::messages::readable::{EncodedValue, Readable};
use crate::replica::events::event_at;

/// A version of a variable, with the event that created it.
pub(crate) struct Version {
    pub event: Event,
    /// The version number, starting at 1.
    pub number: u64,
    /// Links to the positions of earlier versions.
    past: Past,
    /// The variable's id.
    pub id: String,
    /// Its access rules at that time.
    pub access_json: String,
    /// The variable's name.
    pub name: String,
    /// Its type.
    pub type_name: String,
    /// The variable's value in this version.
    pub value: Value,
}

impl Version {
    /// Reads the version from the event at a position.
    pub fn read(state: &StateStore, position: u64) -> io::Result<Self> {
        let event = event_at(state, position)?;
        let kind = event.payload.name();
        Self::from_event(event).ok_or_else(|| {
            invalid_data(format!(
                "event {position} is {kind}, not a version of a variable"
            ))
        })
    }

    /// Returns the version that an event created, if any.
    pub fn from_event(mut event: Event) -> Option<Self> {
        macro_rules! version {
            ($body:expr, $value:expr) => {
                Self {
                    number: $body.version,
                    past: $body.past.unwrap_or_default(),
                    id: $body.id.clone(),
                    access_json: $body.access_json.clone(),
                    name: $body.name.clone(),
                    type_name: $body.r#type.clone(),
                    value: $value.unwrap_or_default(),
                    event,
                }
            };
        }
        Some(match &mut event.payload {
            Payload::VariableRegistered(body) => version!(body, body.value.take()),
            Payload::VariableSet(body) => version!(body, body.value.take()),
            Payload::VariableRolledBack(body) => version!(body, body.value.take()),
            Payload::ListChanged(body) => version!(body, None::<Value>),
            _ => return None,
        })
    }

    /// Returns the variable's identity and access rules as of this version.
    pub fn variable(&self) -> PastVariable<'_> {
        PastVariable {
            id: &self.id,
            name: &self.name,
            rules: &self.access_json,
            position: self.event.position,
        }
    }

    /// Returns a cursor at the end of the list, if this version came from a list operation.
    pub fn list_end(&self) -> Option<ListCursor> {
        match &self.event.payload {
            Payload::ListChanged(body) => {
                Some(ListCursor::at_end(self.event.position, body.length))
            }
            _ => None,
        }
    }

    /// Encodes this version's value for clients. For a list operation, this contains only the new items.
    pub fn encode_value(&self, readable: Readable<'_>) -> Result<EncodedValue, Failure> {
        readable.note_read(self.number);
        match &self.event.payload {
            Payload::ListChanged(body) => {
                readable.value(&readable.list(new_items(body))?, &self.type_name)
            }
            _ => readable.value(&self.value, &self.type_name),
        }
    }

    /// Encodes this version's full value for clients. Returns `None` for a list that is too large to send as one value.
    pub fn encode_full_value(
        &self,
        state: &StateStore,
        readable: Readable<'_>,
    ) -> Result<Option<EncodedValue>, Failure> {
        let Some(end) = self.list_end() else {
            return self.encode_value(readable).map(Some);
        };
        let Some(items) = state.list_items(end, readable.view().value_bytes_max)? else {
            return Ok(None);
        };
        readable.note_read(self.number);
        readable
            .value(&readable.list(items)?, &self.type_name)
            .map(Some)
    }

    /// Reads the previous version, if there is one.
    pub fn previous(&self, state: &StateStore) -> io::Result<Option<Self>> {
        let position = self.past.previous;
        (position > 0)
            .then(|| Self::read(state, position))
            .transpose()
    }
}

/// The items that a change added to a list.
pub(crate) fn new_items(change: &stored::ListChanged) -> ListItems {
    ListItems {
        json: change.items_json.clone(),
        sealed: change.items_sealed.clone(),
    }
}

/// Finds version `target`, which must be between 1 and the current version. Reads a logarithmic number of events.
pub(crate) fn find(state: &StateStore, row: &VariableRow, target: u64) -> io::Result<Version> {
    let Some(mut position) = start_position(row, target) else {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("variable {} has no version {target}", row.name),
        ));
    };
    loop {
        let version = Version::read(state, position)?;
        let (number, past) = (version.number, version.past);
        if number == target {
            return Ok(version);
        }
        // The version that `past.skip` links to: this one without its lowest set bit.
        let skip_number = number & number.wrapping_sub(1);
        position = if skip_number >= target {
            past.skip
        } else {
            past.previous
        };
        if number < target || position == 0 {
            return Err(invalid_data(format!(
                "version {target} of variable {} is not linked",
                row.name
            )));
        }
    }
}

/// The number of the first version that is, or will be, written after a position. Reads no event up to that position,
/// because those may be archived.
pub(crate) fn first_after(state: &StateStore, row: &VariableRow, position: u64) -> io::Result<u64> {
    let is_later = |link: &u64| *link > position;
    let mut first = row.version + 1;
    let mut next = row.chain.iter().copied().rfind(is_later);
    while let Some(link) = next {
        let version = Version::read(state, link)?;
        first = version.number;
        next = [version.past.skip, version.past.previous]
            .into_iter()
            .find(is_later);
    }
    Ok(first)
}

/// Returns the event position at which to start searching for `target`. `row.chain` holds the positions of the current
/// version and of the versions that its skip links lead to, and this picks the lowest one that is at least `target`.
fn start_position(row: &VariableRow, target: u64) -> Option<u64> {
    if target == 0 || target > row.version {
        return None;
    }
    let mut version = row.version;
    let mut start = None;
    for position in &row.chain {
        if version < target {
            break;
        }
        start = Some(*position);
        version &= version.wrapping_sub(1);
    }
    start
}
