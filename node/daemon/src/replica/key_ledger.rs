//! Destroys erased keys, and knows which keys this node lacks. It follows the log, so that no request has to scan
//! all subjects. Everything here blocks.

use std::collections::BTreeSet;

use snakepit_keys::{KeyId, KeyStore};
use snakepit_machine::Payload;
use snakepit_storage::StateStore;

use super::events::decode_event;
use crate::failure::Failure;

/// Number of subjects per read.
const ROWS_PER_READ: usize = 1_024;
/// Limits on one read of events.
const READ_EVENTS: usize = 256;
const READ_BYTES: usize = 4 << 20;

#[derive(Debug, Default)]
pub(super) struct KeyLedger {
    /// The last event that it covers; `None` before the first scan.
    position: Option<u64>,
    missing: BTreeSet<KeyId>,
}

impl KeyLedger {
    /// Destroys the keys that were erased since the last call, and returns the missing ones.
    pub(super) fn catch_up(
        &mut self,
        state: &StateStore,
        keys: &KeyStore,
    ) -> Result<&BTreeSet<KeyId>, Failure> {
        let head = state.head();
        match self.position {
            Some(after) if after >= head.subjects_position || after >= state.last_moved()? => {
                self.follow(state, keys, after, head.subjects_position)?;
                self.position = Some(head.position);
            }
            _ => drop(self.scan(state, keys)?),
        }
        self.missing.retain(|id| keys.get(id).is_none());
        Ok(&self.missing)
    }

    /// Destroys the keys of all erased subjects. Returns the stored keys that have no subject.
    pub(super) fn scan(
        &mut self,
        state: &StateStore,
        keys: &KeyStore,
    ) -> Result<Vec<KeyId>, Failure> {
        let position = state.head().position;
        let mut needed = BTreeSet::new();
        let mut last_name: Option<String> = None;
        loop {
            let rows =
                state.with_view(|rows| rows.list_subjects(last_name.as_deref(), ROWS_PER_READ))?;
            for row in &rows {
                match (row.key_id.parse::<KeyId>(), row.erased_ms) {
                    (Err(_), _) => {}
                    (Ok(id), 0) => drop(needed.insert(id)),
                    (Ok(id), _) => self.erase(keys, &row.name, &id)?,
                }
            }
            if rows.len() < ROWS_PER_READ {
                break;
            }
            last_name = rows.last().map(|row| row.name.clone());
        }
        let mut unused = keys.list();
        unused.retain(|id| !needed.remove(id));
        self.missing = needed;
        self.position = Some(position);
        Ok(unused)
    }

    fn follow(
        &mut self,
        state: &StateStore,
        keys: &KeyStore,
        mut after: u64,
        last: u64,
    ) -> Result<(), Failure> {
        while after < last {
            let events = state.session_events("", after + 1, READ_EVENTS, READ_BYTES)?;
            after = events.last().map_or(last, |event| event.position);
            for stored in events.iter().take_while(|event| event.position <= last) {
                match decode_event(stored)?.payload {
                    Payload::SubjectPut(subject) => {
                        self.missing.extend(subject.key_id.parse::<KeyId>());
                    }
                    Payload::SubjectErased(subject) => {
                        if let Ok(id) = subject.key_id.parse() {
                            self.erase(keys, &subject.name, &id)?;
                        }
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }

    fn erase(&mut self, keys: &KeyStore, subject: &str, id: &KeyId) -> Result<(), Failure> {
        if keys.erase(id)? {
            tracing::info!(subject, key = %id, "a key was destroyed");
        }
        self.missing.remove(id);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use snakepit_keys::Key;
    use snakepit_machine::{Body, Command, EraseSubject, Limits, Origin, Proposal, PutSubject};
    use snakepit_storage::{ApplyEntry, EntryId, EntryPayload, StateStorage as _};

    use super::*;

    fn apply(state: &StateStore, body: Body) {
        let origin = Origin::default();
        let payload = EntryPayload::Proposal(Proposal {
            time_ms: 1_000,
            version: 1,
            limits: Limits::default(),
            commands: vec![Command { origin, body }],
        });
        let index = state.head().position + 1;
        let id = EntryId { term: 1, index };
        state.apply(vec![ApplyEntry { id, payload }]).unwrap();
    }

    #[test]
    fn catching_up_touches_only_the_keys_of_new_events() {
        let dir = tempfile::tempdir().unwrap();
        let state = StateStore::open(&dir.path().join("state")).unwrap();
        let keys = KeyStore::open(dir.path()).unwrap();
        let mut ledger = KeyLedger::default();
        let put = |name: &str| {
            let key = Key::generate();
            let (name, key_id) = (name.to_owned(), key.id().to_string());
            apply(&state, Body::PutSubject(PutSubject { name, key_id }));
            key
        };
        let erase = |name: &str| {
            apply(
                &state,
                Body::EraseSubject(EraseSubject { name: name.into() }),
            )
        };
        let store = |key: &Key| drop(keys.put(Key::from_bytes(key.bytes()).unwrap()).unwrap());

        let (old, new) = (put("old"), put("new"));
        store(&new);
        erase("old");
        assert!(ledger.catch_up(&state, &keys).unwrap().is_empty());
        store(&old);
        assert_eq!(keys.list(), [new.id().clone()]);

        // Only a scan would find this copy.
        let stored = || KeyStore::open(dir.path()).unwrap();
        stored().put(Key::from_bytes(old.bytes()).unwrap()).unwrap();
        let (absent, _) = (put("absent"), put("brief"));
        erase("brief");
        erase("new");
        let missing = ledger.catch_up(&state, &keys).unwrap();
        assert_eq!(Vec::from_iter(missing), [absent.id()]);
        assert_eq!(stored().list(), [old.id().clone()]);

        store(&absent);
        assert!(ledger.catch_up(&state, &keys).unwrap().is_empty());
        assert_eq!(ledger.scan(&state, &keys).unwrap(), []);
        assert_eq!(stored().list(), [absent.id().clone()]);
    }
}
