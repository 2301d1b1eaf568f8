//! Lists jobs: first the open ones, and then the ended ones.

use std::io;
use std::sync::Arc;

use snakepit_machine::{
    ID_BYTES_MAX, JOB_NAME_BYTES_MAX, JobRow, JobRows as _, JobState, Rejection, RowsExt as _,
    attempt_node,
};
use snakepit_proto::session::{ListJobsRequest, ListJobsResponse, ToolJobs};
use snakepit_storage::{StateStorage as _, StateStore, StateView};

use super::reasons;
use crate::failure::Failure;
use crate::jobs::job_state;
use crate::replica::{JOBS_PREFIX, VerifiedUser};
use crate::services::room::Room;
use crate::services::rows::page_size;
use crate::services::{Reply, Scope};

/// In a filter, this stands for all states of open jobs.
const OPEN: &str = "open";
/// Number of jobs on a page, unless the request says otherwise.
const PAGE_SIZE: usize = 100;
/// Maximum number of jobs that are read for one page.
const SEARCHED_MAX: usize = 10_000;
/// Maximum number of tools whose jobs are counted.
const TOOLS_MAX: usize = 1_000;
/// Maximum size of the jobs on a page, in bytes.
const PAGE_BYTES: usize = 2 << 20;

pub(crate) async fn list_jobs(scope: Scope, request: ListJobsRequest) -> Reply<ListJobsResponse> {
    let (node, context) = (&scope.node, &scope.context);
    if !request.session_id.is_empty() {
        node.jobs.enter_jobs(context, &request.session_id).await?;
    } else if context.call.is_some() {
        return Err(Failure::denied(
            "a tool cannot list the jobs of all sessions; hint: name its session".into(),
        ));
    }
    let (mut states, size) = (
        states(&request.states)?,
        page_size("page_size", request.page_size, PAGE_SIZE)?,
    );
    // A prefetched job has a running attempt, but shows as ready. Both filters select it.
    let hides_running = states.contains(&JobState::Ready) && !states.contains(&JobState::Running);
    states.extend(hides_running.then_some(JobState::Running));
    let search = Search {
        state: node.replica.state.clone(),
        states,
        size,
        user: context.user.clone(),
        // The other half is for the tools, and for the reasons that are added later.
        bytes_max: PAGE_BYTES.min(context.message_bytes_max / 2),
        request,
    };
    let bytes_max = search.bytes_max;
    let barrier = node.replica.barrier(context).await?;
    let read = node
        .replica
        .read_blocking(move |state| Ok(state.with_view(|rows| search.page(rows, barrier.time_ms))));
    let (mut page, sources) = read.await??;
    add_submits(&scope, &mut page, sources, Room::new(bytes_max)).await?;
    reasons::add(node, &mut page.jobs).await?;
    page.jobs
        .retain(|job| !hides_running || job.state != JobState::Running.name());
    Ok((barrier.index, page))
}

/// What it takes to add the arguments to a job on a page.
struct Source {
    row: Arc<JobRow>,
    /// Of its session.
    subject: String,
    /// The token of a page that begins with it.
    token: String,
}

/// Add the arguments to the jobs, and leave those that no longer fit to the next page.
async fn add_submits(
    scope: &Scope,
    page: &mut ListJobsResponse,
    sources: Vec<Source>,
    mut room: Room,
) -> Result<(), Failure> {
    for (number, mut source) in sources.into_iter().enumerate() {
        // Lists have no results.
        Arc::make_mut(&mut source.row).ending = None;
        let read = (source.row, std::mem::take(&mut page.jobs[number]));
        let jobs = &scope.node.jobs;
        page.jobs[number] = jobs
            .add_submit_and_result(&scope.context, &source.subject, read)
            .await?;
        if !room.take(&page.jobs[number]) {
            page.jobs.truncate(number);
            page.next_page_token = source.token;
            break;
        }
    }
    Ok(())
}

fn states(names: &[String]) -> Result<Vec<JobState>, Failure> {
    let state = |name: &String| {
        JobState::from_name(name).ok_or_else(|| {
            let all: Vec<_> = JobState::ALL.iter().map(|state| state.name()).collect();
            let all = all.join(", ");
            Failure::Invalid(format!(
                "{name:?} is not a job state; hint: use one of {all}, or {OPEN}"
            ))
        })
    };
    let named: Vec<_> = names
        .iter()
        .filter(|name| *name != OPEN)
        .map(state)
        .collect::<Result<_, _>>()?;
    let has_open = names.iter().any(|name| name == OPEN);
    let all = JobState::ALL.iter().copied();
    Ok(all
        .filter(|state| names.is_empty() || named.contains(state) || (has_open && state.is_open()))
        .collect())
}

/// The place of a job in the list. A page begins after it.
#[derive(Debug, Default, PartialEq)]
struct Cursor {
    /// Only ended jobs have one.
    epoch: Option<u64>,
    session_id: String,
    name: String,
}

impl Cursor {
    fn token(&self) -> String {
        let epoch = self
            .epoch
            .map(|epoch| epoch.to_string())
            .unwrap_or_default();
        format!("{epoch}/{}@{}", self.name, self.session_id)
    }

    fn of_token(token: &str) -> Option<Self> {
        if token.is_empty() {
            return Some(Self::default());
        }
        let (epoch, id) = token.split_once('/')?;
        let (name, session_id) = id.split_once('@')?;
        let epoch = (!epoch.is_empty()).then(|| epoch.parse());
        let fits = name.len() <= JOB_NAME_BYTES_MAX && session_id.len() <= ID_BYTES_MAX;
        fits.then_some(Self {
            epoch: epoch.transpose().ok()?,
            session_id: session_id.to_owned(),
            name: name.to_owned(),
        })
    }

    /// The place after all jobs of a session, among the open or among the ended ones.
    fn after_session(session_id: &str, has_ended: bool) -> Self {
        Self {
            epoch: has_ended.then_some(u64::MAX),
            session_id: session_id.to_owned(),
            name: char::MAX.to_string().repeat(JOB_NAME_BYTES_MAX / 4),
        }
    }
}

/// Jobs with their epochs.
type Found<'a> = Box<dyn Iterator<Item = io::Result<(Option<u64>, Arc<JobRow>)>> + 'a>;

struct Search {
    state: Arc<StateStore>,
    request: ListJobsRequest,
    states: Vec<JobState>,
    size: usize,
    user: Option<Arc<VerifiedUser>>,
    bytes_max: usize,
}

impl Search {
    fn page(
        &self,
        rows: &StateView<'_>,
        now_ms: u64,
    ) -> Result<(ListJobsResponse, Vec<Source>), Failure> {
        let (session_id, token) = (&self.request.session_id, &self.request.page_token);
        let cursor = Cursor::of_token(token).ok_or_else(|| {
            Failure::Invalid(
                "page_token is invalid; hint: send the token from the previous page, or omit it"
                    .into(),
            )
        })?;
        let mut page = ListJobsResponse::default();
        if !session_id.is_empty() {
            let session = rows.session(session_id)?;
            let is_alive = session.map(|session| rows.is_alive(&*session, now_ms));
            // Callers do not create the sessions for jobs without one.
            if is_alive.transpose()? != Some(true) && !session_id.starts_with(JOBS_PREFIX) {
                return Err(Rejection::no_session(session_id).into());
            }
        } else if token.is_empty()
            && self
                .user
                .as_ref()
                .is_none_or(|user| user.sessions.is_empty())
        {
            for tool in rows.tools_with_jobs()?.take(TOOLS_MAX) {
                let (tool, jobs) = tool?;
                page.tools.push(ToolJobs {
                    tool,
                    waiting: jobs.waiting,
                    ready: jobs.ready,
                    running: jobs.running,
                });
            }
            Room::new(self.bytes_max / 2).shorten(&mut page.tools);
        }
        let sources = self.fill(rows, cursor, &mut page)?;
        Ok((page, sources))
    }

    fn fill(
        &self,
        rows: &StateView<'_>,
        mut cursor: Cursor,
        page: &mut ListJobsResponse,
    ) -> Result<Vec<Source>, Failure> {
        let (mut room, mut searched, mut sources) = (Room::new(self.bytes_max), 0, Vec::new());
        let mut found = self.find(rows, &cursor)?;
        loop {
            let Some((epoch, row)) = found.next().transpose()? else {
                if cursor.epoch.is_some() {
                    return Ok(sources);
                }
                cursor = Cursor {
                    epoch: Some(0),
                    ..Cursor::default()
                };
                found = self.find(rows, &cursor)?;
                continue;
            };
            if self
                .user
                .as_ref()
                .is_some_and(|user| !user.may_use_jobs(&row.session_id))
            {
                // No page ends here, because its token would name a session of others.
                found = self.find(
                    rows,
                    &Cursor::after_session(&row.session_id, epoch.is_some()),
                )?;
                continue;
            }
            let job = self
                .selects(&row)
                .then(|| job_state(rows, &row))
                .transpose()?;
            let is_full = job
                .as_ref()
                .is_some_and(|job| page.jobs.len() == self.size || !room.take(job));
            if is_full || searched == SEARCHED_MAX {
                page.next_page_token = cursor.token();
                return Ok(sources);
            }
            if self.request.with_submit && job.is_some() {
                let session = rows.session(&row.session_id)?;
                sources.push(Source {
                    row: row.clone(),
                    subject: session.map(|it| it.subject.clone()).unwrap_or_default(),
                    token: cursor.token(),
                });
            }
            page.jobs.extend(job);
            searched += 1;
            cursor = Cursor {
                epoch,
                session_id: row.session_id.clone(),
                name: row.name.clone(),
            };
        }
    }

    fn selects(&self, row: &JobRow) -> bool {
        self.states.contains(&row.state()) && ["", &row.tool].contains(&&*self.request.tool)
    }

    /// The open jobs after a place, or the ended ones, as far as the request can select them.
    fn find<'a>(&self, rows: &'a StateView<'_>, after: &Cursor) -> Result<Found<'a>, Failure> {
        let session_id = Some(&*self.request.session_id).filter(|id| !id.is_empty());
        let wants = |is_wanted: fn(JobState) -> bool| {
            self.request.node == 0 && self.states.iter().copied().any(is_wanted)
        };
        Ok(match after.epoch {
            Some(epoch) if wants(|state| !state.is_open()) => {
                let jobs =
                    rows.ended_jobs(session_id, Some((&after.session_id, epoch, &after.name)))?;
                Box::new(jobs.map(|job| job.map(|(epoch, job)| (Some(epoch), job))))
            }
            None if wants(|state| matches!(state, JobState::Waiting | JobState::Ready)) => {
                let jobs = rows.open_jobs(session_id, Some((&after.session_id, &after.name)))?;
                Box::new(jobs.map(|job| job.map(|job| (None, job))))
            }
            None if self.states.contains(&JobState::Running) => {
                let jobs = self.running(rows, after)?.into_iter();
                Box::new(jobs.map(|job| Ok((None, job))))
            }
            _ => Box::new(std::iter::empty()),
        })
    }

    /// The running jobs after a place. They are few, so they are not searched among all that wait.
    fn running(&self, rows: &StateView<'_>, after: &Cursor) -> Result<Vec<Arc<JobRow>>, Failure> {
        let mut jobs = Vec::new();
        for (call_id, session_id, name) in self.state.attempts()? {
            let node = self.request.node;
            if (node == 0 || attempt_node(&call_id) == Some(node))
                && ["", &session_id].contains(&&*self.request.session_id)
                && self
                    .user
                    .as_ref()
                    .is_none_or(|user| user.may_use_jobs(&session_id))
                && (&session_id, &name) > (&after.session_id, &after.name)
            {
                jobs.extend(rows.open_job(&session_id, &name)?);
            }
        }
        jobs.sort_by(|one, other| {
            (&one.session_id, &one.name).cmp(&(&other.session_id, &other.name))
        });
        Ok(jobs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_keep_any_name_and_session() {
        for epoch in [None, Some(0), Some(7)] {
            let cursor = Cursor {
                epoch,
                session_id: "team/a@b".into(),
                name: "1/é".into(),
            };
            assert_eq!(Cursor::of_token(&cursor.token()), Some(cursor));
        }
        for wrong in [
            "x",
            "/x",
            "x/a@b",
            "-1/a@b",
            &format!("/a@{}", "s".repeat(999)),
        ] {
            assert_eq!(Cursor::of_token(wrong), None, "{wrong}");
        }
    }
}
