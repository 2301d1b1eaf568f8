//! Pauses: nodes that start no more jobs.

use std::fmt;
use std::time::Duration;

use snakepit_proto::session::PauseJobsRequest;
use snakepit_proto::session::jobs_client::JobsClient as Jobs;
use tokio::time::{Instant, sleep};

use super::{Job, JobQuery};
use crate::call::rpc;
use crate::error::Result;
use crate::{Client, Consistency, StatusResponse};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Where jobs are paused. Its text is a sentence such as `jobs are paused on node 2`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pauses {
    /// Whether no node starts jobs.
    pub all: bool,
    /// The nodes with a pause of their own.
    pub nodes: Vec<u64>,
}

impl Pauses {
    /// Whether some node starts no jobs.
    pub fn any(&self) -> bool {
        self.all || !self.nodes.is_empty()
    }
}

impl From<&StatusResponse> for Pauses {
    fn from(status: &StatusResponse) -> Self {
        Self {
            all: status.jobs_paused,
            nodes: status.jobs_paused_nodes.clone(),
        }
    }
}

impl fmt::Display for Pauses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes: Vec<_> = self.nodes.iter().map(u64::to_string).collect();
        match &nodes[..] {
            _ if self.all => f.write_str("jobs are paused on all nodes"),
            [] => f.write_str("no nodes are paused"),
            [node] => write!(f, "jobs are paused on node {node}"),
            nodes => write!(f, "jobs are paused on nodes {}", nodes.join(", ")),
        }
    }
}

impl Client {
    /// Start no more jobs on a node, or on all nodes with 0. Running jobs continue. Returns all pauses.
    pub async fn pause_jobs(&self, node: u64) -> Result<Pauses> {
        self.set_pause(node, true).await
    }

    /// End the pause of a node, or all pauses with 0. Returns the pauses that remain.
    pub async fn resume_jobs(&self, node: u64) -> Result<Pauses> {
        self.set_pause(node, false).await
    }

    /// Wait until no job runs on a node, or on any node with 0. After `limit`, this returns a job that still runs.
    pub async fn wait_until_no_job_runs(
        &self,
        node: u64,
        limit: Option<Duration>,
    ) -> Result<Option<Job>> {
        // A node that is behind would miss the last starts before a pause.
        let client = self.clone().with_consistency(Consistency::Linearizable);
        let query = JobQuery::running_on(node);
        let started = Instant::now();
        loop {
            let job = client.list_jobs(&query, 1).await?.pop();
            if job.is_none() || limit.is_some_and(|limit| started.elapsed() >= limit) {
                return Ok(job);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn set_pause(&self, node: u64, paused: bool) -> Result<Pauses> {
        let request = PauseJobsRequest { node, paused };
        let answer = self.write(request, rpc!(Jobs::pause_jobs)).await?.value;
        Ok(Pauses {
            all: answer.all_paused,
            nodes: answer.paused_nodes,
        })
    }
}
