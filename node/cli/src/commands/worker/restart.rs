//! Waits until restarted workers are replaced, or until a new worker fails to start.

use std::time::Duration;

use snakepit_admin::pools::{Replacement, wait_for_workers};
use snakepit_client::{Client, Worker};
use tokio::time::Instant;

use super::Members;
use crate::output::warn;
use crate::{Result, note};

/// Time to wait if the user gives none.
const WAIT: Duration = Duration::from_secs(10);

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
        let mut reported = before.silent.clone();
        let fetch = async || {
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
            Ok(vec![outcome])
        };
        let outcomes = wait_for_workers(fetch, Some(time.unwrap_or(WAIT)), |_| {}).await?;
        report(&outcomes[0], time.is_some())
    }
}

/// Report what did not work. Workers that are still starting are an error only with `must_work`.
fn report(outcome: &Replacement, must_work: bool) -> Result {
    let Err(error) = outcome.check() else {
        note!("the new workers are ready");
        return Ok(());
    };
    if matches!(outcome, Replacement::Failed(_)) {
        return Err(error.append_hint("until then, the old workers keep serving"));
    }
    if must_work {
        return Err(error);
    }
    warn(&error);
    Ok(())
}

/// The place of a worker: node, pool and number.
fn place(worker: &Worker) -> (u64, String, u32) {
    (worker.node_id, worker.pool.clone(), worker.place)
}
