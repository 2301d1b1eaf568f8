//! Finds the events that end a workflow's open waits. The worker compares them with its deadlines, and records the earliest.

use std::cell::Cell;
use std::sync::Arc;

use prost::Message as _;
use snakepit_keys::Key;
use snakepit_machine::{
    Event, ID_BYTES_MAX, JobRow, JobRows as _, OpenWait, Payload, Rejection, RowsExt as _,
};
use snakepit_proto::session::{
    GetJobRequest, PollWaitsRequest, PollWaitsResponse, StepResult, WaitEvent,
};
use snakepit_storage::{StateStore, StateView};

use super::signals::{SignalSearch, find_first};
use super::take_entry;
use crate::failure::{Failure, check_length, invalid_data};
use crate::jobs::read::job_from_row;
use crate::jobs::{Jobs, first_submit, row_after_event};
use crate::messages::convert::ViewContext;
use crate::replica::events::event_at;
use crate::replica::sealing::{decrypt_bytes, journal_aad};
use crate::request::RequestContext;

/// The event that ends a wait, and for a wait for jobs the one that has ended last.
type Ending = (WaitEvent, Option<Arc<JobRow>>);

impl Jobs {
    /// Polls the calling attempt's waits. Each comes with the position of the last signal that it has consumed.
    pub(crate) async fn poll_waits(
        &self,
        context: &RequestContext,
        request: PollWaitsRequest,
    ) -> Result<PollWaitsResponse, Failure> {
        let now_ms = self.replica.catch_up_for(context).await?.time_ms;
        let job = self.calling_job(context)?;
        let key = self.replica.session_key(context, &job.session_id).await?;
        let view = context.view(now_ms);
        let read = self.replica.read_view(move |state, rows| {
            let poll = Poll {
                state,
                rows,
                view: &view,
                job: &job,
                key: key.as_deref(),
            };
            poll.run(&request, now_ms)
        });
        let (mut response, ended_job) = read.await?;
        if let Some(row) = ended_job {
            let job = job_from_row(&self.replica.state.rows(), &row)?;
            let request = GetJobRequest::default();
            response.events[0].job = Some(self.add_values(context, &request, (row, job)).await?);
        }
        Ok(response)
    }
}

/// One consistent look at a workflow's waits.
struct Poll<'a> {
    state: &'a StateStore,
    rows: &'a StateView<'a>,
    view: &'a ViewContext,
    job: &'a JobRow,
    key: Option<&'a Key>,
}

impl Poll<'_> {
    /// Also returns the job of the first event, if it has one.
    fn run(
        &self,
        request: &PollWaitsRequest,
        now_ms: u64,
    ) -> Result<(PollWaitsResponse, Option<Arc<JobRow>>), Failure> {
        let workflow = self
            .rows
            .workflow(&self.job.session_id, &self.job.name)?
            .unwrap_or_default();
        let head = self.rows.head()?;
        let mut first: Option<Ending> = None;
        let (mut events, mut skipping) = (Vec::new(), Vec::new());
        for (&start, &consumed) in &request.waits {
            let wait = workflow.waits.get(&start).ok_or_else(|| {
                Rejection::refused(format!("wait {start} is not open; hint: end the attempt"))
            })?;
            let search = self.search(wait, request.skip_consumed.contains(&start))?;
            let ending = self.find_ending(&search, consumed);
            skipping.extend(search.has_skipped.get().then_some(start));
            let mut ending = match ending {
                Ok(None) => continue,
                Ok(Some(ending)) => ending,
                Err(Failure::Rejected(rejection)) => (refusal(rejection), None),
                Err(failure) => return Err(failure),
            };
            ending.0.start = start;
            // What happened before the wait is in time, even if the timeout is 0 and the worker's clock lags.
            if ending.0.position < wait.position && wait.deadline_ms > 0 {
                ending.0.time_ms = ending.0.time_ms.min(wait.deadline_ms);
            }
            let later = match &first {
                Some((event, _)) if event.position <= ending.0.position => Some(ending),
                _ => first.replace(ending),
            };
            events.extend(later.map(|(event, _)| WaitEvent {
                value: None,
                ..event
            }));
        }
        events.sort_by_key(|event| (event.position, event.start));
        let (first, job) = first.unzip();
        let stop = (workflow.stop > 0).then(|| event_at(self.state, workflow.stop));
        let response = PollWaitsResponse {
            position: head.position,
            now_ms: now_ms.max(head.time_ms),
            events: first.into_iter().chain(events).collect(),
            stop: stop.transpose()?.map(|event| wait_event(&event, None)),
            is_stop_delivered: workflow.is_stop_delivered,
            skipping,
            signal_version: self.signal_version(request)?,
        };
        Ok((response, job.flatten()))
    }

    fn search<'a>(
        &'a self,
        wait: &'a OpenWait,
        skips_consumed: bool,
    ) -> Result<SignalSearch<'a>, Failure> {
        let Self {
            state,
            rows,
            view,
            job,
            ..
        } = *self;
        let is_run = !job.cron.is_empty() || snakepit_schedule::is_run(rows, job)?;
        let first_submit = match skips_consumed && !is_run {
            true => first_submit(state, rows, job)?,
            false => None,
        };
        Ok(SignalSearch {
            state,
            rows,
            view,
            job,
            wait,
            is_run,
            first_submit,
            has_skipped: Cell::default(),
        })
    }

    /// Answers the search of a job that has no journal, and so no open wait, if that search skips a write.
    fn signal_version(&self, request: &PollWaitsRequest) -> Result<Option<u64>, Failure> {
        let Some(signal) = &request.signal else {
            return Ok(None);
        };
        check_length("variable", &signal.variable, ID_BYTES_MAX)?;
        let wait = OpenWait {
            variable: signal.variable.clone(),
            by: vec![signal.by.clone()],
            ..OpenWait::default()
        };
        let search = self.search(&wait, true)?;
        if search.first_submit.is_none() {
            return Ok(None);
        }
        let version = search.first_of_variable(signal.position, u64::MAX)?;
        let number = version.map_or(0, |version| version.number);
        Ok(search.has_skipped.get().then_some(number))
    }

    fn find_ending(
        &self,
        search: &SignalSearch<'_>,
        consumed: u64,
    ) -> Result<Option<Ending>, Failure> {
        let Self {
            state, job, key, ..
        } = *self;
        let wait = search.wait;
        if !wait.variable.is_empty() {
            let Some(version) = search.first_after(consumed)? else {
                return Ok(None);
            };
            return Ok(Some((
                wait_event(&version.event, Some(search.value(&version)?)),
                None,
            )));
        }
        if !wait.is_question() {
            return self.end_of_jobs(wait);
        }
        if wait.fired == 0 {
            return Ok(None);
        }
        let event = event_at(state, wait.fired)?;
        let Payload::JobAnswered(answer) = &event.payload else {
            return Err(invalid_data(format!("event {} is no answer", wait.fired)).into());
        };
        let value = decrypt_bytes(key, &journal_aad(&job.session_id, &job.name), &answer.value)?;
        Ok(Some((
            wait_event(&event, Some(StepResult::decode(&*value)?)),
            None,
        )))
    }

    fn end_of_jobs(&self, wait: &OpenWait) -> Result<Option<Ending>, Failure> {
        let entry = take_entry(&mut event_at(self.state, wait.position)?, None)?;
        let mut last: Option<Arc<JobRow>> = None;
        for (name, submitted) in entry.wait.unwrap_or_default().jobs {
            let job = self.awaited_job(&name, submitted)?;
            if job.state().is_open() && wait.deadline_ms == 0 {
                self.check_can_end(&job)?;
            }
            last = last
                .into_iter()
                .chain([job])
                .max_by_key(|job| job.last_event);
        }
        if !wait.jobs.is_empty() {
            return Ok(None);
        }
        let ending = last.as_ref().and_then(|job| job.ending.as_ref());
        let event = WaitEvent {
            position: last.as_ref().map_or(0, |job| job.last_event),
            time_ms: ending.map_or(0, |ending| ending.time_ms),
            ..WaitEvent::default()
        };
        Ok(Some((event, last)))
    }

    /// The job that was submitted at this position, even if it has been replaced or pruned since.
    fn awaited_job(&self, name: &str, submitted: u64) -> Result<Arc<JobRow>, Failure> {
        let id = &self.job.session_id;
        let job = match self.rows.job(id, name)? {
            Some(job) if job.submitted == submitted => Some(job),
            _ if submitted == 0 => None,
            _ => find_first(self.state, id, submitted, u64::MAX, |event| {
                match &event.payload {
                    Payload::JobEnded(end) if end.submitted == submitted => {
                        Ok(row_after_event(self.state, &event)?.map(Arc::new))
                    }
                    _ => Ok(None),
                }
            })?,
        };
        Ok(job.ok_or_else(|| Rejection::no_job(id, name))?)
    }

    /// Rejects a wait that would last forever.
    fn check_can_end(&self, awaited: &JobRow) -> Result<(), Failure> {
        let are_both_serial = self.job.serial
            && awaited.serial
            && !self.rows.is_serial_guess(self.job)?
            && !self.rows.is_serial_guess(awaited)?;
        let problem = if awaited.submitted == self.job.submitted {
            "that is the workflow itself; hint: wait for another job"
        } else if !awaited.cron.is_empty() {
            "a cron job runs until it is cancelled; hint: call status() to see its last run"
        } else if are_both_serial {
            "both are serial, so it starts only after the workflow; hint: remove serial=True from one of them"
        } else {
            return Ok(());
        };
        Err(Rejection::refused(format!("cannot wait for job {}: {problem}", awaited.id())).into())
    }
}

fn wait_event(event: &Event, value: Option<StepResult>) -> WaitEvent {
    WaitEvent {
        position: event.position,
        time_ms: event.time_ms,
        principal: event.principal.name.clone(),
        value,
        ..WaitEvent::default()
    }
}

fn refusal(rejection: Rejection) -> WaitEvent {
    WaitEvent {
        refusal_kind: rejection.kind.name().to_owned(),
        refusal: rejection.message,
        ..WaitEvent::default()
    }
}
