//! The options of `snakepit job retry`, and what they do to each job.

use clap::builder::NonEmptyStringValueParser;
use snakepit_client::{Client, ClientError, JobId, describe_risks};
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
    /// Skip and list each job whose retry isn't known to be safe, for example because it could repeat an effect, or
    /// because later work has superseded it
    #[arg(long)]
    pub(super) skip_risky: bool,
    /// List the selected jobs, their risks and the effects that would repeat, without changing anything
    #[arg(long)]
    pub(super) dry_run: bool,
}

impl RetryArgs {
    pub(super) fn skips(&self, risks: &[RetryRisk]) -> bool {
        self.skip_risky && !risks.is_empty()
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

    /// Return a job's risks, and retry it unless they make the command skip it.
    pub(super) async fn retry(
        &self,
        client: &Client,
        id: &JobId,
        position: u64,
    ) -> Result<Vec<RetryRisk>, ClientError> {
        let risks = match self.plan(client, id, position).await {
            Ok(plan) => plan.risks,
            Err(error) if self.skip_risky => return Err(error),
            // The plan is only for warnings, and the retry reports its own errors.
            Err(_) => Vec::new(),
        };
        match &self.from {
            _ if self.skips(&risks) => {}
            Some(step) => {
                client
                    .rerun_job(id, position, step, self.skip_risky)
                    .await?
            }
            None => client.retry_job_at(id, position).await?,
        }
        Ok(risks)
    }

    pub(super) fn note_risks(&self, id: &JobId, risks: &[RetryRisk]) {
        let label = match (self.skip_risky, self.dry_run) {
            _ if risks.is_empty() => return,
            (true, true) => "would skip",
            (true, false) => "skipped",
            (false, _) => "warning: job",
        };
        note!("{label} {id}: {}", describe_risks(risks));
    }
}
