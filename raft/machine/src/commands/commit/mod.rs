//! Changes several variables in one step.
//!
//! Each change is decided like the command that makes it alone, on rows that have the changes before it. So a deleted
//! variable can be set again, and a variable can be deleted after the one that requires it.

mod changes;
mod conflicts;
mod draft;
mod lists;

use serde::{Deserialize, Serialize};

use self::changes::Changes;
pub(super) use self::draft::Draft;
use super::call::CALL_BYTES;
use super::checks::{Work, live_session, value_bytes};
use super::seal::Seal;
use super::{CommandBody, Context, DecideError, Decision, EndCall, RecordCalls};
use crate::types::Bounds;
use crate::{
    Answer, CallRecord, EndedCall, Limits, ListItems, Reason, Rejection, Rows, SessionRow, Value,
};

pub use self::lists::{ListChange, OpenedList};

/// Change several variables of a session in one step, if nothing that the caller has read has changed meanwhile. If one
/// change is refused, nothing changes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Commit {
    /// The variables' session.
    pub session_id: String,
    /// Variables that the caller has read: at most [`crate::SEEN_MAX`].
    pub seen: Vec<SeenVariable>,
    /// The session at the caller's last read.
    pub state: Option<SessionState>,
    /// Whether any other value since `state` is a conflict, because the caller has read the whole session.
    pub whole: bool,
    /// The changes, made in this order. Each variable is named once, but a deleted one can be set again.
    pub changes: Vec<VariableChange>,
    /// For a tool call that runs again after a conflict: the number of this attempt, from 1.
    pub attempt: u32,
    /// The tool call that ends with these changes.
    pub call: Option<CommittedCall>,
}

/// A variable that the caller of [`Commit`] has read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeenVariable {
    /// Its name.
    pub name: String,
    /// Its id; empty if the variable did not exist.
    pub id: String,
    /// Its version.
    pub version: u64,
}

/// Identifies the values of a session: if two states are equal, no value has changed between them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionState {
    /// When the session was created, milliseconds since 1970.
    pub created_ms: u64,
    /// Number of its variables.
    pub variables: u64,
    /// Number of values that its variables have had.
    pub updates: u64,
}

impl From<&SessionRow> for SessionState {
    fn from(row: &SessionRow) -> Self {
        Self {
            created_ms: row.created_ms,
            variables: row.variables,
            updates: row.updates,
        }
    }
}

/// A change of one variable.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct VariableChange {
    /// Name of the variable, not its id.
    pub name: String,
    /// What changes.
    pub action: ChangeAction,
    /// [`VariableRow::rules_position`](crate::VariableRow) when the change was checked; 0 if the variable was missing.
    pub rules_position: u64,
    /// The line of the program that made the change, for errors; may be empty.
    pub written_at: String,
}

/// What a [`VariableChange`] does. New kinds go to the end, because the Raft log has only their numbers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ChangeAction {
    /// Set the variable, or create it.
    Set {
        /// The value, or the reason for refusing it; see [`crate::prepare`].
        value: Result<Value, Rejection>,
        /// The type of the variable if it is created.
        type_name: String,
    },
    /// Delete the variable.
    Delete,
    /// Add to a number. A missing variable counts as 0.
    Add {
        /// The amount, or the reason for refusing it.
        amount: Result<Value, Rejection>,
        /// Limits of the sum, from the variable's constraints.
        bounds: Bounds,
    },
    /// Change the end of a list.
    List(ListChange),
    /// Change the end of a list, and then drop its oldest items.
    TrimmedList {
        /// The change of the end.
        list: ListChange,
        /// Maximum number of items that stay.
        keep_last: u64,
    },
    /// Change nothing, but refuse the commit unless the variable has this version and this value before all its changes.
    ///
    /// The caller has read the value from a commit that was not decided yet. If that one was refused, another writer may
    /// have made the same version, so only the value shows whether the read was right.
    Expect {
        /// The version.
        version: u64,
        /// The value, as it is stored.
        value: Value,
    },
    /// An `Add` in a sealed session, whose sum the node has computed and encrypted. Nodes propose it from version 18.
    SealedAdd {
        /// The sum, or the reason for refusing it.
        sum: Result<Value, Rejection>,
        /// [`VariableRow::position`](crate::VariableRow::position) of the value that the node has added to; 0 if the
        /// variable was missing. If that has changed, the node computes the sum again.
        position: u64,
    },
}

impl ChangeAction {
    /// Whether this is only a condition of its commit.
    pub fn is_condition(&self) -> bool {
        matches!(self, Self::Expect { .. })
    }

    /// The change of the end of a list, if this is one.
    pub fn list_mut(&mut self) -> Option<&mut ListChange> {
        match self {
            Self::List(list) | Self::TrimmedList { list, .. } => Some(list),
            _ => None,
        }
    }
}

/// The end of a tool call, for the log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum CommittedCall {
    /// For the journal `outcome`.
    Record(Box<CallRecord>),
    /// For the journal `full`, and for calls with an idempotency key.
    End(Box<EndCall>),
}

impl CommittedCall {
    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        match self {
            Self::Record(record) => {
                let calls = vec![(**record).clone()];
                RecordCalls { calls }.decide(rows, context)
            }
            Self::End(end) => end.decide(rows, context),
        }
    }
}

impl CommandBody for Commit {
    const HAS_VALUES: bool = true;

    fn size_bytes(&self) -> usize {
        let seen = self.seen.iter().map(|seen| seen.name.len() + seen.id.len());
        let changes = self.changes.iter().map(|change| {
            let value = match &change.action {
                ChangeAction::Set { value, .. }
                | ChangeAction::Add { amount: value, .. }
                | ChangeAction::SealedAdd { sum: value, .. } => {
                    value.as_ref().map_or(0, value_bytes)
                }
                ChangeAction::List(list) | ChangeAction::TrimmedList { list, .. } => {
                    let opened = list
                        .opened
                        .as_ref()
                        .map_or(0, |opened| opened.items.bytes());
                    let items = list.items.as_ref().map_or(0, ListItems::bytes);
                    usize::try_from(items + opened).unwrap_or(usize::MAX)
                }
                ChangeAction::Expect { value, .. } => value_bytes(value),
                ChangeAction::Delete => 0,
            };
            change.name.len() + change.written_at.len() + value
        });
        let call = match &self.call {
            Some(CommittedCall::Record(_)) => 2 * CALL_BYTES,
            Some(CommittedCall::End(end)) => end.size_bytes(),
            None => 0,
        };
        seen.sum::<usize>() + changes.sum::<usize>() + call
    }

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        self.decide_within(rows, context, &mut Work::new(context.limits))
    }
}

impl Commit {
    /// The changes without the conditions.
    pub(super) fn to_make(&self) -> impl Iterator<Item = &VariableChange> {
        let changes = self.changes.iter();
        changes.filter(|change| !change.action.is_condition())
    }

    /// Decide the commit as a part of this work.
    pub(super) fn decide_within(
        &self,
        rows: &dyn Rows,
        context: Context<'_>,
        work: &mut Work,
    ) -> Result<Decision, DecideError> {
        let session = live_session(rows, context, &self.session_id)?;
        conflicts::check(self, rows, &session, work)?;
        check_count(self.to_make().count(), context.limits)?;
        let mut draft = Draft::new(rows, context, &self.session_id);
        let seal = Seal::of_session(rows, &session)?;
        let mut changes = Changes::new(&self.session_id, seal, work);
        for change in self.to_make() {
            match changes.decide(&draft, draft.context(), change) {
                Ok(Some(event)) => draft.push(&change.name, event),
                Ok(None) => {}
                Err(DecideError::Rejected(rejection)) => {
                    return Err(rejection.at_line(&change.written_at).into());
                }
                Err(error) => return Err(error),
            }
        }
        let mut events = draft.into_events();
        let mut ended = None;
        if let Some(call) = &self.call {
            let context = Context {
                position: context.position + events.len() as u64,
                ..context
            };
            let decision = call.decide(rows, context)?;
            events.extend(decision.events);
            ended = EndedCall::from_answer(decision.answer);
        }
        Ok(Decision {
            answer: Answer::Committed {
                changed: changes.changed,
                sums: changes.sums,
                lists: changes.lists,
                attempt: self.attempt,
                call: ended,
            },
            events,
        })
    }
}

fn check_count(count: usize, limits: &Limits) -> Result<(), Rejection> {
    let max = limits.batch_variables_max;
    if count as u64 <= max {
        return Ok(());
    }
    Err(Rejection::invalid(format!(
        "the commit changes {count} variables, the limit batch_variables_max is {max}; hint: change fewer at once, or raise the limit"
    ))
    .because(Reason::TooLarge)
    .with_limit("batch_variables_max"))
}
