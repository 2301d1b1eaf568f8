//! The options that select jobs, which `job ls`, `retry`, `cancel` and `stop` share.

use clap::builder::{NonEmptyStringValueParser, PossibleValuesParser};
use snakepit_client::{BulkAction, Client, Job, JobFilter, JobId, JobQuery, JobState};
use snakepit_report::format::counted;

use super::Target;
use crate::input::{Time, time_ms};
use crate::shared::{job_search, user_filter};
use crate::{Context, Error, Result, note};

#[derive(Debug, clap::Args)]
#[group(id = "filters")]
pub(crate) struct Filters {
    /// Only jobs in one of these comma-separated states; `asking` is your inbox, and `blocked` selects stuck workflows
    #[arg(long, value_delimiter = ',', value_parser = state_parser(), value_name = "STATE")]
    state: Vec<String>,
    /// Only jobs for this tool
    #[arg(long, value_name = "TOOL")]
    tool: Option<String>,
    /// Only jobs that NAME or NAME/… has submitted or retried, such as a user, or web/acme for one customer of a service
    #[arg(long, value_parser = NonEmptyStringValueParser::new(), value_name = "NAME")]
    user: Option<String>,
    /// Only jobs whose name matches, such as 'order-*'
    #[arg(long, value_parser = NonEmptyStringValueParser::new(), value_name = "PATTERN")]
    name: Option<String>,
    /// Only jobs whose reason contains this text, in any case
    #[arg(long, value_parser = NonEmptyStringValueParser::new(), value_name = "TEXT")]
    reason: Option<String>,
    /// Only jobs that finished since this time or duration ago; for unfinished jobs, the submission counts
    #[arg(long, value_name = "TIME")]
    since: Option<Time>,
    /// Only jobs that finished before this time or duration ago; for unfinished jobs, the submission counts
    #[arg(long, value_name = "TIME")]
    until: Option<Time>,
    /// Only jobs currently running on this node
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..), value_name = "ID")]
    node: Option<u64>,
}

/// Accepts the names of all states, `open` for those of unfinished jobs, and the filters for workflows.
fn state_parser() -> PossibleValuesParser {
    let names = JobState::ALL.map(JobState::name);
    PossibleValuesParser::new(names.into_iter().chain(["open", "asking", "blocked"]))
}

impl Filters {
    pub(super) fn query(&self, session: Option<&str>) -> JobQuery {
        JobQuery {
            session: session.unwrap_or_default().to_owned(),
            states: self.state.clone(),
            tool: self.tool.clone().unwrap_or_default(),
            node: self.node.unwrap_or_default(),
            filter: JobFilter {
                user: self.user.clone().unwrap_or_default(),
                name: self.name.clone().unwrap_or_default(),
                reason: self.reason.clone().unwrap_or_default(),
                since_ms: self.since.map_or(0, time_ms),
                until_ms: self.until.map_or(0, time_ms),
            },
            ..JobQuery::default()
        }
    }

    /// Say so if `--principal` was mistaken for a filter.
    pub(super) fn note_others(&self, context: &Context, jobs: &[Job]) {
        // An inbox does depend on the principal, and its questions come from the jobs of others.
        let is_inbox = self.state.iter().any(|state| state == "asking");
        let jobs = if is_inbox { &[] } else { jobs };
        let principals = jobs.iter().map(|job| job.principal.as_str());
        user_filter::note_others(
            context,
            self.user.as_deref().unwrap_or_default(),
            "jobs",
            principals,
        );
    }

    /// Whether the options ask for the finished jobs of a period, which may be longer than jobs are retained.
    pub(super) fn selects_history(&self) -> bool {
        let is_finished =
            |name: &String| JobState::from_name(name).is_some_and(|it| !Job::OPEN.contains(&it));
        (self.since.is_some() || self.until.is_some())
            && (self.state.is_empty() || self.state.iter().any(is_finished))
    }
}

/// One job, or all that match.
#[derive(Debug, clap::Args)]
#[command(mut_arg("tool", |tool| tool.value_parser(NonEmptyStringValueParser::new())))]
pub(crate) struct Selection {
    /// Job id (NAME@SESSION), or just the job's name
    #[arg(
        value_name = "JOB",
        required_unless_present = "all",
        conflicts_with = "filters"
    )]
    id: Option<JobId>,
    /// Session of the job, if you give only its name [default: the session that holds your jobs submitted without one].
    /// With --all: only jobs in this session
    #[arg(short, long, env = "SNAKEPIT_SESSION", value_name = "ID")]
    session: Option<String>,
    /// Select all jobs that match the filters, instead of one job
    #[arg(long, conflicts_with = "id")]
    all: bool,
    #[command(flatten)]
    filters: Filters,
}

impl Selection {
    /// The job, unless the user has given --all.
    pub(super) fn single(&self) -> Option<JobId> {
        let (id, session) = (self.id.clone()?, self.session.clone());
        Some(Target { id, session }.id())
    }

    /// The matching jobs.
    pub(super) async fn find(
        &self,
        context: &Context,
        client: &Client,
        action: BulkAction,
    ) -> Result<Vec<Job>> {
        client.read_clock().await?;
        let mut query = self.filters.query(self.session.as_deref());
        let states = action.states();
        if let Some(state) = query
            .states
            .iter()
            .find(|state| !states.contains(&state.as_str()))
        {
            let error = Error::usage(format!("this command does not apply to {state} jobs"));
            return Err(error.hint(format!("use --state with {}", states.join(", "))));
        }
        // Nodes take an empty id for all sessions, and an unset shell variable must not select them.
        if self.session.as_deref() == Some("") {
            return Err(Error::usage("the session is empty")
                .hint("to select all sessions, omit --session and unset SNAKEPIT_SESSION"));
        }
        if query.states.is_empty() {
            query.states.push(states[0].to_owned());
            if matches!(action, BulkAction::Retry | BulkAction::Rerun) {
                note!(
                    "selecting only failed jobs; --state also takes {}",
                    states[1..].join(", ")
                );
            }
        }
        // In this order, a node reads only the selected period.
        query.newest_first = query.filter.since_ms > 0;
        let mut jobs = client
            .filter_jobs(&query, |_| true, job_search::progress())
            .await?;
        if query.newest_first {
            jobs.sort_by_cached_key(|job| {
                let id = job.id();
                (!job.is_open(), id.session, id.name)
            });
        }
        self.filters.note_others(context, &jobs);
        Ok(jobs)
    }

    /// A number of jobs. It names their session, which may come from the environment.
    pub(super) fn describe(&self, count: usize) -> String {
        let jobs = counted(count as u64, "job");
        match &self.session {
            Some(session) => format!("{jobs} in session {session}"),
            None => jobs,
        }
    }
}
