//! Finds workers that keep crashing. Between two crashes, they count as ready.

use std::collections::BTreeMap;

use snakepit_local::check::Checks;
use snakepit_proto::cluster::Worker;
use snakepit_report::format::counted;

pub(super) fn check(checks: &mut Checks, workers: &[Worker]) {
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
        check(&mut checks, &workers[..1]);
        assert!(checks.checks.is_empty());
        check(&mut checks, &workers);
        assert!(
            checks.checks[0]
                .found
                .ends_with("2 places; last on node 0: new")
        );
    }
}
