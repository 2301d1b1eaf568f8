//! A job whose tool is not known at its submit counts as serial. The leader releases it when the tool turns out not to be.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use snakepit_machine::{Body, Principal, ReleaseJob, SerialGuess};
use snakepit_storage::StateStore;

use crate::failure::Failure;
use crate::replica::Replica;
use crate::tools::JobTools;

const SWEEP_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of jobs that are released at once.
const BATCH_MAX: usize = 256;

/// The background task that releases such jobs.
pub(crate) struct Guesses {
    pub replica: Arc<Replica>,
    pub job_tools: Arc<JobTools>,
}

impl Guesses {
    /// Runs until the future is dropped.
    pub(super) async fn release_guesses(self) {
        loop {
            tokio::time::sleep(SWEEP_INTERVAL).await;
            if self.replica.group.status().leader == Some(self.replica.id())
                && let Err(failure) = self.sweep_guesses().await
            {
                tracing::debug!(?failure, "cannot release the jobs that are not serial");
            }
        }
    }

    async fn sweep_guesses(&self) -> Result<(), Failure> {
        let mut first = SerialGuess::default();
        loop {
            let batch = self
                .replica
                .read_blocking(move |state| batch_from(state, first));
            let batch = batch.await?;
            let Some(last) = batch.last().cloned() else {
                return Ok(());
            };
            // No text lies between another one and this continuation of it.
            let after = |text: &str| format!("{text}\0");
            first = if self
                .job_tools
                .is_known_not_serial(&last.tool, &last.pool)
                .await?
            {
                try_join_all(batch.into_iter().map(|job| self.release_guess(job))).await?;
                SerialGuess {
                    name: after(&last.name),
                    ..last
                }
            } else {
                SerialGuess {
                    pool: after(&last.pool),
                    tool: last.tool,
                    ..SerialGuess::default()
                }
            };
        }
    }

    async fn release_guess(&self, job: SerialGuess) -> Result<(), Failure> {
        let body = Body::ReleaseJob(ReleaseJob {
            session_id: job.session_id,
            name: job.name,
            tool: job.tool,
            pool: job.pool,
        });
        let principal = Principal::default();
        self.replica
            .propose_for(&principal, "", body)
            .await
            .map(drop)
    }
}

/// The next guesses from `first` on that have one tool and one pool.
fn batch_from(state: &StateStore, first: SerialGuess) -> io::Result<Vec<SerialGuess>> {
    state.with_view(|view| {
        let mut batch: Vec<SerialGuess> = Vec::new();
        for job in view.serial_guesses(first)?.take(BATCH_MAX) {
            let job = job?;
            if batch
                .first()
                .is_some_and(|it| it.tool != job.tool || it.pool != job.pool)
            {
                break;
            }
            batch.push(job);
        }
        Ok(batch)
    })
}
