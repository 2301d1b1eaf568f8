//! Gives running jobs time to finish before their nodes are stopped or removed.

use std::time::Duration;

use futures_util::future::join_all;
use snakepit_client::{Client, ClientError, Job, JobId, JobQuery, Pauses, StatusResponse};
use snakepit_local::{Record, stop};
use snakepit_report::format::{counted, human_ms};
use snakepit_report::{Result, tell};
use tokio::time::{Instant, sleep};

use super::Members;
use crate::status::STATUS_TIMEOUT;

/// The shortest grace period, which also applies to nodes that do not respond.
const GRACE_DEFAULT: Duration = Duration::from_secs(5);
/// Time limit of each request about jobs. A removal must also work while they fail.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// A shutdown that takes longer than this says what it is waiting for.
const PATIENCE: Duration = Duration::from_secs(3);

fn grace_of(status: Option<&StatusResponse>) -> Duration {
    Duration::from_millis(status.map_or(0, |status| status.stop_grace_ms)).max(GRACE_DEFAULT)
}

/// Nodes that are about to be removed.
#[derive(Default)]
pub(super) struct Drained {
    /// The nodes that were paused for this.
    paused: Vec<u64>,
    /// The jobs that still run there.
    running: Vec<Job>,
}

impl Members<'_> {
    /// Stop the nodes of a local cluster, as [`stop::all`] does, with the time that they need for their calls and jobs.
    pub async fn stop_all(
        &self,
        record: &Record,
        kill_now: impl Future<Output = ()>,
    ) -> Result<Vec<(u64, &'static str)>> {
        let running = record.nodes.iter().filter(|node| node.running().is_some());
        let statuses = running.map(async |node| {
            let client = self
                .connect
                .client_at(record, vec![node.client.parse().ok()?]);
            let client = client.ok()?.with_timeout(STATUS_TIMEOUT);
            client.status_at(&client.endpoint()).await.ok()
        });
        let statuses = join_all(statuses).await;
        let graces = statuses.iter().map(|status| grace_of(status.as_ref()));
        let grace = graces.fold(GRACE_DEFAULT, Duration::max);
        let explain = async {
            sleep(PATIENCE).await;
            if grace > GRACE_DEFAULT {
                let time = human_ms(grace.as_millis() as u64);
                tell!(
                    self.notes,
                    "waiting up to {time} for running calls and jobs"
                );
            }
            std::future::pending().await
        };
        tokio::select! {
            results = stop::all(record, grace, kill_now) => results,
            never = explain => never,
        }
    }

    /// Pause members, and wait for their jobs as they would after SIGTERM. Nodes cannot do this themselves, because their
    /// jobs cannot write once they are removed. Call [`Self::resume`] afterwards.
    pub(super) async fn drain(&self, client: &Client, ids: &[u64]) -> Drained {
        let client = client.clone().with_timeout(REQUEST_TIMEOUT);
        let mut drained = Drained::default();
        if let Err(error) = self.pause_and_wait(&client, ids, &mut drained).await {
            tell!(
                self.notes,
                "warning: cannot wait for running jobs, so some may be interrupted: {}",
                error.reason()
            );
        }
        drained
    }

    async fn pause_and_wait(
        &self,
        client: &Client,
        ids: &[u64],
        drained: &mut Drained,
    ) -> Result<(), ClientError> {
        let open = JobQuery::in_states(&Job::OPEN);
        if ids.is_empty() || client.list_jobs(&open, 1).await?.is_empty() {
            return Ok(());
        }
        let (pauses, mut graces) = (Pauses::from(&client.status().await?), Vec::new());
        for &id in ids {
            // The jobs of a node that does not answer will not finish.
            let status = client.status_of(id).await.ok();
            let grace = status.map(|status| grace_of(Some(&status)).min(self.wait));
            if grace.is_some() && !pauses.all && !pauses.nodes.contains(&id) {
                drained.paused.push(id);
                client.pause_jobs(id).await?;
            }
            graces.push(grace.unwrap_or_default());
        }
        let started = Instant::now();
        for (&node, grace) in ids.iter().zip(graces) {
            let count = running_on(client, node).await?.len() as u64;
            if count > 0 && !grace.is_zero() {
                let (time, jobs) = (human_ms(grace.as_millis() as u64), counted(count, "job"));
                tell!(
                    self.notes,
                    "node {node} is paused; waiting up to {time} for {jobs} to finish\nhint: if you interrupt this command, run `snakepit job resume --node {node}`"
                );
                let left = grace.saturating_sub(started.elapsed());
                client.wait_until_no_job_runs(node, Some(left)).await?;
            }
        }
        for &node in ids {
            drained.running.extend(running_on(client, node).await?);
        }
        Ok(())
    }

    /// Name the jobs that the removal has interrupted. Some others have finished while it was under way.
    pub(super) async fn report_interrupted(
        &self,
        client: &Client,
        drained: &Drained,
    ) -> Vec<JobId> {
        let client = client.clone().with_timeout(REQUEST_TIMEOUT);
        let statuses = drained
            .running
            .iter()
            .map(async |job| client.job_status(&job.id()).await);
        let mut interrupted = Vec::new();
        for (job, now) in drained.running.iter().zip(join_all(statuses).await) {
            let has_finished =
                |now: Job| now.call_id == job.call_id && !["", "lost"].contains(&&*now.outcome);
            if !now.is_ok_and(has_finished) {
                let (id, tool, node) = (job.id(), &job.tool, job.node);
                tell!(
                    self.notes,
                    "warning: interrupted job {id} of tool {tool} on node {node}"
                );
                interrupted.push(id);
            }
        }
        if !interrupted.is_empty() {
            tell!(
                self.notes,
                "hint: repeatable jobs restart on other nodes, and the others fail; see `snakepit job ls`"
            );
        }
        interrupted
    }

    /// Lift the pauses of [`Self::drain`]. They would outlive their nodes.
    pub(super) async fn resume(&self, client: &Client, drained: &Drained) {
        for &id in &drained.paused {
            if let Err(error) = client.resume_jobs(id).await {
                tell!(
                    self.notes,
                    "warning: jobs may still be paused on node {id}: {}\nhint: run `snakepit job resume --node {id}`",
                    error.reason()
                );
            }
        }
    }
}

async fn running_on(client: &Client, node: u64) -> Result<Vec<Job>, ClientError> {
    let query = JobQuery::running_on(node);
    client.list_jobs(&query, usize::MAX).await
}
