//! Applies events to rows. Nothing else changes rows. One file per family of events.

mod dependency;
mod job;
mod list;
mod log;
mod node;
mod optimization;
mod outage;
mod pool;
mod program;
mod release;
mod requests;
mod session;
mod subject;
mod tools;
mod user;
mod variable;
mod worker;

pub use job::{ENDED_JOBS_KEPT_MAX, ENDED_JOBS_KEPT_MS};
pub use requests::ended_session;
pub(crate) use requests::may_end_short_epoch;
pub use requests::{REQUESTS_KEPT_MAX, REQUESTS_KEPT_MIN, REQUESTS_KEPT_MS, SHORT_EPOCH_MS};

use std::sync::Arc;

use crate::rows::wrong_type;
use crate::{
    Event, HeadRow, Lifetime as _, Payload, Row, RowKey, RowsError, RowsExt as _, RowsMut,
    SessionRow, Value, VariableRow, stored,
};

/// Apply one event to the rows.
pub fn evolve(rows: &mut dyn RowsMut, event: &Event) -> Result<(), RowsError> {
    apply(Fold::begin(rows, event)?)
}

/// Like [`evolve`], for rows that are thrown away. Waking jobs there would be work that no limit has checked yet.
pub(crate) fn evolve_without_wakes(rows: &mut dyn RowsMut, event: &Event) -> Result<(), RowsError> {
    let mut fold = Fold::begin(rows, event)?;
    fold.wakes_jobs = false;
    apply(fold)
}

fn apply(mut fold: Fold<'_>) -> Result<(), RowsError> {
    let event = fold.event;
    match &event.payload {
        Payload::SessionCreated(body) => session::created(&mut fold, body)?,
        Payload::SessionTouched(_) => session::touched(&mut fold)?,
        Payload::SessionDeleted(_) | Payload::SessionExpired(_) => session::ended(&mut fold)?,
        Payload::SessionTtlSet(body) => session::ttl_set(&mut fold, body.ttl_ms)?,
        Payload::SessionExtended(body) => session::extended(&mut fold, body.deadline_ms)?,
        Payload::VariableRegistered(body) => variable::registered(&mut fold, body)?,
        Payload::VariableSet(body) => variable::set(
            &mut fold,
            &body.name,
            &body.value,
            &body.metadata,
            body.version,
        )?,
        Payload::VariableRolledBack(body) => variable::set(
            &mut fold,
            &body.name,
            &body.value,
            &body.metadata,
            body.version,
        )?,
        Payload::VariableDeleted(body) => variable::deleted(&mut fold, &body.name)?,
        Payload::ListChanged(body) => list::changed(&mut fold, body)?,
        Payload::VariableAccessSet(body) => variable::access_set(&mut fold, body)?,
        Payload::DependencyAdded(body) => dependency::added(&mut fold, body)?,
        Payload::DependencyRemoved(body) => dependency::removed(&mut fold, body)?,
        Payload::OptimizationStarted(body) => optimization::started(&mut fold, body)?,
        Payload::OptimizationStopped(body) => optimization::stopped(&mut fold, &body.name)?,
        Payload::ProgramPut(body) => program::put(&mut fold, body)?,
        Payload::ProgramDeleted(body) => program::ended(&mut fold, &body.program_id)?,
        Payload::ProgramExpired(body) => program::ended(&mut fold, &body.program_id)?,
        Payload::ProgramExtended(body) => program::extended(&mut fold, body)?,
        Payload::ProgramRenewed(body) => program::renewed(&mut fold, &body.program_id)?,
        Payload::ToolsRegistered(body) => tools::registered(&mut fold, body)?,
        Payload::PoolPut(body) => pool::put(&mut fold, body)?,
        Payload::PoolRemoved(body) => {
            pool::removed(&mut fold, &body.name)?;
            release::pool_removed(&mut fold, &body.name)?;
        }
        Payload::ReleaseStaged(body) => release::staged(&mut fold, body)?,
        Payload::ReleasePartPut(body) => release::part_put(&mut fold, body)?,
        Payload::RolloutEnded(body) => release::ended(&mut fold, body)?,
        Payload::WorkerBound(body) => worker::bound(&mut fold, body)?,
        Payload::WorkerUnbound(body) => worker::unbound(&mut fold, &body.pool)?,
        // Calls are stored only in the log. In its session, a call counts as a use.
        Payload::CallStarted(_)
        | Payload::CallEnded(_)
        | Payload::WorkersControlled(_)
        | Payload::CallChunksPut(_)
        | Payload::CallsRecorded(_)
        | Payload::CallKeyHeld(_) => {
            if !event.session_id.is_empty() {
                fold.record_use()?;
            }
        }
        Payload::EventsArchived(body) => log::archived(&mut fold, body)?,
        Payload::SubjectPut(body) => subject::put(&mut fold, body)?,
        Payload::SubjectErased(body) => subject::erased(&mut fold, &body.name)?,
        Payload::NodePut(body) => node::put(&mut fold, body)?,
        Payload::NodeRemoved(body) => node::removed(&mut fold, body.node)?,
        Payload::BackupMade(body) => log::backed_up(&mut fold, body.position)?,
        Payload::OutageEnded(body) => outage::ended(&mut fold, body)?,
        Payload::UserPut(body) => user::put(&mut fold, body)?,
        Payload::UserRemoved(body) => user::removed(&mut fold, &body.name)?,
        Payload::ClusterRestored(body) => log::restored(&mut fold, body),
        Payload::EventRemoved(body) => removed(&mut fold, *body)?,
        Payload::JobSubmitted(body) => job::change(&mut fold, |jobs| jobs.submitted(body))?,
        Payload::JobDue(body) => job::change(&mut fold, |jobs| jobs.due(body))?,
        Payload::JobStarted(body) => job::change(&mut fold, |jobs| jobs.started(body))?,
        Payload::JobPostponed(body) => job::change(&mut fold, |jobs| jobs.postponed(body))?,
        Payload::JobEnded(body) => job::change(&mut fold, |jobs| jobs.ended(body))?,
        Payload::JobsPaused(body) => job::paused(&mut fold, body)?,
        Payload::JobStopRequested(body) => job::change(&mut fold, |jobs| jobs.stopped(body))?,
        Payload::JobStepStored(body) => job::change(&mut fold, |jobs| jobs.step_stored(body))?,
        Payload::JobEntryRecorded(body) => {
            job::change(&mut fold, |jobs| jobs.entry_recorded(body))?
        }
        Payload::JobAnswered(body) => job::change(&mut fold, |jobs| jobs.answered(body))?,
    }
    requests::keep(&mut fold)?;
    fold.end();
    Ok(())
}

/// In a session that stays, a removed event changes the counters and the deadline as the original did.
fn removed(fold: &mut Fold<'_>, body: stored::EventRemoved) -> Result<(), RowsError> {
    if fold.event.session_id.is_empty() {
        return Ok(());
    }
    if body.ended_job {
        job::change(fold, |jobs| {
            jobs.count_ended();
            Ok(())
        })?;
    }
    if body.stored_answer {
        requests::count_in_session(fold)?;
    }
    fold.record_use()
}

/// State while one event is applied. Nearly every event changes the rows of the cluster and of its session, so both are
/// read once and written once.
struct Fold<'a> {
    rows: &'a mut dyn RowsMut,
    event: &'a Event,
    head: HeadRow,
    session: Option<Arc<SessionRow>>,
    /// Key of the variable that was read last, reused when the variable is written.
    variable_key: Option<RowKey>,
    wakes_jobs: bool,
}

impl<'a> Fold<'a> {
    fn begin(rows: &'a mut dyn RowsMut, event: &'a Event) -> Result<Self, RowsError> {
        let mut head = match rows.take(&RowKey::Head)? {
            None => HeadRow::default(),
            Some(Row::Head(head)) => head,
            Some(_) => return Err(wrong_type(&RowKey::Head)),
        };
        head.position = event.position;
        head.time_ms = event.time_ms;
        if event.session_id.is_empty() && !matches!(event.payload, Payload::EventRemoved(_)) {
            head.revision = event.revision;
        }
        Ok(Self {
            wakes_jobs: rows.keeps_jobs(),
            rows,
            event,
            head,
            session: None,
            variable_key: None,
        })
    }

    /// Write the rows of the session and the cluster.
    fn end(self) {
        if let Some(session) = self.session {
            let key = RowKey::Session(session.id.clone());
            self.rows.put(key, Row::Session(session));
        }
        self.rows.put(RowKey::Head, Row::Head(self.head));
    }

    /// The event's session, which must exist.
    fn session(&mut self) -> Result<&mut SessionRow, RowsError> {
        if self.session.is_none() {
            let key = RowKey::Session(self.event.session_id.clone());
            self.session = match self.rows.take(&key)? {
                None => None,
                Some(Row::Session(session)) => Some(session),
                Some(_) => return Err(wrong_type(&key)),
            };
        }
        let event = self.event;
        self.session
            .as_mut()
            .map(Arc::make_mut)
            .ok_or_else(|| invalid_event(event, "its session does not exist"))
    }

    /// Remove the event's session, which must exist.
    fn take_session(&mut self) -> Result<Arc<SessionRow>, RowsError> {
        self.session()?;
        self.session
            .take()
            .ok_or_else(|| self.invalid_event("its session does not exist"))
    }

    /// Count the event as a use of its session, and move the deadline if necessary.
    fn record_use(&mut self) -> Result<(), RowsError> {
        let event = self.event;
        let session = self.session()?;
        session.revision = event.revision;
        if session.wants_touch(event.time_ms) {
            let ttl_ms = session.ttl_ms;
            self.renew(ttl_ms)?;
        }
        Ok(())
    }

    /// Let the event's session live for this time from now on. While it has open jobs, no row lists its deadline.
    fn renew(&mut self, ttl_ms: u64) -> Result<(), RowsError> {
        let event = self.event;
        let is_listed = !self.rows.has_open_jobs(&event.session_id)?;
        if is_listed {
            let session = self.take_session()?;
            outage::unlist(self, &*session)?;
            self.session = Some(session);
        }
        let session = self.session()?;
        session.ttl_ms = ttl_ms;
        session.touched_ms = event.time_ms;
        if is_listed {
            let deadline = self.deadline_key()?;
            self.rows.put(deadline, Row::Deadline);
        }
        Ok(())
    }

    /// The key that lists the deadline of the event's session after a use, which ends any extension.
    fn deadline_key(&mut self) -> Result<RowKey, RowsError> {
        let session = self.session()?;
        Ok(session.deadline_key(session.own_deadline_ms()))
    }

    /// Take a variable of the event's session, which must exist, to write it again.
    fn variable(&mut self, name: &str) -> Result<Arc<VariableRow>, RowsError> {
        self.find_variable(name)?
            .ok_or_else(|| self.invalid_event("its variable does not exist"))
    }

    /// Take a variable of the event's session, if it exists, to write it again.
    fn find_variable(&mut self, name: &str) -> Result<Option<Arc<VariableRow>>, RowsError> {
        let key = RowKey::Variable(self.event.session_id.clone(), name.to_owned());
        match self.rows.take(&key)? {
            None => Ok(None),
            Some(Row::Variable(row)) => {
                self.variable_key = Some(key);
                Ok(Some(row))
            }
            Some(_) => Err(wrong_type(&key)),
        }
    }

    fn put_variable(&mut self, row: Arc<VariableRow>) {
        let key = match self.variable_key.take() {
            Some(RowKey::Variable(session_id, name)) if name == row.name => {
                RowKey::Variable(session_id, name)
            }
            _ => RowKey::Variable(self.event.session_id.clone(), row.name.clone()),
        };
        self.rows.put(key, Row::Variable(row));
    }

    /// The value of the event, which must have one.
    fn value(&self, value: &Option<Value>) -> Result<Value, RowsError> {
        let missing = || self.invalid_event("it has no value");
        value.clone().ok_or_else(missing)
    }

    fn invalid_event(&self, reason: &str) -> RowsError {
        invalid_event(self.event, reason)
    }
}

fn invalid_event(event: &Event, reason: &str) -> RowsError {
    RowsError {
        key: format!("of event {} ({})", event.position, event.payload.name()),
        reason: reason.to_owned(),
    }
}
