//! Conditions that must always be true. The first violation ends the run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use simulated_raft::{GroupStatus, Role};
use snakepit_machine::{Event, Payload, Value, stored};
use snakepit_storage::{MemoryStateStore, Replay};

/// Maximum difference between the cluster's time and the true time, in milliseconds.
pub const TIME_DIFFERENCE_MAX_MS: i64 = 5_000;
/// Maximum time by which an event may precede its request, in milliseconds. Until most clocks agree after an outage, the
/// earliest one counts, and that can be a wrong one. Outages are much longer.
const EARLY_MAX_MS: u64 = 3 * 3_600_000;

/// The name of a register. Registers are variables of the permanent session.
pub type Key = String;

/// Checks what clients and machines observe; cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Checks(Arc<Mutex<Observations>>);

#[derive(Debug, Default)]
struct Observations {
    violation: Option<String>,
    operations: u64,
    /// Leader of each term.
    leaders: BTreeMap<u64, u64>,
    /// Position and hash of the last event, by applied index.
    states: BTreeMap<u64, (u64, [u8; 32])>,
    /// Value of each version of a register.
    values: BTreeMap<(Key, u64), String>,
    /// Version of each written value.
    versions: BTreeMap<(Key, String), u64>,
    /// Values of writes that were refused.
    refused: BTreeSet<(Key, String)>,
    /// Highest version of each register that a client has seen.
    versions_seen: BTreeMap<Key, u64>,
    /// Whether each write to the temporary session was done.
    temporary_writes: BTreeMap<String, bool>,
    /// The true time at which each request id was first sent, milliseconds since 1970.
    sent_ms: BTreeMap<String, u64>,
}

impl Checks {
    fn observations(&self) -> MutexGuard<'_, Observations> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The first violation.
    pub fn result(&self) -> Result<(), String> {
        self.observations().violation.clone().map_or(Ok(()), Err)
    }

    pub fn violate(&self, violation: String) {
        self.observations().violation.get_or_insert(violation);
    }

    /// A restored cluster may use terms again that its first node had not seen.
    pub fn forget_leaders(&self) {
        self.observations().leaders.clear();
    }

    pub fn operations(&self) -> u64 {
        self.observations().operations
    }

    /// The position of the last event that any machine was seen to have.
    pub fn position(&self) -> u64 {
        let observations = self.observations();
        let last = observations.states.values().next_back();
        last.map_or(0, |(position, _)| *position)
    }

    /// Count an operation that needs no check.
    pub fn count_operation(&self) {
        self.observations().operations += 1;
    }

    pub fn check_node(
        &self,
        id: u64,
        status: &GroupStatus,
        state: &MemoryStateStore,
        ahead_ms: i64,
    ) {
        if status.role == Role::Stopped {
            self.violate(format!("raft has stopped on node {id}"));
        }
        if status.role == Role::Leader {
            let leader = *self.observations().leaders.entry(status.term).or_insert(id);
            if leader != id {
                self.violate(format!(
                    "nodes {leader} and {id} lead in term {}",
                    status.term
                ));
            }
            // The time may be late until most clocks agree on how long the cluster was down.
            if ahead_ms > TIME_DIFFERENCE_MAX_MS {
                self.violate(format!("the cluster's time is {ahead_ms} ms ahead"));
            }
        }
        let head = state.head();
        let Some(applied) = head.applied else { return };
        let now = (head.position, head.chain_head);
        let first = *self
            .observations()
            .states
            .entry(applied.index)
            .or_insert(now);
        if first != now {
            self.violate(format!(
                "node {id} has a different state at entry {}",
                applied.index
            ));
        }
    }

    /// The lowest version of a register that a new read may return: the highest one that a client has seen.
    pub fn version_min(&self, key: &Key) -> u64 {
        self.observations()
            .versions_seen
            .get(key)
            .copied()
            .unwrap_or(0)
    }

    pub fn check_value(
        &self,
        key: &Key,
        version: u64,
        value: &str,
        version_min: u64,
        operation: &str,
    ) {
        let mut observations = self.observations();
        observations.operations += 1;
        let mut violation = None;
        if version < version_min {
            violation = Some(format!(
                "{operation} of {key} returns version {version} after version {version_min}"
            ));
        }
        let known_value = observations
            .values
            .entry((key.clone(), version))
            .or_insert_with(|| value.to_owned());
        if known_value != value {
            violation = Some(format!(
                "version {version} of {key} has two values: {known_value} and {value}"
            ));
        }
        let first = *observations
            .versions
            .entry((key.clone(), value.to_owned()))
            .or_insert(version);
        if first != version {
            violation = Some(format!(
                "{value} took effect twice in {key}: versions {first} and {version}"
            ));
        }
        if observations
            .refused
            .contains(&(key.clone(), value.to_owned()))
        {
            violation = Some(format!("{value} was refused but took effect in {key}"));
        }
        let latest = observations.versions_seen.entry(key.clone()).or_default();
        *latest = version.max(*latest);
        if let Some(violation) = violation {
            observations.violation.get_or_insert(violation);
        }
    }

    /// Check a write that was refused: it must have no effect.
    pub fn check_refused(&self, key: &Key, value: &str) {
        let mut observations = self.observations();
        observations.operations += 1;
        observations.refused.insert((key.clone(), value.to_owned()));
        if observations
            .versions
            .contains_key(&(key.clone(), value.to_owned()))
        {
            let violation = format!("{value} was refused but took effect in {key}");
            observations.violation.get_or_insert(violation);
        }
    }

    /// Record whether a write to the temporary session was done.
    pub fn record_temporary_write(&self, value: String, is_done: bool) {
        let mut observations = self.observations();
        observations.operations += 1;
        observations.temporary_writes.insert(value, is_done);
    }

    /// Record the true time at which a client sends a request.
    pub fn record_request(&self, request_id: &str, true_ms: u64) {
        let sent_ms = &mut self.observations().sent_ms;
        sent_ms.entry(request_id.to_owned()).or_insert(true_ms);
    }

    /// Delays and deadlines count from the time of an event, so it must not be earlier than its request.
    fn check_time(&self, event: &Event) {
        let request_id = &event.cause.request_id;
        let sent_ms = self.observations().sent_ms.get(request_id).copied();
        let early_ms = sent_ms.unwrap_or(0).saturating_sub(event.time_ms);
        if early_ms > EARLY_MAX_MS {
            self.violate(format!(
                "the log has {request_id} {early_ms} ms before it was sent"
            ));
        }
    }

    /// Check that the log contains each write once and with its true time, and no refused write.
    pub fn check_log(&self, state: &MemoryStateStore) {
        let mut counts: BTreeMap<String, u32> = BTreeMap::new();
        let mut replay = Replay::new();
        for event in state.events(1, usize::MAX) {
            let event = match replay.feed(&event) {
                Ok(event) => event,
                Err(error) => return self.violate(error.to_string()),
            };
            self.check_time(&event);
            if let Payload::VariableRegistered(stored::VariableRegistered {
                value: Some(Value::String(value)),
                ..
            }) = event.payload
                && !value.is_empty()
            {
                *counts.entry(value).or_default() += 1;
            }
        }
        for (value, count) in &counts {
            if *count > 1 {
                self.violate(format!("{value} took effect {count} times"));
            }
        }
        let writes = self.observations().temporary_writes.clone();
        for (value, is_done) in writes {
            if counts.contains_key(&value) != is_done {
                self.violate(format!(
                    "{value} was reported as done: {is_done}, but the log shows the opposite"
                ));
            }
        }
    }

    /// Check that the history contains every state that any machine has applied.
    pub fn check_no_loss(&self, state: &MemoryStateStore) {
        let states: Vec<_> = self.observations().states.values().copied().collect();
        for (position, hash) in states {
            let event = state.events(position, 1).into_iter().next();
            if position > 0 && event.is_none_or(|event| event.hash != hash) {
                self.violate(format!("event {position} was applied but is lost"));
            }
        }
    }
}
