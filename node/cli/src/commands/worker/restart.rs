//! Waits until restarted workers are replaced, or until a new worker fails to start.

use std::time::Duration;

use snakepit_client::{Client, Worker};
use snakepit_machine::wording::is_kill_by_node;
use tokio::time::{Instant, sleep};

use super::Members;
use crate::output::warn;
use crate::{Result, failed, note};

/// Time to wait if the user gives none.
const WAIT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What has become of the restarted workers.
#[derive(Debug, PartialEq, Eq)]
enum Replacement {
    Replaced,
    /// This number of new workers is not ready yet.
    Starting(usize),
    /// A new worker has failed for this reason. The old ones continue.
    Failed(String),
}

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
            let outcome = self.outcome(
                current.filter(|worker| places.contains(&place(worker))),
                self.began.elapsed(),
            );
            if !matches!(outcome, Replacement::Starting(_)) || Instant::now() >= deadline {
                return outcome.report(time.is_some());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The outcome, from the workers that are in the places of the restarted ones now.
    fn outcome<'a>(
        &self,
        workers: impl Iterator<Item = &'a Worker>,
        elapsed: Duration,
    ) -> Replacement {
        let mut starting = 0;
        for worker in workers {
            let is_new = !self.ids.contains(&worker.id);
            if is_new && matches!(worker.state.as_str(), "ready" | "busy") {
                continue;
            }
            let age = Duration::from_millis(worker.problem_age_ms);
            // Nodes kill only workers that were ready, so this is no failed start.
            let was_killed = is_kill_by_node(&worker.problem);
            if !worker.problem.is_empty() && !was_killed && age < elapsed {
                return Replacement::Failed(worker.problem.clone());
            }
            starting += 1;
        }
        match starting {
            0 => Replacement::Replaced,
            starting => Replacement::Starting(starting),
        }
    }
}

impl Replacement {
    /// Report what did not work. With `must_work`, a failure is an error, else a warning.
    fn report(self, must_work: bool) -> Result {
        match self {
            Self::Replaced => note!("the new workers are ready"),
            Self::Starting(count) => note!(
                "{count} new workers are still starting, and the old ones keep serving until they are ready; check them with `snakepit pool ls`"
            ),
            Self::Failed(reason) => {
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
}

/// The place of a worker: node, pool and number.
fn place(worker: &Worker) -> (u64, String, u32) {
    (worker.node_id, worker.pool.clone(), worker.place)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_problems_and_new_workers_count() {
        let restart = Restart {
            ids: vec!["old".to_owned()],
            began: Instant::now(),
        };
        let outcome = |id: &str, state: &str, problem: &str, problem_age_ms| {
            let worker = Worker {
                id: id.into(),
                state: state.into(),
                problem: problem.into(),
                problem_age_ms,
                ..Default::default()
            };
            restart.outcome([&worker].into_iter(), Duration::from_secs(1))
        };
        assert_eq!(outcome("new", "ready", "", 0), Replacement::Replaced);
        assert_eq!(outcome("old", "ready", "", 0), Replacement::Starting(1));
        assert_eq!(outcome("new", "starting", "", 0), Replacement::Starting(1));
        assert_eq!(outcome("old", "busy", "x", 5_000), Replacement::Starting(1));
        assert_eq!(
            outcome("old", "busy", "x", 10),
            Replacement::Failed("x".into())
        );
    }
}
