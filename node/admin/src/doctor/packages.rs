//! Finds workers whose Python package is outdated, or so old that the nodes refuse them.

use std::collections::BTreeSet;

use snakepit_client::StatusResponse;
use snakepit_local::check::Checks;
use snakepit_proto::cluster::{PackageRefusal, Worker};
use snakepit_proto::versions::is_before;
use snakepit_report::format::human_ms;

const OWN: &str = env!("CARGO_PKG_VERSION");

pub(super) fn check(checks: &mut Checks, nodes: &[&StatusResponse], workers: &[Worker]) {
    check_refused(checks, nodes, workers);
    check_outdated(checks, workers);
}

/// Report fleets and offers. For a pool that the nodes run, the refusal is the pool's problem.
fn check_refused(checks: &mut Checks, nodes: &[&StatusResponse], workers: &[Worker]) {
    let mut refusals = Vec::from_iter(nodes.iter().flat_map(|node| &node.package_refusals));
    refusals.sort_by_key(|it| (&it.pool, it.age_ms));
    refusals.dedup_by_key(|it| &it.pool);
    // Its successor may have connected to another node. Nodes of 0.10.0 also accept the old package.
    let is_replaced = |refusal: &PackageRefusal| {
        workers.iter().any(|worker| {
            worker.pool == refusal.pool
                && worker.sdk_version != refusal.sdk_version
                && worker.uptime_ms <= refusal.age_ms
        })
    };
    for refusal in refusals.into_iter().filter(|it| !is_replaced(it)) {
        let (kind, place) = match refusal.is_fleet {
            true => ("fleet", "in the fleet's image"),
            false => ("offer", "for the offer's processes"),
        };
        let found = format!(
            "workers of {kind} {} are refused, because their Python package {} is too old; the last one tried {} ago",
            refusal.pool,
            refusal.sdk_version,
            human_ms(refusal.age_ms)
        );
        let remedy = format!(
            "install snakepit-cluster {OWN} {place}, and restart the workers; their jobs wait until then"
        );
        checks.fail("packages", found, remedy);
    }
}

fn check_outdated(checks: &mut Checks, workers: &[Worker]) {
    // Workers in other languages have versions of their own.
    let older = workers
        .iter()
        .filter(|worker| !worker.python_version.is_empty() && is_before(&worker.sdk_version, OWN));
    for (pool, release) in BTreeSet::from_iter(older.map(|it| (&it.pool, &it.sdk_version))) {
        let found = format!("workers of pool {pool} have the older Python package {release}");
        let remedy = format!(
            "install {OWN} for these workers, and for all clients; until then, new jobs of their tools follow the older package's rules"
        );
        checks.warn("packages", found, remedy);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn worker(pool: &str, sdk_version: &str, uptime_ms: u64) -> Worker {
        Worker {
            pool: pool.into(),
            python_version: "3.11".into(),
            sdk_version: sdk_version.into(),
            uptime_ms,
            ..Worker::default()
        }
    }

    fn findings(checks: Checks) -> Vec<String> {
        checks.checks.into_iter().map(|it| it.found).collect()
    }

    #[test]
    fn a_refusal_is_reported_until_an_upgraded_worker_connects() {
        let node = |age_ms| StatusResponse {
            package_refusals: vec![PackageRefusal {
                pool: "gpu".into(),
                is_fleet: true,
                sdk_version: "0.9.0".into(),
                age_ms,
            }],
            ..StatusResponse::default()
        };
        let found_with = |worker| {
            let mut checks = Checks::new("cluster");
            check_refused(&mut checks, &[&node(90), &node(40)], &[worker]);
            findings(checks)
        };
        let expected = "workers of fleet gpu are refused, because their Python package 0.9.0 is too old; the last one tried 40ms ago";
        assert_eq!(found_with(worker("other", OWN, 10)), [expected]);
        assert_eq!(found_with(worker("gpu", "0.9.0", 10)), [expected]);
        assert_eq!(found_with(worker("gpu", OWN, 60)), [expected]);
        assert!(found_with(worker("gpu", OWN, 10)).is_empty());
    }

    #[test]
    fn each_older_package_is_reported_once() {
        let workers = ["0.10.0", "0.10.0", OWN, "0.100.0", ""].map(|it| worker("main", it, 0));
        let mut checks = Checks::new("cluster");
        check_outdated(&mut checks, &workers);
        let expected = "workers of pool main have the older Python package 0.10.0";
        assert_eq!(findings(checks), [expected]);
    }
}
