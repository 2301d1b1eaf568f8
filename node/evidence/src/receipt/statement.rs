//! What a node states about a session. Inclusion proofs show that events are in the log, but not that they are all of them.

use std::collections::BTreeSet;
use std::io;

use serde::{Deserialize, Serialize};
use snakepit_machine::{Payload, Removal, RowsExt as _};
use snakepit_proto::{hex, release_id};
use snakepit_storage::StateStore;
use snakepit_storage::state_store::is_lost;

use crate::checkpoint::{Checkpoint, SigningKey, sign_note};
use crate::log::{EventLog as _, decode};

/// The events that a session has in one tree, and the releases that they name.
#[derive(Debug, Default, Deserialize, Serialize)]
pub struct Statement {
    origin: String,
    /// Number of events in the tree.
    pub size: u64,
    /// Root of the tree, hexadecimal.
    pub root: String,
    /// Time of the tree's last event.
    time_ms: u64,
    session: String,
    /// Number of the session's events, including those of earlier sessions with its id.
    pub events: u64,
    /// Position of the last one.
    pub(super) position: u64,
    /// Its revision.
    revision: u64,
    /// Hexadecimal digests. The events that have them can't be disclosed, because they also have the pool's settings.
    pub releases: BTreeSet<String>,
    /// The removals of old history. Earlier sessions with this id may be missing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removals: Vec<Removal>,
}

impl Statement {
    /// The statement about a session in the tree of a checkpoint; `None` if it has no events there.
    ///
    /// # Errors
    ///
    /// If the log cannot be read.
    pub fn of(state: &StateStore, tree: &Checkpoint, session: &str) -> io::Result<Option<Self>> {
        let mut statement = Self {
            origin: tree.origin.clone(),
            size: tree.size,
            root: hex(&tree.root),
            session: session.to_owned(),
            removals: state.removals()?.to_vec(),
            ..Self::default()
        };
        let mut codes = BTreeSet::new();
        loop {
            let mut events = state.read_session(session, statement.position + 1)?;
            events.retain(|event| event.position <= tree.size);
            if events.is_empty() {
                break;
            }
            for stored in events {
                let event = decode(&stored)?;
                statement.events += 1;
                statement.position = event.position;
                statement.revision = event.revision;
                codes.extend(
                    event
                        .payload
                        .calls()
                        .iter()
                        .map(|call| call.code.to_owned()),
                );
                codes.insert(event.cause.code);
            }
        }
        if statement.events == 0 {
            return Ok(None);
        }
        statement.time_ms = decode(&state.event(tree.size)?)?.time_ms;
        codes.remove("");
        match statement.add_releases(state, codes) {
            // The loss of old deploys must not prevent receipts forever. Verifiers list the code that has no digest.
            Err(error) if !is_lost(&error) => Err(error),
            _ => Ok(Some(statement)),
        }
    }

    /// Find the releases with these code identities, the newest first. Code that was never deployed has none.
    fn add_releases(&mut self, state: &StateStore, mut codes: BTreeSet<String>) -> io::Result<()> {
        let row = state.rows().releases().map_err(io::Error::other)?;
        for release in row.pools.values().flat_map(|pool| pool.all()) {
            if release.staged < self.position && codes.remove(&release_id(&release.digest)) {
                self.releases.insert(hex(&release.digest));
            }
        }
        let payload_at = |position| decode(&state.event(position)?).map(|event| event.payload);
        let mut next = row.last_ended;
        while next > 0
            && !codes.is_empty()
            && let Payload::RolloutEnded(ended) = payload_at(next)?
        {
            if ended.staged < self.position
                && let Payload::ReleaseStaged(release) = payload_at(ended.staged)?
                && codes.remove(&release_id(&release.digest))
            {
                self.releases.insert(hex(&release.digest));
            }
            next = ended.previous;
        }
        Ok(())
    }

    /// The format of its receipt. Verifiers of the first one would overlook removals.
    pub(super) fn format(&self) -> &'static str {
        match self.removals.is_empty() {
            true => "snakepit-receipt/1",
            false => "snakepit-receipt/2",
        }
    }

    /// The statement as a note. Its first line keeps it from passing as a checkpoint.
    pub fn to_note(&self, key: Option<&SigningKey>) -> String {
        let text = format!("{}\n{}\n", self.format(), serde_json::json!(self));
        match key {
            Some(key) => sign_note(&text, key),
            None => text,
        }
    }

    pub(super) fn from_note(note: &str) -> Option<Self> {
        serde_json::from_str(note.lines().nth(1)?).ok()
    }
}
