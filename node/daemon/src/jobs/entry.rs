//! Decodes the entries of a journal, including the forms in old journals. No other module compares their kinds, operations or
//! outcomes as text, or reads their `state`.

use std::collections::BTreeMap;

use prost::Message as _;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use snakepit_keys::Key;
use snakepit_machine::stored::JobEntryRecorded;
use snakepit_machine::{EntryPhase, Event, JobState, Payload, RejectionKind, text_enum};
use snakepit_proto::bridge::ExecuteToolResponse;
use snakepit_proto::session::{Job, StepResult};

use crate::failure::{Failure, invalid_data};
use crate::replica::sealing::{decrypt_bytes, journal_aad};

/// What a preview has in place of the text that was redacted or cut.
const OMISSIONS: [&str; 2] = ["***", "…"];

text_enum! {
    pub(super) enum Kind as name {
        /// The entry belongs to no operation, such as a cut or a stop.
        Marker = "",
        /// A step of the program, or a request that the worker runs like one.
        Step = "step",
        /// A submit to another session.
        Relay = "relay",
        Session = "session",
        Timer = "timer",
        Signal = "signal",
        Ask = "ask",
        /// A wait for jobs of the same session.
        Jobs = "jobs",
        Unknown = "unknown",
    }
}

text_enum! {
    pub(super) enum Outcome as name {
        Pending = "",
        Ok = "ok",
        Raised = "raised",
        Timeout = "timeout",
        Cancelled = "cancelled",
        /// A step has returned a value that can't be recorded.
        Unstorable = "unstorable",
    }
}

/// What it means to repeat an operation that has succeeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    None,
    /// It may return another value.
    Read,
    /// It sets or deletes variables. Doing so twice changes nothing, unless it depends on a read.
    Overwrite,
    /// It only submits the entry's `children`, so the risks are theirs.
    Submit,
    /// It happens twice.
    Change,
    /// This release doesn't know its phase, kind, operation or outcome.
    Unknown,
}

/// An entry without its values.
pub(super) struct Entry {
    pub number: u32,
    /// The number of its operation's first entry, or 0 if it is the first. In a cut, the first entry that is dropped.
    pub start: u32,
    pub phase: Option<EntryPhase>,
    pub kind: Kind,
    /// The name of the step, request or variable.
    pub name: String,
    /// The response of a failed call or job counts as `Raised`.
    pub outcome: Outcome,
    /// That of an operation's end overrides that of its start.
    pub effect: Effect,
    /// An equal operation after a cut has the same key.
    pub key: String,
    pub is_cancelled: bool,
    /// The ids of the jobs that it has submitted.
    pub children: Vec<String>,
    /// The ids of the jobs that it awaits, reads or controls.
    pub observed: Vec<String>,
    /// Whether it may concern other jobs than those.
    pub may_observe_any: bool,
}

/// What the node needs from the line of JSON in an entry's `state`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct WorkerState {
    key: String,
    is_cancelled: bool,
    /// The ids of the jobs that a request names. Old journals lack them.
    jobs: Option<Vec<String>>,
    /// Only the program's own steps have these.
    digests: Option<IgnoredAny>,
    /// The other sessions that the operation has read.
    sources: Vec<String>,
}

/// Splits an entry's `state` into its line of JSON and the data after it.
pub(super) fn split_state(entry: &JobEntryRecorded) -> (&[u8], &[u8]) {
    let mut parts = entry.state.splitn(2, |byte| *byte == b'\n');
    let line = parts.next().unwrap_or_default();
    (line, parts.next().unwrap_or_default())
}

/// The other sessions from which an entry's outcome may be derived.
pub(super) fn sources(entry: &JobEntryRecorded) -> Vec<String> {
    let state = serde_json::from_slice::<WorkerState>(split_state(entry).0);
    state.unwrap_or_default().sources
}

/// The response in an entry's `state` without its values, as far as [`Entry::decode`] and a replay still need it.
pub(super) fn response_without_values(entry: &JobEntryRecorded) -> Vec<u8> {
    let response = split_state(entry).1;
    if response.is_empty() || entry.outcome != Outcome::Ok.name() {
        return Vec::new();
    }
    if entry.operation == "call" {
        let call = ExecuteToolResponse::decode(response).unwrap_or_default();
        let rest = ExecuteToolResponse {
            success: call.success,
            call_id: call.call_id,
            ..ExecuteToolResponse::default()
        };
        return rest.encode_to_vec();
    }
    let rest = Job {
        result: None,
        progress: None,
        binary_progress: Default::default(),
        submit: None,
        history: Vec::new(),
        steps: Vec::new(),
        questions: Vec::new(),
        refusal: "the values of its subject were erased".into(),
        refusal_kind: RejectionKind::Refused.name().into(),
        ..Job::decode(response).unwrap_or_default()
    };
    rest.encode_to_vec()
}

impl Entry {
    /// If the values are still encrypted, the entry counts as having every effect that it could have.
    pub(super) fn decode(stored: &JobEntryRecorded, session_id: &str) -> Self {
        let (line, response) = split_state(stored);
        let (state, response): (WorkerState, &[u8]) = match serde_json::from_slice(line) {
            Ok(state) => (state, response),
            Err(_) => Default::default(),
        };
        let phase = EntryPhase::from_name(&stored.phase);
        let kind = Kind::from_name(&stored.kind).unwrap_or(Kind::Unknown);
        let name = stored.operation.as_str();
        let outcome = match Outcome::from_name(&stored.outcome) {
            Some(Outcome::Ok) if reports_failure(kind, name, response) => Some(Outcome::Raised),
            outcome => outcome,
        };

        let (named, is_complete) = match state.jobs {
            Some(ids) => (ids, true),
            None if stored.start > 0 || state.digests.is_some() => (Vec::new(), true),
            None => jobs_in_preview(kind, name, &stored.arguments, session_id),
        };
        let id = |name: &String| format!("{name}@{session_id}");
        let mut children: Vec<_> = stored.children.keys().map(id).collect();
        let awaited = stored.wait.iter().flat_map(|wait| wait.jobs.keys());
        let mut observed: Vec<_> = awaited.map(id).collect();
        match kind {
            Kind::Relay => children.extend(named),
            _ => observed.extend(named),
        }
        let effect = match (phase, outcome) {
            (Some(_), Some(_)) => effect_of(kind, name, !response.is_empty()),
            _ => Effect::Unknown,
        };
        Self {
            number: stored.number,
            start: stored.start,
            phase,
            kind,
            name: name.to_owned(),
            outcome: outcome.unwrap_or(Outcome::Raised),
            effect,
            key: state.key,
            is_cancelled: state.is_cancelled,
            children,
            observed,
            may_observe_any: !is_complete
                || effect == Effect::Unknown
                || (kind, name) == (Kind::Session, "jobs"),
        }
    }

    /// The number of its operation's first entry.
    pub(super) fn first_number(&self) -> u32 {
        match self.start {
            0 => self.number,
            start => start,
        }
    }

    /// If it cuts the journal: the number of the first entry that no longer counts.
    pub(super) fn first_dropped(&self) -> Option<u32> {
        match self.phase? {
            EntryPhase::Reopen => Some(self.number - 1),
            EntryPhase::Cut if self.start > 0 => Some(self.start),
            _ => None,
        }
    }

    /// Whether an end still counts after a cut that drops it, but not its start.
    pub(super) fn outlasts_cut(&self) -> bool {
        self.outcome == Outcome::Ok && matches!(self.kind, Kind::Step | Kind::Relay | Kind::Ask)
    }

    /// Whether a step, a called tool or an awaited job has failed.
    pub(super) fn is_failure(&self) -> bool {
        matches!(self.kind, Kind::Step | Kind::Relay | Kind::Jobs)
            && matches!(
                self.outcome,
                Outcome::Raised | Outcome::Timeout | Outcome::Unstorable
            )
    }

    /// The jobs of other sessions that it submits, or whose results it polls.
    pub(super) fn dependencies_outside(self, session_id: &str) -> impl Iterator<Item = String> {
        let is_poll = self.kind == Kind::Step && self.name == "result";
        let polled = self.observed.into_iter().filter(move |_| is_poll);
        let ids = self.children.into_iter().chain(polled);
        ids.filter(move |id| id.split_once('@').is_some_and(|(_, it)| it != session_id))
    }

    /// Whether it waits for the end of jobs without getting their results.
    pub(super) fn is_join(&self) -> bool {
        self.kind == Kind::Jobs && self.name == "wait_for"
    }
}

/// `has_response` tells the worker's requests from the program's steps, which may have the same names.
fn effect_of(kind: Kind, name: &str, has_response: bool) -> Effect {
    match (kind, name) {
        (Kind::Marker | Kind::Timer | Kind::Signal, _) | (Kind::Jobs, "wait_for" | "result") => {
            Effect::None
        }
        (Kind::Step, "result") if has_response => Effect::None,
        (Kind::Step | Kind::Ask, _) => Effect::Change,
        (Kind::Session | Kind::Relay, "submit") => Effect::Submit,
        (Kind::Session, "set" | "delete") => Effect::Overwrite,
        (Kind::Session, "add" | "extend" | "pop_last" | "commit" | "transact") => Effect::Change,
        (
            Kind::Session,
            "get" | "get_many" | "list_variables" | "last" | "history" | "info" | "program"
            | "programs" | "status" | "jobs" | "tools" | "stopped",
        ) => Effect::Read,
        _ => Effect::Unknown,
    }
}

fn reports_failure(kind: Kind, name: &str, response: &[u8]) -> bool {
    match (kind, name) {
        _ if response.is_empty() => false,
        (Kind::Step, "call") => ExecuteToolResponse::decode(response).is_ok_and(|it| !it.success),
        (Kind::Step | Kind::Jobs, "result") => {
            Job::decode(response).is_ok_and(|job| job.state != JobState::Succeeded.name())
        }
        _ => false,
    }
}

/// The jobs that a request names in an old journal, which has only a preview, and whether those are all. Only intact names count.
fn jobs_in_preview(kind: Kind, name: &str, preview: &[u8], own: &str) -> (Vec<String>, bool) {
    let field = match (kind, name) {
        (Kind::Session, "status") | (Kind::Step, "stop" | "retry") => Some("name"),
        (Kind::Step, "cancel") => Some("names"),
        (Kind::Step, "result") => Some("job"),
        // Its keys are the names.
        (Kind::Relay, _) => None,
        _ => return (Vec::new(), true),
    };
    let json = StepResult::decode(preview).unwrap_or_default().value;
    let json = json.unwrap_or_default().value;
    let Ok(mut arguments) = serde_json::from_slice::<BTreeMap<String, Value>>(&json) else {
        return (Vec::new(), false);
    };
    let is_intact = |text: &String| !OMISSIONS.iter().any(|it| text.contains(it));
    let has_all_keys = arguments.keys().all(is_intact);
    let session = arguments.remove("session");
    let session = match session.as_ref().and_then(Value::as_str) {
        Some(session) => session,
        None if has_all_keys => own,
        None => return (Vec::new(), false),
    };
    let names: Vec<_> = match field.map(|field| arguments.get(field)) {
        None => arguments.keys().map(String::as_str).collect(),
        Some(Some(Value::Array(names))) => names.iter().filter_map(Value::as_str).collect(),
        Some(name) => Vec::from_iter(name.and_then(Value::as_str)),
    };
    let ids = names.iter().map(|name| match name.contains('@') {
        true => (*name).to_owned(),
        false => format!("{name}@{session}"),
    });
    let ids: Vec<_> = ids.filter(is_intact).collect();
    let is_complete = has_all_keys && ids.len() == names.len();
    (ids, is_complete)
}

/// Takes the journal entry out of an event, and decrypts it.
pub(super) fn take_entry(
    event: &mut Event,
    key: Option<&Key>,
) -> Result<JobEntryRecorded, Failure> {
    let Payload::JobEntryRecorded(entry) = &mut event.payload else {
        return Err(invalid_data(format!("event {} is no journal entry", event.position)).into());
    };
    let mut entry = std::mem::take(entry);
    if key.is_some() {
        let aad = journal_aad(&event.session_id, &entry.name);
        for field in [&mut entry.arguments, &mut entry.result, &mut entry.state] {
            *field = decrypt_bytes(key, &aad, field)?.into_owned();
        }
    }
    Ok(entry)
}

#[cfg(test)]
mod tests {
    use prost_types::Any;

    use super::*;

    fn stored(kind: &str, name: &str, preview: &str, state: &str) -> JobEntryRecorded {
        let value = Some(Any {
            value: preview.into(),
            ..Any::default()
        });
        let arguments = StepResult {
            value,
            ..StepResult::default()
        };
        JobEntryRecorded {
            phase: "start".into(),
            kind: kind.into(),
            operation: name.into(),
            arguments: arguments.encode_to_vec(),
            state: state.into(),
            ..JobEntryRecorded::default()
        }
    }

    #[test]
    fn a_preview_names_jobs_only_where_it_is_intact() {
        let (recorded, own_step) = (r#"{"jobs":["t:1@s"]}"#, r#"{"digests":{}}"#);
        for (kind, name, preview, state, expected) in [
            ("session", "status", r#"{"name":"a"}"#, "{}", "a@s"),
            ("session", "status", r#"{"name":"t:***"}"#, "{}", "any"),
            (
                "session",
                "status",
                r#"{"name":"t:***"}"#,
                recorded,
                "t:1@s",
            ),
            ("session", "status", "encrypted", "encrypted", "any"),
            ("step", "stop", r#"{"name":"a","session":"o"}"#, "{}", "a@o"),
            (
                "step",
                "stop",
                r#"{"name":"a","session":"***"}"#,
                "{}",
                "any",
            ),
            ("step", "cancel", r#"{"names":["a","…"]}"#, "{}", "a@s any"),
            ("step", "cancel", r#"{"names":["a"],"…":"…"}"#, "{}", "any"),
            ("step", "cancel", "{}", "{}", ""),
            ("step", "result", r#"{"job":"a@o"}"#, "{}", "a@o"),
            ("step", "result", r#"{"job":"a@o"}"#, own_step, ""),
            (
                "relay",
                "submit",
                r#"{"a":"***","session":"o"}"#,
                "{}",
                "a@o",
            ),
            (
                "relay",
                "submit",
                r#"{"t:***":1,"session":"o"}"#,
                "{}",
                "any",
            ),
        ] {
            let entry = Entry::decode(&stored(kind, name, preview, state), "s");
            let mut jobs = [entry.children, entry.observed].concat();
            jobs.extend(entry.may_observe_any.then(|| "any".to_owned()));
            assert_eq!(jobs.join(" "), expected, "{name} {preview} {state}");
        }
    }

    #[test]
    fn whatever_a_later_worker_adds_is_unknown() {
        let known = stored("session", "get", "{}", "{}");
        assert_eq!(Entry::decode(&known, "s").effect, Effect::Read);
        for field in 0..4 {
            let mut entry = known.clone();
            let texts = [
                &mut entry.phase,
                &mut entry.kind,
                &mut entry.operation,
                &mut entry.outcome,
            ];
            "new".clone_into(texts[field]);
            assert_eq!(Entry::decode(&entry, "s").effect, Effect::Unknown);
        }
    }
}
