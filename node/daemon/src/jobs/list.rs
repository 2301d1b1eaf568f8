//! Lists jobs in pages: open jobs first, then finished ones. Each page is bounded by job count, size and rows scanned,
//! and never reveals sessions that the caller can't access.

mod cursor;

use std::io;
use std::sync::Arc;

use snakepit_client::JobFilter;
use snakepit_machine::{
    ID_BYTES_MAX, JOB_REASON_BYTES_MAX, JOBS_PREFIX, JobPlace, JobRow, JobRows as _, JobState,
    Rejection, RowKey, RowsExt as _, attempt_node,
};
use snakepit_proto::session::{Job, ListJobsRequest, ListJobsResponse, ToolJobs};
use snakepit_storage::state_store::{JobGroup, JobIndex, JobTime};
use snakepit_storage::{StateStorage as _, StateStore, StateView};

use self::cursor::Cursor;
use super::Jobs;
use super::read::{job_from_row, name_awaited_variable};
use super::workflows::Audience;
use crate::failure::{Failure, check_length};
use crate::messages::pages::{ResponseBudget, page_size};
use crate::request::{RequestContext, VerifiedUser};

/// The filter value that matches all open states.
const OPEN: &str = "open";
/// The filter values for the caller's inbox, and for blocked workflows.
const ASKING: &str = "asking";
const BLOCKED: &str = "blocked";
/// The default number of jobs per page.
const PAGE_SIZE: usize = 100;
/// Maximum number of jobs scanned for one page.
const SCANNED_MAX: usize = 10_000;
/// Maximum number of tools in the per-tool job counts.
const TOOLS_MAX: usize = 1_000;
/// Maximum size of the jobs on a page, in bytes.
const PAGE_BYTES: usize = 2 << 20;

impl Jobs {
    /// Reads one page. Also returns the states that the request selects.
    ///
    /// A job that a node has claimed but not started is `Running` in its row, but clients see it as ready. So if the
    /// request selects ready jobs, the page also includes running ones. The caller must find out which of them have
    /// really started, and remove those unless the request selects `Running` too.
    pub(crate) async fn list_jobs(
        &self,
        context: &RequestContext,
        request: ListJobsRequest,
    ) -> Result<(u64, ListJobsResponse, Vec<JobState>), Failure> {
        if !request.session_id.is_empty() {
            self.resolve_session(context, &request.session_id).await?;
        } else if context.call.is_some() {
            return Err(Failure::denied(
                "a tool cannot list the jobs of all sessions; hint: name its session".into(),
            ));
        }
        check_length("user", &request.user, ID_BYTES_MAX)?;
        check_length("name", &request.name, ID_BYTES_MAX)?;
        check_length("reason", &request.reason, JOB_REASON_BYTES_MAX)?;
        let inbox = (request.states == [ASKING]).then(|| Audience::of_inbox(context));
        let index: Option<IndexKey> = match &request.states[..] {
            [state] if state == ASKING => Some(RowKey::AskingJob),
            [state] if state == BLOCKED => Some(RowKey::BlockedJob),
            _ => None,
        };
        let selected_states = match index {
            Some(_) => parse_states(&[OPEN.to_owned()])?,
            None => parse_states(&request.states)?,
        };
        let mut states = selected_states.clone();
        states.extend(
            selected_states
                .contains(&JobState::Ready)
                .then_some(JobState::Running),
        );
        // Reserve half of the message for the per-tool counts and for reasons that are added later.
        let bytes_max = PAGE_BYTES.min(context.message_bytes_max / 2);
        let with_submit = request.with_submit;
        let query = JobQuery {
            state: self.replica.state.clone(),
            states,
            size: page_size("page_size", request.page_size, PAGE_SIZE)?,
            user: context.user.clone(),
            bytes_max,
            index,
            inbox: inbox.clone(),
            filter: JobFilter::from(&request),
            request,
        };
        let barrier = self.replica.barrier(context).await?;
        let read = self
            .replica
            .read_view(move |_, rows| query.page(rows, barrier.time_ms));
        let (mut page, sources) = read.await?;
        // Add the arguments. Jobs that no longer fit move to the next page.
        let mut budget = ResponseBudget::new(bytes_max);
        for mut source in sources {
            let number = source.number;
            if let Some(inbox) = &inbox {
                self.add_questions(context, inbox, &source.row, &mut page.jobs[number])
                    .await?;
            }
            if with_submit {
                // Listings don't include results.
                Arc::make_mut(&mut source.row).ending = None;
                let read = (source.row, std::mem::take(&mut page.jobs[number]));
                let job = self.add_arguments_and_result(context, &source.subject, read);
                page.jobs[number] = job.await?;
            } else if self.check_may_read_values(context, &source.row).is_ok() {
                name_awaited_variable(&source.row, &mut page.jobs[number]);
            }
            if !budget.try_add(&page.jobs[number]) {
                page.jobs.truncate(number);
                page.next_page_token = source.token;
                break;
            }
        }
        if inbox.is_some() {
            // Their subjects were erased, or their questions have closed since the page was read.
            page.jobs.retain(|job| !job.questions.is_empty());
        }
        Ok((barrier.index, page, selected_states))
    }
}

/// The data needed to add a listed job's arguments, or the variable that it waits for.
struct ArgumentSource {
    /// The job's index in the page.
    number: usize,
    row: Arc<JobRow>,
    /// The subject of the job's session.
    subject: String,
    /// The token for a page that starts with this job.
    token: String,
}

fn parse_states(names: &[String]) -> Result<Vec<JobState>, Failure> {
    let state = |name: &String| {
        JobState::from_name(name).ok_or_else(|| {
            let all: Vec<_> = JobState::ALL.iter().map(|state| state.name()).collect();
            let all = all.join(", ");
            Failure::Invalid(format!(
                "{name:?} is not a job state; hint: use one of {all}, or {OPEN}; or {ASKING} or {BLOCKED} alone"
            ))
        })
    };
    let named_states: Vec<_> = names
        .iter()
        .filter(|name| *name != OPEN)
        .map(state)
        .collect::<Result<_, _>>()?;
    let has_open = names.iter().any(|name| name == OPEN);
    let all = JobState::ALL.iter().copied();
    Ok(all
        .filter(|state| {
            names.is_empty() || named_states.contains(state) || (has_open && state.is_open())
        })
        .collect())
}

/// Yields each job with its epoch, as in [`Cursor`].
type JobIter<'a> = Box<dyn Iterator<Item = io::Result<(Option<u64>, Arc<JobRow>)>> + 'a>;

/// Makes the key of a job in an index, from its session and its name.
type IndexKey = fn(String, String) -> RowKey;

struct JobQuery {
    state: Arc<StateStore>,
    request: ListJobsRequest,
    filter: JobFilter,
    states: Vec<JobState>,
    size: usize,
    user: Option<Arc<VerifiedUser>>,
    bytes_max: usize,
    /// The replicated index that has all matching jobs, if there is one.
    index: Option<IndexKey>,
    /// If set, only jobs with questions for this audience match.
    inbox: Option<Audience>,
}

impl JobQuery {
    fn page(
        &self,
        rows: &StateView<'_>,
        now_ms: u64,
    ) -> Result<(ListJobsResponse, Vec<ArgumentSource>), Failure> {
        let (session_id, token) = (&self.request.session_id, &self.request.page_token);
        let local_index = rows.job_index()?.map(|index| match &*self.request.tool {
            "" => index,
            tool => index.of_tool(tool),
        });
        let cursor = self.start(local_index.is_some())?;
        let (mut page, user) = (ListJobsResponse::default(), self.user.as_ref());
        page.newest_first = cursor.time.is_some();
        if !session_id.is_empty() {
            let session = rows.session(session_id)?;
            let is_alive = session.map(|session| rows.is_alive(&*session, now_ms));
            // Jobs sessions are created on demand, so treat a missing one as empty.
            if is_alive.transpose()? != Some(true) && !session_id.starts_with(JOBS_PREFIX) {
                return Err(Rejection::no_session(session_id).into());
            }
        } else if token.is_empty() && user.is_none_or(|user| user.sessions.is_empty()) {
            for tool in rows.tools_with_jobs()?.take(TOOLS_MAX) {
                let (tool, jobs) = tool?;
                page.tools.push(ToolJobs {
                    tool,
                    waiting: jobs.waiting,
                    ready: jobs.ready,
                    running: jobs.running,
                });
            }
            ResponseBudget::new(self.bytes_max / 2).truncate_to_fit(&mut page.tools);
        }
        let sources = self.fill_page(rows, local_index, cursor, now_ms, &mut page)?;
        Ok((page, sources))
    }

    /// Returns the cursor at which the page starts, which also decides its order.
    fn start(&self, has_local_index: bool) -> Result<Cursor, Failure> {
        let request = &self.request;
        // The other requests have shorter lists of their own. In time order, they would read everybody's jobs.
        let can_sort = has_local_index
            && request.session_id.is_empty()
            && request.node == 0
            && self.index.is_none()
            && self.states != [JobState::Running]
            && self
                .user
                .as_ref()
                .is_none_or(|user| user.sessions.is_empty() && user.store.is_none());
        if request.page_token.is_empty() {
            return Ok(Cursor::first(false, request.newest_first && can_sort));
        }
        let problem = match Cursor::from_token(&request.page_token) {
            Some(cursor) if can_sort || cursor.time.is_none() => return Ok(cursor),
            Some(_) if !has_local_index => {
                "this node is still indexing its jobs, so it cannot continue a list sorted by time; hint: start again at the first page"
            }
            _ => "page_token is invalid; hint: send the token from the previous page, or omit it",
        };
        Err(Failure::Invalid(problem.into()))
    }

    fn fill_page(
        &self,
        rows: &StateView<'_>,
        local_index: Option<JobIndex<'_>>,
        mut cursor: Cursor,
        now_ms: u64,
        page: &mut ListJobsResponse,
    ) -> Result<Vec<ArgumentSource>, Failure> {
        let (mut budget, mut scanned, mut sources) =
            (ResponseBudget::new(self.bytes_max), 0, Vec::new());
        let mut candidates = self.jobs_after(rows, local_index, &cursor)?;
        loop {
            let Some((epoch, row)) = candidates.next().transpose()? else {
                if cursor.epoch.is_some() {
                    return Ok(sources);
                }
                cursor = Cursor::first(true, page.newest_first);
                candidates = self.jobs_after(rows, local_index, &cursor)?;
                continue;
            };
            if !self.may_list(&row.session_id) {
                // Never end a page here, because its token would reveal another user's session.
                candidates = match self.after_hidden(&row.session_id, epoch.is_some()) {
                    Some(after) => self.jobs_after(rows, local_index, &after)?,
                    None => Box::new(std::iter::empty()),
                };
                continue;
            }
            let is_for_caller = match &self.inbox {
                Some(inbox) => !inbox.questions(rows, &row, now_ms)?.is_empty(),
                None => true,
            };
            let job =
                (is_for_caller && self.matches_filter(&row)).then(|| job_from_row(rows, &row));
            let job = job.transpose()?.filter(|job| self.can_match(&row, job));
            let overflows = |job: &Job| page.jobs.len() == self.size || !budget.try_add(job);
            let is_full = job.as_ref().is_some_and(overflows);
            if is_full || scanned == SCANNED_MAX {
                page.next_page_token = cursor.token();
                return Ok(sources);
            }
            let awaits_variable = matches!(row.place, JobPlace::Variable { .. });
            if (self.request.with_submit || awaits_variable || self.inbox.is_some())
                && job.is_some()
            {
                let session = rows.session(&row.session_id)?;
                sources.push(ArgumentSource {
                    number: page.jobs.len(),
                    row: row.clone(),
                    subject: session.map(|it| it.subject.clone()).unwrap_or_default(),
                    token: cursor.token(),
                });
            }
            page.jobs.extend(job);
            scanned += 1;
            cursor = Cursor {
                epoch,
                session_id: row.session_id.clone(),
                name: row.name.clone(),
                time: page.newest_first.then(|| JobTime::of(&row)),
            };
        }
    }

    fn matches_filter(&self, row: &JobRow) -> bool {
        self.states.contains(&row.state())
            && ["", &row.tool].contains(&&*self.request.tool)
            && !(self.request.only_cron && row.cron.is_empty())
    }

    /// Whether a job passes the filter, or may do so once the caller has completed its reason.
    fn can_match(&self, row: &JobRow, job: &Job) -> bool {
        match row.place {
            JobPlace::Ready | JobPlace::Running { .. } | JobPlace::Variable { .. } => {
                self.filter.matches_without_reason(job)
            }
            _ => self.filter.matches(job),
        }
    }

    /// Where a list continues after a session that the caller can't access, if it does.
    fn after_hidden(&self, hidden_id: &str, has_ended: bool) -> Option<Cursor> {
        let session_id = self.user.as_ref()?.first_with_jobs_from(hidden_id)?;
        Some(match session_id == hidden_id {
            true => Cursor::after_session(hidden_id, has_ended),
            false => Cursor {
                session_id,
                ..Cursor::first(has_ended, false)
            },
        })
    }

    fn may_list(&self, session_id: &str) -> bool {
        let user = self.user.as_ref();
        user.is_none_or(|user| user.may_use_jobs(session_id))
    }

    /// Iterates over the open or the finished jobs after a cursor, depending on its epoch. Skips the scan if the
    /// request's filter can't match any of them.
    fn jobs_after<'a>(
        &self,
        rows: &'a StateView<'_>,
        local_index: Option<JobIndex<'a>>,
        after: &Cursor,
    ) -> Result<JobIter<'a>, Failure> {
        let session_id = Some(&*self.request.session_id).filter(|id| !id.is_empty());
        let wants_any = |is_wanted: fn(JobState) -> bool| {
            self.request.node == 0 && self.states.iter().copied().any(is_wanted)
        };
        if let (Some(index), None) = (self.index, after.epoch) {
            let jobs =
                rows.indexed_jobs(index, session_id, Some((&after.session_id, &after.name)))?;
            return Ok(Box::new(jobs.map(|job| job.map(|job| (None, job)))));
        }
        let needs_rows = match after.epoch {
            Some(_) => wants_any(|state| !state.is_open()),
            None => wants_any(|state| matches!(state, JobState::Waiting | JobState::Ready)),
        };
        if let Some(index) = local_index
            && (needs_rows || after.time.is_some())
            && let Some(jobs) = self.indexed_jobs_after(index, session_id, after)?
        {
            return Ok(jobs);
        }
        Ok(match after.epoch {
            Some(epoch) if needs_rows => {
                let jobs =
                    rows.ended_jobs(session_id, Some((&after.session_id, epoch, &after.name)))?;
                Box::new(jobs.map(|job| job.map(|(epoch, job)| (Some(epoch), job))))
            }
            None if needs_rows => {
                let jobs = rows.open_jobs(session_id, Some((&after.session_id, &after.name)))?;
                Box::new(jobs.map(|job| job.map(|job| (None, job))))
            }
            None if self.states.contains(&JobState::Running) => {
                let jobs = self.running_jobs_after(rows, after)?.into_iter();
                Box::new(jobs.map(|job| Ok((None, job))))
            }
            _ => Box::new(std::iter::empty()),
        })
    }

    /// Like [`Self::jobs_after`], through the local index. Returns `None` if the rows have the same jobs in the same order.
    fn indexed_jobs_after<'a>(
        &self,
        index: JobIndex<'a>,
        session_id: Option<&str>,
        after: &Cursor,
    ) -> io::Result<Option<JobIter<'a>>> {
        let has_ended = after.epoch.is_some();
        let all = if has_ended {
            JobGroup::ENDED
        } else {
            JobGroup::OPEN
        };
        let mut groups = all.to_vec();
        groups.retain(|group| {
            self.states
                .iter()
                .any(|state| JobGroup::of(*state) == *group)
        });
        if self.request.only_cron && !has_ended && !groups.is_empty() {
            groups = vec![JobGroup::Cron];
        }
        let with_epoch = move |job: io::Result<(u64, Arc<JobRow>)>| {
            job.map(|(epoch, job)| (has_ended.then_some(epoch), job))
        };
        Ok(Some(match after.time {
            Some(mut end) => {
                if self.filter.until_ms > 0 {
                    end = end.min(JobTime::start_of(self.filter.until_ms));
                }
                let times = JobTime::start_of(self.filter.since_ms)..end;
                Box::new(index.newest(&groups, times)?.map(with_epoch))
            }
            None if groups == all && self.request.tool.is_empty() => return Ok(None),
            None => {
                let after = (&*after.session_id, after.epoch.unwrap_or(0), &*after.name);
                Box::new(index.by_id(&groups, session_id, after)?.map(with_epoch))
            }
        }))
    }

    /// Returns the running jobs after a cursor. There are few, so this reads the attempts instead of scanning all open
    /// jobs.
    fn running_jobs_after(
        &self,
        rows: &StateView<'_>,
        after: &Cursor,
    ) -> Result<Vec<Arc<JobRow>>, Failure> {
        let mut jobs = Vec::new();
        for (call_id, session_id, name) in self.state.attempts()? {
            let node = self.request.node;
            if (node == 0 || attempt_node(&call_id) == Some(node))
                && ["", &session_id].contains(&&*self.request.session_id)
                && self.may_list(&session_id)
                && (&session_id, &name) > (&after.session_id, &after.name)
            {
                jobs.extend(rows.open_job(&session_id, &name)?);
            }
        }
        jobs.sort_by(|a, b| (&a.session_id, &a.name).cmp(&(&b.session_id, &b.name)));
        Ok(jobs)
    }
}
