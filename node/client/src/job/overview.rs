//! Summarizes the jobs of a cluster. The console and `doctor` share this, so that their totals agree.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::{Job, JobFilter, JobPage, JobQuery, PAGE_MAX};
use crate::error::Result;
use crate::{Client, local_user};

/// Maximum number of requests for one summary. Each returns up to 1,000 matches. A node without an index also counts
/// other jobs, and scans up to 10,000 per request.
const PAGES_MAX: usize = 10;

snakepit_machine::text_enum! {
    /// Why a job needs a person. The text is the state that lists such jobs.
    pub enum Attention as state {
        /// It has failed in the last [`Attention::FAILED_HOURS`].
        Failed = "failed",
        /// It is a blocked workflow.
        Blocked = "blocked",
        /// It has an open question.
        Asking = "asking",
    }
}

impl Attention {
    /// How long a failed job counts.
    pub const FAILED_HOURS: u64 = 24;
}

/// Numbers of jobs by tool.
#[derive(Clone, Debug)]
pub struct JobTotals {
    /// The tool with the most jobs comes first.
    pub tools: Vec<ToolTotal>,
    /// False if there were too many jobs to search, so that the numbers are lower bounds.
    pub is_complete: bool,
}

/// The number of one tool's jobs.
#[derive(Clone, Debug, Default)]
pub struct ToolTotal {
    /// At least 1.
    pub count: u64,
    /// The one that ended or ran last.
    pub example: Job,
}

/// The open cron jobs.
#[derive(Clone, Debug)]
pub struct Schedules {
    /// Sorted by the time at which they are due.
    pub jobs: Vec<Job>,
    /// False if there were too many jobs to search.
    pub is_complete: bool,
}

impl JobTotals {
    /// The number for all tools.
    pub fn total(&self) -> u64 {
        self.tools.iter().map(|tool| tool.count).sum()
    }

    /// The number for one tool.
    pub fn of(&self, tool: &str) -> u64 {
        let total = self.tools.iter().find(|it| it.example.tool == tool);
        total.map_or(0, |total| total.count)
    }
}

impl Client {
    /// A client whose inbox has all questions that it may see, unless its user has chosen a principal. A node takes even
    /// the Unix user name, which commands send by default, for such a choice.
    #[must_use]
    pub fn with_whole_inbox(self) -> Self {
        match !self.options.access.has_token() && self.options.principal == local_user::name() {
            true => self.with_principal(""),
            false => self,
        }
    }

    /// Count the jobs that need attention, in all sessions that the caller may use.
    pub async fn job_totals(&self, attention: Attention) -> Result<JobTotals> {
        let now_ms = self.read_clock().await?;
        let since_ms = match attention {
            Attention::Failed => now_ms.saturating_sub(Attention::FAILED_HOURS * 3_600_000),
            Attention::Blocked | Attention::Asking => 0,
        };
        let query = JobQuery {
            states: vec![attention.state().to_owned()],
            filter: JobFilter {
                since_ms,
                ..JobFilter::default()
            },
            // In this order, a node doesn't read older failures.
            newest_first: true,
            ..JobQuery::default()
        };
        let recency = |job: &Job| job.ended_ms.max(job.started_ms);
        let count = |tools: &mut BTreeMap<String, ToolTotal>, job: Job| {
            let total = tools.entry(job.tool.clone()).or_default();
            total.count += 1;
            if recency(&job) >= recency(&total.example) {
                total.example = job;
            }
        };
        let client = self.clone().with_whole_inbox();
        let (tools, is_complete) = client.summarize_jobs(query, count).await?;
        let mut tools: Vec<_> = tools.into_values().collect();
        tools.sort_by_key(|tool| Reverse(tool.count));
        Ok(JobTotals { tools, is_complete })
    }

    /// The schedules in all sessions that the caller may use.
    pub async fn schedules(&self) -> Result<Schedules> {
        let query = JobQuery {
            only_cron: true,
            ..JobQuery::open_in("")
        };
        let (mut jobs, is_complete) = self.summarize_jobs(query, Vec::<Job>::push).await?;
        jobs.sort_by_key(|job| job.due_ms);
        Ok(Schedules { jobs, is_complete })
    }

    /// Also returns whether it has reached the end of the list.
    async fn summarize_jobs<T: Default>(
        &self,
        query: JobQuery,
        add: impl Fn(&mut T, Job),
    ) -> Result<(T, bool)> {
        let add_page = |(summary, pages): &mut (T, usize), page: JobPage| {
            page.jobs.into_iter().for_each(|job| add(summary, job));
            *pages += 1;
            *pages < PAGES_MAX
        };
        let ((summary, _), is_complete) = self.fold_jobs(query, PAGE_MAX, add_page).await?;
        Ok((summary, is_complete))
    }
}
