//! Runs one watch: determines where it starts, then sends each change once and in order. If it can't, it ends with an
//! error that says where to resume.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use snakepit_machine::Rejection;
use snakepit_proto::bridge::{VariableUpdate, WatchVariablesRequest};
use snakepit_proto::headers;
use snakepit_proto::session::{Job, WatchUpdate};
use snakepit_storage::state_store::is_unreachable;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::Status;

use super::change::{self, Change, JobChange, VariableChange};
use super::drafts::{DraftWatch, Start};
use super::hub::{Hub, Subscription};
use super::jobs::{self, JobEntry, JobWatch};
use super::resume::resume_position;
use super::values::{self, InitialValue};
use crate::failure::Failure;
use crate::messages::convert::ViewContext;
use crate::request::Trail;
use crate::services::{Node, Reply, Scope};
use crate::tasks;

/// How many updates are buffered for the connection. Later changes wait in the hub's feed for the session.
const UPDATE_BUFFER: usize = 16;
/// The most variables that one request may name.
const IDENTIFIERS_MAX: usize = 10_000;
/// The limits on the number and total size of the events in one read.
const READ_EVENTS: usize = 256;
const READ_BYTES: usize = 4 << 20;
/// How often to check for what no event announces: queued jobs that have started, erasures, and the end of the watching call.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A newly started watch.
pub(crate) struct StartedWatch {
    pub(crate) updates: mpsc::Receiver<Result<WatchUpdate, Status>>,
    /// How many of the updates carry initial values.
    pub(crate) initial_count: usize,
    /// All other updates come after this position.
    pub(crate) position: u64,
}

/// Starts a watch.
pub(crate) async fn watch(
    mut scope: Scope,
    request: WatchVariablesRequest,
    with_jobs: bool,
) -> Reply<StartedWatch> {
    if with_jobs {
        scope.context.check_may_wait()?;
    }
    if request.variable_identifiers.len() > IDENTIFIERS_MAX {
        return Err(Failure::Invalid(format!(
            "the watch names {} variables, the limit is {IDENTIFIERS_MAX}; hint: omit the names to watch the whole session",
            request.variable_identifiers.len()
        )));
    }
    let session_id = request.session_id.clone();
    let with_drafts = request.drafts;
    // A whole list could have parts that the watch hasn't reached yet, and whose drafts it would go on sending.
    let list_changes = request.list_changes || with_drafts;
    let follows_jobs = with_jobs || with_drafts;
    // Subscribe before reading, so that no change in between is missed.
    let subscription = Hub::subscribe(&scope, &session_id, follows_jobs)?;
    let filter = BTreeSet::from_iter(request.variable_identifiers.iter().cloned());
    let read = scope.read_session(&session_id, move |state, session, view| {
        let is_new = request.after_position == 0 && request.after_index == 0;
        let with_values = is_new && request.include_initial_values;
        let (values, position, jobs) = state.with_view(|rows| {
            let (values, position) = match is_new {
                true => values::start(rows, &session.id, &filter, with_values, follows_jobs, view)?,
                false => (Vec::new(), 0),
            };
            let jobs = with_jobs.then(|| jobs::start(state, rows, session, with_values));
            Ok::<_, Failure>((values, position, jobs.transpose()?))
        })?;
        let position = match is_new {
            true => position,
            false => resume_position(state, &request)?,
        };
        // Fail before the watch is accepted if it needs an unreachable archive. Clients take an accepted watch for a
        // success, and would reconnect forever.
        if position < state.dropped() {
            state.session_events(&session.id, position + 1, READ_EVENTS, READ_BYTES)?;
        }
        // The feed may miss events that were stored before the subscription, so read the log up to here.
        let (log_end, _) = state.with_view(|state| state.chain_head())?;
        Ok((filter, values, jobs, position, log_end))
    });
    let (index, (filter, values, jobs, position, log_end)) = read.await?;
    let (jobs, initial_jobs) = jobs.unzip();
    let initial = (values, initial_jobs.unwrap_or_default());
    let (updates, outgoing) = mpsc::channel(UPDATE_BUFFER);
    // The watch has a separate permit, so it no longer counts as a request in flight.
    scope.context.permit = None;
    let scope = Arc::new(scope);
    let drafts =
        with_drafts.then(|| DraftWatch::new(scope.clone(), session_id.clone(), filter.clone()));
    let watch = Watch {
        node: scope.node.clone(),
        session_id,
        filter,
        call_token: scope.context.call_token.clone(),
        view: scope.context.view(0),
        trail: scope.context.trail.clone(),
        list_changes,
        position,
        updates,
        jobs: jobs.map(|jobs| JobWatch::new(scope, jobs)),
        drafts: None,
    };
    let started = StartedWatch {
        updates: outgoing,
        initial_count: initial.0.len() + initial.1.len(),
        position,
    };
    tasks::spawn(watch.run(initial, log_end, drafts.map(Box::new), subscription));
    Ok((index, started))
}

struct Watch {
    node: Arc<Node>,
    session_id: String,
    /// The ids and names from the request. If empty, the whole session is watched.
    filter: BTreeSet<String>,
    /// The call token if a tool is watching, otherwise empty.
    call_token: String,
    view: ViewContext,
    trail: Option<Arc<Trail>>,
    /// Whether the client accepts list changes instead of whole lists.
    list_changes: bool,
    /// The position of the last event processed.
    position: u64,
    updates: mpsc::Sender<Result<WatchUpdate, Status>>,
    /// `None` if the client wants only variables.
    jobs: Option<JobWatch>,
    /// `None` if the client wants no drafts, and until the watch has caught up.
    drafts: Option<Box<DraftWatch>>,
}

/// The variables and jobs that a watch sends first.
type InitialState = (Vec<InitialValue>, Vec<JobEntry>);

impl Watch {
    async fn run(
        mut self,
        initial: InitialState,
        log_end: u64,
        drafts: Option<Box<DraftWatch>>,
        subscription: Subscription,
    ) {
        if let Err(failure) = self.follow(initial, log_end, drafts, subscription).await {
            let needs_archive =
                matches!(&failure, Failure::Storage(error) if is_unreachable(error));
            let mut status = self.node.replica.status(failure);
            // This tells the client that the next watch will be accepted too, and then fail again.
            if needs_archive {
                headers::insert_text(status.metadata_mut(), headers::REASON, "archived");
            }
            if let Some(trail) = &self.trail {
                trail.access().record_error(&status);
            }
            let _ = self.updates.send(Err(status)).await;
        }
    }

    /// Sends updates until the client disconnects or the watch fails. Changes up to `log_end` are read from the log.
    async fn follow(
        &mut self,
        initial: InitialState,
        log_end: u64,
        drafts: Option<Box<DraftWatch>>,
        mut subscription: Subscription,
    ) -> Result<(), Failure> {
        self.send_initial(initial).await?;
        self.catch_up(log_end).await?;
        // The futures for drafts are boxed, so that they don't enlarge every watch.
        if let Some(drafts) = drafts {
            Box::pin(self.start_drafts(drafts)).await?;
        }
        let replica = self.node.replica.clone();
        let mut out_of_date = std::pin::pin!(replica.until_out_of_date());
        let needs_polls =
            self.jobs.is_some() || self.drafts.is_some() || !self.call_token.is_empty();
        let mut poll = tokio::time::interval(POLL_INTERVAL);
        loop {
            let change = tokio::select! {
                // Drafts come last, because only changes can overflow their feed.
                biased;
                () = self.updates.closed() => return Ok(()),
                _ = poll.tick(), if needs_polls => {
                    self.check_call_is_running()?;
                    self.send_queued_jobs().await?;
                    if let Some(drafts) = &mut self.drafts {
                        let discards = Box::pin(drafts.hide()).await?;
                        self.send_all(discards).await?;
                    }
                    continue;
                }
                () = &mut out_of_date => return Err(self.not_ready_error()),
                change = subscription.changes.recv() => change,
                Some(()) = OptionFuture::from(self.drafts.as_mut().map(|it| it.until_due())) => {
                    Box::pin(self.send_drafts()).await?;
                    continue;
                }
            };
            match change {
                Ok(change) => self.process(&change).await?,
                Err(RecvError::Lagged(missed)) => {
                    let message = format!(
                        "the client fell behind and missed {missed} changes; hint: watch again with after_position={}",
                        self.position
                    );
                    return Err(Failure::FellBehind(message, Some(self.position)));
                }
                Err(RecvError::Closed) => {
                    return Err(Failure::Unavailable(format!(
                        "this node no longer serves watches; hint: watch on another node with after_position={}",
                        self.position
                    )));
                }
            }
        }
    }

    /// Sends the initial values and jobs. Only the last of these updates carries the watch's position, because a client
    /// may resume from that position only after it has received all of them.
    async fn send_initial(&mut self, (values, jobs): InitialState) -> Result<(), Failure> {
        let (mut unsent_count, position) = (values.len() + jobs.len(), self.position);
        let mut next_position = || {
            unsent_count -= 1;
            if unsent_count == 0 { position } else { 0 }
        };
        for value in values {
            let update = value.update(&self.node.replica, &self.session_id, &self.view);
            let mut update = update.await?;
            update.position = next_position();
            self.send(update, None).await?;
        }
        for job in jobs {
            self.send_job(jobs::update(next_position(), &job), job)
                .await?;
        }
        Ok(())
    }

    /// Follows the attempts that are running now.
    async fn start_drafts(&mut self, mut drafts: Box<DraftWatch>) -> Result<(), Failure> {
        let session_id = self.session_id.clone();
        let read = self
            .node
            .replica
            .read_view(move |state, rows| Start::read(state, rows, &session_id));
        let start = read.await?;
        self.catch_up(start.position).await?;
        start
            .running
            .iter()
            .try_for_each(|job| drafts.follow(job))?;
        for change in &start.recent {
            if let Change::Variable(variable) = change
                && let Some(update) = self.update(variable).await?
            {
                drafts.note_saved(&update);
            }
        }
        self.drafts = Some(drafts);
        Ok(())
    }

    /// Sends what steps have emitted. Items bypass the log, so they can overtake a saved part, a new access rule or an
    /// erasure. The watch therefore first passes all that was committed before them.
    async fn send_drafts(&mut self) -> Result<(), Failure> {
        let replica = &self.node.replica;
        let timeout = Duration::from_millis(replica.settings.limits.request_timeout_ms);
        if replica.catch_up(Instant::now() + timeout).await.is_err() {
            return Err(self.not_ready_error());
        }
        let end = replica.state.head().position;
        self.catch_up(end).await?;
        if let Some(drafts) = &mut self.drafts {
            let updates = drafts.flush().await?;
            self.send_all(updates).await?;
        }
        Ok(())
    }

    fn not_ready_error(&self) -> Failure {
        Failure::Unavailable(format!(
            "this node is not ready and may miss changes; hint: watch on another node with after_position={}",
            self.position
        ))
    }

    /// Sends the queued jobs whose state or reason has changed without an event.
    async fn send_queued_jobs(&mut self) -> Result<(), Failure> {
        if let Some(jobs) = &self.jobs {
            for job in jobs.changed_queued_jobs(self.position).await? {
                self.send_job(jobs::update(self.position, &job), job)
                    .await?;
            }
        }
        Ok(())
    }

    async fn send_job(&mut self, update: VariableUpdate, job: JobEntry) -> Result<(), Failure> {
        if let Some(jobs) = &mut self.jobs {
            let job = jobs.prepare_for_send(job, self.position).await?;
            self.send(update, Some(job)).await?;
        }
        Ok(())
    }

    async fn send_job_change(&mut self, position: u64, change: &JobChange) -> Result<(), Failure> {
        match (&mut self.drafts, change) {
            (Some(drafts), JobChange::Started(call_id)) => drafts.begin(call_id)?,
            (Some(drafts), JobChange::Stopped(call_id)) => {
                let discards = drafts.end(call_id);
                self.send_all(discards).await?;
            }
            _ => {}
        }
        let Some(jobs) = &mut self.jobs else {
            return Ok(());
        };
        let Some((update, job)) = jobs.job_after_event(position, change).await? else {
            return Ok(());
        };
        let job = jobs.prepare_for_send(job, position).await?;
        let is_visible = job.questions.iter().any(|question| question.id == position);
        if matches!(change, JobChange::QuestionOpened) && !is_visible {
            return Ok(());
        }
        self.send(update, Some(job)).await
    }

    /// Sends the changes in the log up to position `end`.
    async fn catch_up(&mut self, end: u64) -> Result<(), Failure> {
        let mut latest_rules = Default::default();
        while self.position < end {
            let (session_id, from) = (self.session_id.clone(), self.position + 1);
            let read = self.node.replica.read_blocking(move |state| {
                let events = state.session_events(&session_id, from, READ_EVENTS, READ_BYTES)?;
                let last = events.last().map(|event| event.position);
                let mut changes = Vec::new();
                for event in events.iter().filter(|event| event.position <= end) {
                    changes.extend(change::read(state, event, |_| true, &mut latest_rules)?);
                }
                Ok((last, changes, latest_rules))
            });
            let (last, changes);
            (last, changes, latest_rules) = read.await?;
            for (_, change) in changes {
                self.process(&change).await?;
            }
            self.position = last.map_or(end, |last| last.min(end)).max(self.position);
        }
        Ok(())
    }

    async fn process(&mut self, change: &Change) -> Result<(), Failure> {
        if change.position() <= self.position {
            return Ok(());
        }
        match change {
            Change::Ended(_) => Err(Rejection::no_session(&self.session_id).into()),
            Change::Job(position, change) => {
                self.send_job_change(*position, change).await?;
                self.position = *position;
                Ok(())
            }
            Change::Variable(variable) => {
                if let Some(update) = self.update(variable).await? {
                    if let Some(drafts) = &mut self.drafts {
                        drafts.note_saved(&update);
                    }
                    self.send(update, None).await?;
                }
                self.position = change.position();
                Ok(())
            }
        }
    }

    /// Returns `None` if the caller doesn't watch the variable, or may not.
    async fn update(&mut self, change: &VariableChange) -> Result<Option<VariableUpdate>, Failure> {
        let is_named = |name| self.filter.contains(name);
        if !(self.filter.is_empty() || is_named(&change.name) || is_named(&change.id)) {
            return Ok(None);
        }
        let rules = change.rules.each_ref().map(String::as_str);
        let (view, session_id) = (&self.view, &self.session_id);
        let Ok(readable) = view.watchable_under(session_id, &change.name, &rules) else {
            return Ok(None);
        };
        let update = change.update(readable)?;
        if !change.is_list_change() || self.list_changes {
            return Ok(Some(update));
        }
        let (session_id, view) = (session_id.clone(), view.clone());
        let rules = change.rules.clone();
        let read = self.node.replica.read_blocking(move |state| {
            values::with_full_list(state, &session_id, update, &rules, &view)
        });
        read.await
    }

    /// Fails if a tool started this watch and its call has ended, since the tool then loses access to the session.
    fn check_call_is_running(&self) -> Result<(), Failure> {
        if self.call_token.is_empty()
            || self.node.pools.context_of_token(&self.call_token).is_some()
        {
            return Ok(());
        }
        Err(Failure::Refused(
            "the call that started this watch has ended; hint: watch while the tool runs".into(),
        ))
    }

    async fn send_all(&mut self, updates: Vec<VariableUpdate>) -> Result<(), Failure> {
        for update in updates {
            self.send(update, None).await?;
        }
        Ok(())
    }

    async fn send(&mut self, update: VariableUpdate, job: Option<Job>) -> Result<(), Failure> {
        self.check_call_is_running()?;
        let (update, job) = (Some(update), job.map(Box::new));
        let sent = self.updates.send(Ok(WatchUpdate { update, job })).await;
        sent.map_err(|_| Failure::Refused("the client closed the watch".into()))
    }
}
