//! Waits until restarted workers are replaced, or until a new worker fails to start.

use std::time::Duration;

use snakepit_admin::pools::Replacement;
use snakepit_client::{Client, Worker};
use tokio::time::{Instant, sleep};

use super::Members;
use crate::output::warn;
use crate::{Result, failed, note};

/// Time to wait if the user gives none.
const WAIT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Restarted workers, and when they were told to restart.
pub(super) struct Restart {
    pub ids: Vec<String>,
    pub began: Instant,
}

impl Restart {
    /// Wait for the new workers, and report them. `before` are the workers before the restart.
    pub async fn wait(&self, client: &Client, before: &Members, time: Option<Duration>) -> Result {
        if self.ids.is_empty() || time == Some(Duration::ZERO) {
            return Ok(());
        }
        let is_restarted = |worker: &&Worker| self.ids.contains(&worker.id);
        let restarted = before.workers.values().filter(is_restarted);
        let places: Vec<_> = restarted.map(place).collect();
        let deadline = Instant::now() + time.unwrap_or(WAIT);
        let mut reported = before.silent.clone();
        loop {
            let members = Members::fetch(client, &reported).await?;
            reported.extend(&members.silent);
            // As far as anybody knows, a node that does not answer still has its old workers.
            let unknown = before.workers.values();
            let unknown = unknown.filter(|worker| members.silent.contains(&worker.node_id));
            let current = members.workers.values().chain(unknown);
            let outcome = Replacement::of(
                &self.ids,
                current.filter(|worker| places.contains(&place(worker))),
                self.began.elapsed(),
            );
            if !matches!(outcome, Replacement::Starting(_)) || Instant::now() >= deadline {
                return report(outcome, time.is_some());
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Report what did not work. With `must_work`, a failure is an error, else a warning.
fn report(outcome: Replacement, must_work: bool) -> Result {
    match outcome {
        Replacement::Replaced => note!("the new workers are ready"),
        Replacement::Starting(count) => note!(
            "{count} new workers are still starting, and the old ones keep serving until they are ready; check them with `snakepit pool ls`"
        ),
        Replacement::Failed(reason) => {
            let error = failed!("a new worker failed to start: {reason}");
            let error = error.further_hint("until then, the old workers keep serving");
            if must_work {
                return Err(error);
            }
            warn(&error);
        }
    }
    Ok(())
}

/// The place of a worker: node, pool and number.
fn place(worker: &Worker) -> (u64, String, u32) {
    (worker.node_id, worker.pool.clone(), worker.place)
}
