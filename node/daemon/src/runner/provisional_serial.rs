//! Releases provisionally serial jobs.
//!
//! A job whose tool is unknown at submit is treated as serial, to be safe. Once the tool turns out not to be serial,
//! the leader releases the job, so that it can run concurrently with the others in its session.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use snakepit_machine::{Body, Principal, ReleaseJob, SerialGuess};
use snakepit_storage::StateStore;

use crate::failure::Failure;
use crate::replica::Replica;
use crate::tools::Catalog;

const SWEEP_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of jobs released at once.
const BATCH_MAX: usize = 256;

/// Periodically releases jobs while this node is the leader.
pub(super) async fn run_sweeper(catalog: Arc<Catalog>) {
    loop {
        tokio::time::sleep(SWEEP_INTERVAL).await;
        if catalog.replica.group.status().leader == Some(catalog.replica.id())
            && let Err(failure) = sweep(&catalog).await
        {
            tracing::debug!(?failure, "cannot release the jobs that are not serial");
        }
    }
}

async fn sweep(catalog: &Catalog) -> Result<(), Failure> {
    let (replica, mut first) = (&catalog.replica, SerialGuess::default());
    loop {
        let batch = replica.read_blocking(move |state| Ok(batch_from(state, first)?));
        let batch = batch.await?;
        let Some(last) = batch.last().cloned() else {
            return Ok(());
        };
        // The smallest key after this one.
        let after = |key: &str| format!("{key}\0");
        first = if catalog.is_known_not_serial(&last.tool, &last.pool).await? {
            try_join_all(batch.into_iter().map(|job| release(replica, job))).await?;
            SerialGuess {
                name: after(&last.name),
                ..last
            }
        } else {
            // Skip the remaining jobs of this tool and pool.
            SerialGuess {
                pool: after(&last.pool),
                tool: last.tool,
                ..SerialGuess::default()
            }
        };
    }
}

async fn release(replica: &Replica, job: SerialGuess) -> Result<(), Failure> {
    let body = Body::ReleaseJob(ReleaseJob {
        session_id: job.session_id,
        name: job.name,
        tool: job.tool,
        pool: job.pool,
    });
    replica.propose_for(&Principal::default(), "", body).await?;
    Ok(())
}

/// The next provisionally serial jobs, starting at `first`, that share a tool and a pool.
fn batch_from(state: &StateStore, first: SerialGuess) -> io::Result<Vec<SerialGuess>> {
    state.with_view(|view| {
        let mut batch: Vec<SerialGuess> = Vec::new();
        for job in view.serial_guesses(first)?.take(BATCH_MAX) {
            let job = job?;
            let differs = |other: &SerialGuess| other.tool != job.tool || other.pool != job.pool;
            if batch.first().is_some_and(differs) {
                break;
            }
            batch.push(job);
        }
        Ok(batch)
    })
}
