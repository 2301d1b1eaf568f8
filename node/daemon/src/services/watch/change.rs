//! Converts events into the changes that watches send.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use snakepit_machine::types::ANY;
use snakepit_machine::{EntryPhase, Event, Payload, RowsExt, Value, VariableRow};
use snakepit_proto::values::Arrays;
use snakepit_proto::{bridge, times};
use snakepit_storage::{StateStore, StoredEvent};

use crate::failure::Failure;
use crate::messages::convert;
use crate::messages::readable::Readable;
use crate::replica::events::decode_event;
use crate::replica::last_rules::{LatestAccessRules, PastVariable};
use crate::replica::versions::new_items;

/// An event that is relevant to its session's watches.
#[derive(Debug)]
pub(super) enum Change {
    /// A variable changed.
    Variable(Box<VariableChange>),
    /// A job event at this position. The few watches that want jobs read the event themselves.
    Job(u64, JobChange),
    /// The session ended at this position.
    Ended(u64),
}

impl Change {
    /// The event's position.
    pub(super) fn position(&self) -> u64 {
        match self {
            Self::Variable(change) => change.event.position,
            Self::Job(position, _) | Self::Ended(position) => *position,
        }
    }
}

/// What a job's event means for watches.
#[derive(Debug)]
pub(super) enum JobChange {
    /// The attempt with this call id has started.
    Started(String),
    /// The job has ended or was postponed, and with it the attempt with this call id, if that isn't empty.
    Stopped(String),
    /// A workflow has asked a question.
    QuestionOpened,
    /// A question was answered, has timed out or was withdrawn.
    QuestionClosed,
    /// Any other change of its state.
    State,
}

impl JobChange {
    /// `None` for a step or another journal entry. Watches don't report those, so they mustn't fill their feeds.
    fn of(payload: Payload) -> Option<Self> {
        Some(match payload {
            Payload::JobStarted(start) => Self::Started(start.call_id),
            Payload::JobPostponed(end) => Self::Stopped(end.call_id),
            Payload::JobEnded(end) => Self::Stopped(end.call_id),
            Payload::JobAnswered(_) => Self::QuestionClosed,
            Payload::JobEntryRecorded(entry) if entry.kind == "ask" => match &*entry.outcome {
                _ if entry.wait.is_some() => Self::QuestionOpened,
                // The answer has closed it already.
                "ok" => return None,
                _ => Self::QuestionClosed,
            },
            Payload::JobEntryRecorded(entry) if entry.phase == EntryPhase::Cut.name() => {
                Self::QuestionClosed
            }
            Payload::JobEntryRecorded(_) | Payload::JobStepStored(_) => return None,
            _ => Self::State,
        })
    }
}

/// A change to a variable.
#[derive(Debug)]
pub(super) struct VariableChange {
    pub(super) id: String,
    pub(super) name: String,
    /// The access rules in the event, and the variable's most recent rules. Both must allow the caller to watch.
    pub(super) rules: [String; 2],
    type_name: String,
    event: Event,
    kind: &'static str,
    value: Option<Value>,
    version: u64,
    /// The variable's row when the event was read, or `None` if it had been deleted by then.
    row: Option<Arc<VariableRow>>,
    json_update: OnceLock<UpdateResult>,
    raw_update: OnceLock<UpdateResult>,
}

/// An update, or the reason why it couldn't be built.
type UpdateResult = Result<Box<bridge::VariableUpdate>, String>;

impl VariableChange {
    /// The update to send. It is built once and shared by all watches that use the same array encoding.
    pub(super) fn update(&self, readable: Readable<'_>) -> Result<bridge::VariableUpdate, Failure> {
        let cached = match readable.view().arrays() {
            Arrays::Json => &self.json_update,
            Arrays::Raw => &self.raw_update,
        };
        let create = || {
            let update = self.create_update(readable);
            update.map(Box::new).map_err(|failure| failure.to_string())
        };
        match cached.get_or_init(create) {
            Ok(update) => Ok(update.as_ref().clone()),
            Err(reason) => Err(Failure::Refused(reason.clone())),
        }
    }

    fn create_update(&self, readable: Readable<'_>) -> Result<bridge::VariableUpdate, Failure> {
        let metadata = update_metadata(&self.event.payload);
        let by_tool = !self.event.cause.call_id.is_empty();
        let source = convert::source(&metadata, by_tool);
        // Rules, dependencies and locks come from the variable's current row. Value, version and time come from the
        // event.
        let row = self.row.as_deref();
        let variable = row.map(|row| convert::without_value(row, self.event.time_ms));
        let mut variable = variable.unwrap_or_default();
        variable.id.clone_from(&self.id);
        variable.name.clone_from(&self.name);
        variable.free_type = self.type_name == ANY;
        let items = match &self.event.payload {
            Payload::ListChanged(body) => Some(readable.list(new_items(body))?),
            _ => None,
        };
        match (items.as_ref().or(self.value.as_ref()), row) {
            (Some(value), _) => {
                convert::set_value(&mut variable, readable.value(value, &self.type_name)?)
            }
            _ if !variable.free_type => variable.r#type.clone_from(&self.type_name),
            (None, Some(row)) => variable.r#type = readable.open(&row.value)?.type_name().into(),
            (None, None) => {}
        }
        variable.version = convert::to_wire_int(self.version);
        variable.source = source.into();
        variable.last_updated_at = Some(times::timestamp(self.event.time_ms));
        Ok(bridge::VariableUpdate {
            variable_id: self.id.clone(),
            dependents: variable.dependents.clone(),
            variable: Some(variable),
            update_source: source.as_str_name().to_lowercase(),
            update_metadata: metadata,
            timestamp: Some(times::timestamp(self.event.time_ms)),
            update_type: self.kind.to_owned(),
            position: self.event.position,
            raft_index: self.event.raft_index,
            cause: Some((&self.event).into()),
            list_step: convert::list_step(&self.event.payload),
            draft: None,
        })
    }

    /// Whether the update carries only a list's new items.
    pub(super) fn is_list_change(&self) -> bool {
        matches!(self.event.payload, Payload::ListChanged(_))
    }
}

fn update_metadata(payload: &Payload) -> BTreeMap<String, String> {
    match payload {
        Payload::VariableRegistered(body) => body.metadata.clone(),
        Payload::VariableSet(body) => body.metadata.clone(),
        Payload::VariableRolledBack(body) => {
            let mut metadata = body.metadata.clone();
            metadata.insert("rolled_back_to".into(), body.target_version.to_string());
            metadata
        }
        _ => Default::default(),
    }
}

/// Decodes a stored event into its session and change. Returns `None` if the session isn't watched or the event is
/// irrelevant to watches. `latest_rules` caches rule lookups across calls, by session.
pub(super) fn read(
    state: &StateStore,
    stored: &StoredEvent,
    is_watched: impl FnOnce(&str) -> bool,
    latest_rules: &mut BTreeMap<String, LatestAccessRules>,
) -> Result<Option<(String, Change)>, Failure> {
    let event = decode_event(stored)?;
    if !is_watched(&event.session_id) {
        return Ok(None);
    }
    let session_id = event.session_id.clone();
    if event.payload.job().is_some() {
        let change = JobChange::of(event.payload);
        return Ok(change.map(|it| (session_id, Change::Job(event.position, it))));
    }
    let Some(fields) = variable_fields(&event.payload) else {
        let has_ended = matches!(
            event.payload,
            Payload::SessionDeleted(_) | Payload::SessionExpired(_)
        );
        return Ok(has_ended.then_some((session_id, Change::Ended(event.position))));
    };
    // Ignore a newer variable that has taken this name since the event.
    let row = state.rows().variable_named(&session_id, fields.name)?;
    let row = row.filter(|row| fields.id.is_none_or(|id| *id == row.id));
    let current_field = |field: fn(&VariableRow) -> &String| row.as_deref().map(field).cloned();
    let rules = fields.access_json.cloned().unwrap_or_default();
    let most_recent_rules = match (current_field(|row| &row.access_json), fields.id) {
        (Some(current_field), _) => current_field,
        (None, Some(id)) if fields.kind != "deleted" => {
            let variable = PastVariable {
                id,
                name: fields.name,
                rules: &rules,
                position: event.position,
            };
            let latest_rules = latest_rules.entry(session_id.clone());
            latest_rules
                .or_insert_with(|| LatestAccessRules::new(&session_id))
                .lookup(state, variable)?
        }
        _ => String::new(),
    };
    // Fields that the event lacks come from the current row.
    let or_current = |text: Option<&String>, field| text.cloned().or_else(|| current_field(field));
    let version = fields.version.or(row.as_ref().map(|row| row.version));
    let change = VariableChange {
        id: or_current(fields.id, |row| &row.id).unwrap_or_default(),
        name: fields.name.to_owned(),
        rules: [rules, most_recent_rules],
        type_name: or_current(fields.type_name, |row| &row.type_name).unwrap_or_default(),
        kind: fields.kind,
        value: fields.value.cloned(),
        version: version.unwrap_or(0),
        row,
        event,
        json_update: OnceLock::new(),
        raw_update: OnceLock::new(),
    };
    Ok(Some((session_id, Change::Variable(Box::new(change)))))
}

/// What an event says about a variable.
#[derive(Default)]
struct VariableFields<'a> {
    kind: &'static str,
    id: Option<&'a String>,
    name: &'a str,
    value: Option<&'a Value>,
    version: Option<u64>,
    type_name: Option<&'a String>,
    access_json: Option<&'a String>,
}

/// Extracts the fields of an event that changes a variable. Returns `None` for any other event.
fn variable_fields(payload: &Payload) -> Option<VariableFields<'_>> {
    let minimal_fields = |kind, id, name| VariableFields {
        kind,
        id,
        name,
        ..VariableFields::default()
    };
    macro_rules! version {
        ($kind:expr, $body:expr, $value:expr) => {
            VariableFields {
                value: $value,
                version: Some($body.version),
                type_name: Some(&$body.r#type),
                access_json: Some(&$body.access_json),
                ..minimal_fields($kind, Some(&$body.id), &$body.name)
            }
        };
    }
    Some(match payload {
        Payload::VariableRegistered(body) => {
            let kind = match body.version {
                1 => "registered",
                _ => "constraint_change",
            };
            version!(kind, body, body.value.as_ref())
        }
        Payload::VariableSet(body) => version!("value_change", body, body.value.as_ref()),
        Payload::VariableRolledBack(body) => version!("rollback", body, body.value.as_ref()),
        Payload::VariableDeleted(body) => version!("deleted", body, None),
        Payload::ListChanged(body) => version!("list_change", body, None),
        Payload::VariableAccessSet(body) => VariableFields {
            access_json: Some(&body.access_json),
            ..minimal_fields("access_change", Some(&body.id), &body.name)
        },
        Payload::DependencyAdded(body) => minimal_fields("dependency_change", None, &body.from),
        Payload::DependencyRemoved(body) => minimal_fields("dependency_change", None, &body.from),
        Payload::OptimizationStarted(body) if body.renewed => return None,
        Payload::OptimizationStarted(body) => {
            minimal_fields("optimization_started", Some(&body.id), &body.name)
        }
        Payload::OptimizationStopped(body) => {
            minimal_fields("optimization_stopped", Some(&body.id), &body.name)
        }
        other => minimal_fields("changed", None, *other.variables().first()?),
    })
}
