//! The rows as they are after the changes that a commit has made so far.

use std::cell::RefCell;
use std::collections::BTreeSet;

use crate::commands::Context;
use crate::evolve::evolve_without_wakes;
use crate::{Cause, Event, Overlay, Payload, Principal, Row, RowKey, Rows, RowsError};

/// The events of a commit. Nothing is written: if a later change is refused, the draft is dropped.
///
/// Events are applied to its rows only when a read may depend on them. Most commits only set variables that exist, and
/// never need this.
pub(in crate::commands) struct Draft<'a> {
    base: &'a dyn Rows,
    context: Context<'a>,
    session_id: &'a str,
    state: RefCell<State<'a>>,
}

struct State<'a> {
    rows: Overlay<&'a dyn Rows>,
    /// The first events, which `rows` have.
    applied: Vec<Payload>,
    /// The later ones.
    pending: Vec<Payload>,
    /// The variables that the pending events set; `None` if one of them does something else.
    only_set: Option<BTreeSet<&'a str>>,
}

impl<'a> Draft<'a> {
    pub(in crate::commands) fn new(
        rows: &'a dyn Rows,
        context: Context<'a>,
        session_id: &'a str,
    ) -> Self {
        Self {
            base: rows,
            context,
            session_id,
            state: RefCell::new(State {
                rows: Overlay::new(rows),
                applied: Vec::new(),
                pending: Vec::new(),
                only_set: Some(BTreeSet::new()),
            }),
        }
    }

    /// The context for the next event.
    pub(in crate::commands) fn context(&self) -> Context<'a> {
        let state = self.state.borrow();
        let events = state.applied.len() + state.pending.len();
        Context {
            position: self.context.position + events as u64,
            ..self.context
        }
    }

    /// Add the event of a change of this variable.
    pub(in crate::commands) fn push(&mut self, name: &'a str, event: Payload) {
        let state = self.state.get_mut();
        match (&event, &mut state.only_set) {
            (Payload::VariableSet(_), Some(names)) => {
                names.insert(name);
            }
            _ => state.only_set = None,
        }
        state.pending.push(event);
    }

    /// Add an event that is about no variable.
    pub(in crate::commands) fn push_other(&mut self, event: Payload) {
        self.push("", event);
    }

    pub(in crate::commands) fn into_events(self) -> Vec<Payload> {
        let mut state = self.state.into_inner();
        if state.applied.is_empty() {
            return state.pending;
        }
        state.applied.append(&mut state.pending);
        state.applied
    }

    fn apply_pending(&self, state: &mut State<'a>) -> Result<(), RowsError> {
        for payload in state.pending.drain(..) {
            let event = Event {
                position: self.context.position + state.applied.len() as u64,
                session_id: self.session_id.to_owned(),
                revision: 0,
                raft_index: 0,
                raft_term: 0,
                time_ms: self.context.time_ms,
                principal: Principal::default(),
                cause: Cause::default(),
                answer: None,
                payload,
            };
            evolve_without_wakes(&mut state.rows, &event)?;
            state.applied.push(event.payload);
        }
        state.only_set = Some(BTreeSet::new());
        Ok(())
    }
}

impl Rows for Draft<'_> {
    fn get(&self, key: &RowKey) -> Result<Option<Row>, RowsError> {
        let mut state = self.state.borrow_mut();
        // To set a variable changes no other variable.
        let is_current = matches!(
            (key, &state.only_set),
            (RowKey::Variable(_, name), Some(names)) if !names.contains(name.as_str())
        );
        if !is_current {
            self.apply_pending(&mut state)?;
        }
        match state.applied.is_empty() {
            true => self.base.get(key),
            false => state.rows.get(key),
        }
    }
}
