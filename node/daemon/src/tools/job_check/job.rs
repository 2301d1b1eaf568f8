//! What the check keeps in memory about each open job.

use snakepit_client::JobId;
use snakepit_proto::worker::JobVerdict;

#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Tool {
    pub name: String,
    /// Whether another pool can run these jobs.
    pub is_shared: bool,
}

pub(super) struct Job {
    pub id: JobId,
    pub tool: Tool,
    /// Equal for jobs that will probably get the same verdict.
    pub path: u64,
    /// The position of its submit.
    pub submitted: u64,
    /// Drawn for each check, so that no job is always left out.
    pub random_key: u64,
    pub is_blocked: bool,
    /// More than 1 if it stands for the jobs that were only counted.
    pub count: u64,
    /// That of the new code, while the job waits for the baseline.
    pub verdict: JobVerdict,
}
