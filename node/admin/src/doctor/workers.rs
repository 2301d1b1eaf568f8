//! Finds workers that keep crashing or raising.

use std::collections::BTreeMap;

use snakepit_local::check::Checks;
use snakepit_proto::cluster::Worker;
use snakepit_report::format::counted;

/// Report crash loops. Other checks miss them, because a worker counts as ready between two crashes.
pub(super) fn check_crashes(checks: &mut Checks, workers: &[Worker]) {
    let mut pools = BTreeMap::<&str, Vec<&Worker>>::new();
    for worker in workers.iter().filter(|worker| worker.tainted_ms > 0) {
        pools.entry(&worker.pool).or_default().push(worker);
    }
    for (pool, mut tainted) in pools {
        tainted.sort_by_key(|worker| worker.problem_age_ms);
        let found = format!(
            "workers of pool {pool} keep crashing, which has tainted {}; last on node {}: {}",
            counted(tainted.len() as u64, "place"),
            tainted[0].node_id,
            tainted[0].problem
        );
        let remedy = "check `snakepit worker ls --wide` and `snakepit worker logs`";
        checks.warn("crashes", found, remedy);
    }
}

/// Report workers in which a tool keeps raising, although it succeeds in others.
pub(super) fn check_outliers(checks: &mut Checks, workers: &[Worker]) {
    for worker in workers.iter().filter(|it| !it.failing_tools.is_empty()) {
        let (id, tools) = (&worker.id, worker.failing_tools.join(", "));
        let found = format!(
            "worker {id} on node {} keeps raising in calls of {tools}, which other workers complete",
            worker.node_id
        );
        // Only the node's own workers have a generation.
        let remedy = match worker.generation {
            0 => "check the log of its process, and restart it".to_owned(),
            _ => format!("check `snakepit worker logs`, and run `snakepit worker restart {id}`"),
        };
        checks.warn("workers", found, remedy);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tainted_places_are_reported_with_the_last_problem() {
        let worker = |tainted_ms, problem_age_ms, problem: &str| Worker {
            tainted_ms,
            problem_age_ms,
            problem: problem.into(),
            ..Worker::default()
        };
        let workers = [
            worker(0, 1, "once"),
            worker(1, 3, "old"),
            worker(1, 2, "new"),
        ];
        let mut checks = Checks::new("cluster");
        check_crashes(&mut checks, &workers[..1]);
        assert!(checks.checks.is_empty());
        check_crashes(&mut checks, &workers);
        assert!(
            checks.checks[0]
                .found
                .ends_with("2 places; last on node 0: new")
        );
    }
}
