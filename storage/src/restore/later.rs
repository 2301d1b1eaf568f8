//! What the source knows about the time after the restored moment: erased subjects, and changes of users. A restore must
//! not undo these.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use snakepit_machine::{
    Body, LogPoint, MemoryRows, Payload, Row, RowKey, RowsExt as _, RowsMut as _, Stamp, UserRow,
    step, stored,
};

use super::{BATCH_EVENTS, OnStep, RestoreOptions, RestoreSource, Restored, Step, StoppedNodes};
use crate::backup::Branch;
use crate::codec::StoredEvent;
use crate::error::{damaged, rows_error};
use crate::records::EntryPayload;
use crate::replay;
use crate::state_store::StateStore;

/// The subjects and users at the end of the source.
#[derive(Clone, Debug, Default)]
pub(super) struct Later {
    /// The ids of the keys of subjects that were created after the restored moment, by name.
    created: BTreeMap<String, String>,
    /// The same for subjects that were erased.
    erased: BTreeMap<String, String>,
    /// Subjects that were erased in other histories, by the ids of their keys. The name may have another key here.
    erased_keys: BTreeMap<String, String>,
    users: BTreeMap<String, UserRow>,
    /// The users whose last known change is their removal.
    removed: BTreeSet<String>,
    /// Why something could not be searched.
    pub unread: Vec<String>,
}

impl Later {
    /// Search everything after the last event of the state.
    pub(super) fn find(
        source: &RestoreSource,
        state: &StateStore,
        options: &RestoreOptions,
        on_step: OnStep<'_>,
    ) -> io::Result<Self> {
        let on_step = RefCell::new(on_step);
        let reached = |position| drop(on_step.borrow_mut()(Step::Searched(position), state));
        let mut this = Self {
            users: (*state.rows().users().map_err(rows_error)?).clone(),
            erased_keys: options.erased.clone(),
            ..Self::default()
        };
        let head = state.head();
        match source {
            RestoreSource::Backup(backup) => {
                let start = (this, false);
                let (found, unread) = backup.search_later(
                    head.position,
                    &head.chain_head,
                    &start,
                    |found: &mut (Self, bool), branch, event| {
                        let (later, is_other_history) = found;
                        // The latest backup has another history, and is read from its beginning.
                        if branch == Branch::Latest && event.position == 1 {
                            later.users.clear();
                            *is_other_history = true;
                        }
                        if event.position.is_multiple_of(BATCH_EVENTS as u64) {
                            reached(event.position);
                        }
                        later.note(branch, event)
                    },
                )?;
                let (own_users, is_other_history) = (start.0.users, found.1);
                this = found.0;
                // A part of another history may be older than what the restored events know.
                if is_other_history && unread.iter().any(|(branch, _)| *branch == Branch::Latest) {
                    this.users = own_users;
                    this.users.retain(|name, _| !this.removed.contains(name));
                }
                this.unread
                    .extend(unread.into_iter().map(|(_, reason)| reason));
            }
            RestoreSource::Nodes(nodes) => {
                let result = this.search_events(source, head.position, reached);
                this.unread.extend(result.err().map(|e| e.to_string()));
                let result = this.search_log(nodes, state);
                this.unread.extend(result.err().map(|e| e.to_string()));
            }
        }
        Ok(this)
    }

    fn search_events(
        &mut self,
        source: &RestoreSource,
        mut position: u64,
        reached: impl Fn(u64),
    ) -> io::Result<()> {
        while position < source.position() {
            let events = source.events(position + 1, BATCH_EVENTS)?;
            let missing = || damaged(format_args!("event {} is missing", position + 1));
            let last = events.last().ok_or_else(missing)?.position;
            for event in &events {
                self.note(Branch::Latest, event)?;
            }
            position = last;
            reached(position);
        }
        Ok(())
    }

    fn note(&mut self, branch: Branch, event: &StoredEvent) -> io::Result<()> {
        match (branch, replay::decode(event)?.payload) {
            (Branch::Other, Payload::SubjectErased(body)) => {
                self.erased_keys.insert(body.key_id, body.name);
            }
            (Branch::Other, _) => {}
            (_, Payload::SubjectPut(body)) => drop(self.created.insert(body.name, body.key_id)),
            (_, Payload::SubjectErased(body)) => drop(self.erased.insert(body.name, body.key_id)),
            (_, Payload::UserRemoved(body)) => {
                self.users.remove(&body.name);
                self.removed.insert(body.name);
            }
            (_, Payload::UserPut(body)) => {
                let row = UserRow {
                    roles: body.roles,
                    sessions: body.sessions,
                    tokens: body.tokens,
                };
                self.removed.remove(&body.name);
                self.users.insert(body.name, row);
            }
            _ => {}
        }
        Ok(())
    }

    /// Search the entries that the nodes had not applied when they were stopped.
    fn search_log(&mut self, nodes: &StoppedNodes, state: &StateStore) -> io::Result<()> {
        let mut rows = MemoryRows::default();
        rows.put(RowKey::Users, Row::Users(Arc::new(self.users.clone())));
        let result = nodes.visit_log(|entries| {
            for entry in entries {
                let EntryPayload::Proposal(proposal) = entry.payload else {
                    continue;
                };
                let stamp = Stamp {
                    time_ms: proposal.time_ms,
                    version: proposal.version,
                    limits: &proposal.limits,
                };
                for command in &proposal.commands {
                    if let Body::PutUser(_) | Body::RemoveUser(_) = command.body {
                        let point = LogPoint { index: 0, term: 0 };
                        step(&mut rows, point, stamp, command).map_err(rows_error)?;
                    }
                    self.note_subject(&command.body, state)?;
                }
            }
            Ok(())
        });
        self.users = (*rows.users().map_err(rows_error)?).clone();
        result
    }

    fn note_subject(&mut self, command: &Body, state: &StateStore) -> io::Result<()> {
        match command {
            Body::PutSubject(body) => {
                let created = self.created.entry(body.name.clone());
                created.or_insert_with(|| body.key_id.clone());
            }
            Body::EraseSubject(body) => {
                let row = state.rows().subject(&body.name).map_err(rows_error)?;
                let key_id = row.map(|row| row.key_id);
                // The erasure of a subject that does not exist is refused.
                if let Some(key_id) = key_id.or_else(|| self.created.get(&body.name).cloned()) {
                    self.erased.insert(body.name.clone(), key_id);
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// The events that bring the subjects and users of the state up to date.
    pub(super) fn events(
        self,
        state: &StateStore,
        restored: &mut Restored,
    ) -> io::Result<Vec<Payload>> {
        let rows = state.rows();
        let mut erased = self.erased;
        for (key_id, name) in self.erased_keys {
            let row = rows.subject(&name).map_err(rows_error)?;
            if row.is_some_and(|row| row.key_id == key_id) {
                erased.insert(name, key_id);
            }
        }
        let mut events = Vec::new();
        for (name, key_id) in erased {
            let key_id = match rows.subject(&name).map_err(rows_error)? {
                Some(row) if row.erased_ms != 0 => continue,
                Some(row) => row.key_id,
                // The cluster must know the subject, so that its next backup destroys the copy of the key.
                None => {
                    events.push(Payload::SubjectPut(stored::SubjectPut {
                        name: name.clone(),
                        key_id: key_id.clone(),
                    }));
                    key_id
                }
            };
            restored.erased.push(name.clone());
            events.push(Payload::SubjectErased(stored::SubjectErased {
                name,
                key_id,
            }));
        }
        let before = rows.users().map_err(rows_error)?;
        let names: BTreeSet<_> = before.keys().chain(self.users.keys()).cloned().collect();
        for name in names {
            if before.get(&name) == self.users.get(&name) {
                continue;
            }
            restored.users.push(name.clone());
            events.push(match self.users.get(&name).cloned() {
                None => Payload::UserRemoved(stored::UserRemoved { name }),
                Some(row) => Payload::UserPut(stored::UserPut {
                    name,
                    roles: row.roles,
                    sessions: row.sessions,
                    tokens: row.tokens,
                    lifetime_ms: 0,
                }),
            });
        }
        Ok(events)
    }
}
