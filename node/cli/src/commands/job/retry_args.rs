//! The options of `snakepit job retry`, and what they do to each job.

use clap::builder::NonEmptyStringValueParser;
use snakepit_client::{Client, ClientError, JobId, describe_risks, refuses_retry};
use snakepit_proto::session::{RetryPlan, RetryRisk};

use super::selection::Selection;
use crate::note;

#[derive(Debug, clap::Args)]
pub(crate) struct RetryArgs {
    #[command(flatten)]
    pub(super) jobs: Selection,
    /// Rerun a workflow from the latest call of this step, or from the entry with this number in `job show`
    #[arg(long, value_parser = NonEmptyStringValueParser::new(), value_name = "STEP|NUMBER")]
    pub(super) from: Option<String>,
    /// Retry a job even if that isn't known to be safe, for example because it could repeat an effect, or because later
    /// work has superseded it. This doesn't extend to a workflow's children
    #[arg(long, conflicts_with = "skip_risky")]
    pub(super) force: bool,
    /// With --all: exit with 0 even if risky jobs were skipped
    #[arg(long)]
    pub(super) skip_risky: bool,
    /// List the selected jobs, their risks and the effects that would repeat, without changing anything
    #[arg(long)]
    pub(super) dry_run: bool,
}

impl RetryArgs {
    pub(super) fn skips(&self, risks: &[RetryRisk]) -> bool {
        refuses_retry(risks, self.force)
    }

    pub(super) async fn plan(
        &self,
        client: &Client,
        id: &JobId,
        position: u64,
    ) -> Result<RetryPlan, ClientError> {
        let from = self.from.as_deref().unwrap_or_default();
        client.plan_retry(id, position, from).await
    }

    /// Return a job's plan, and retry the job unless its risks make the command skip it.
    pub(super) async fn retry(
        &self,
        client: &Client,
        id: &JobId,
        position: u64,
    ) -> Result<RetryPlan, ClientError> {
        let plan = match self.plan(client, id, position).await {
            // A plan may need archived events that a forced retry doesn't, and the retry reports its own errors.
            Err(_) if self.force => RetryPlan::default(),
            plan => plan?,
        };
        match &self.from {
            _ if self.skips(&plan.risks) => {}
            Some(step) => client.rerun_job(id, position, step, self.force).await?,
            None => client.retry_job_at(id, position, self.force).await?,
        }
        Ok(plan)
    }

    /// Tell a job's risks, and the children that its retry includes.
    pub(super) fn note_plan(&self, id: &JobId, plan: &RetryPlan) {
        let is_skipped = self.skips(&plan.risks);
        if !plan.risks.is_empty() {
            let label = match (is_skipped, self.dry_run) {
                (true, true) => "would skip",
                (true, false) => "skipped",
                (false, true) => "would force",
                (false, false) => "forced",
            };
            note!("{label} {id}: {}", describe_risks(&plan.risks));
        }
        for child in plan.children.iter().filter(|_| !is_skipped) {
            note!("the retry of {id} includes its child {child}");
        }
    }
}
