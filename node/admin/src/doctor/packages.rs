//! Checks which release of the Python package the workers have.

use std::collections::BTreeSet;

use snakepit_local::check::Checks;
use snakepit_proto::cluster::Worker;

/// The first release that does not take a long list for a missing variable.
const KEEPS_LONG_LISTS: &str = "0.3.0";

pub(super) fn check_workers(checks: &mut Checks, workers: impl Iterator<Item = Worker>) {
    let own = env!("CARGO_PKG_VERSION");
    // Workers in other languages have versions of their own.
    let older = workers
        .filter(|worker| !worker.python_version.is_empty() && is_before(&worker.sdk_version, own));
    let older: BTreeSet<_> = older
        .map(|worker| (worker.pool, worker.sdk_version))
        .collect();
    for (pool, release) in older {
        let mut found = format!("workers of pool {pool} have the older Python package {release}");
        if is_before(&release, KEEPS_LONG_LISTS) {
            found += ", which can lose the items of long lists";
        }
        let remedy = format!("install {own} for these workers, and for all clients");
        checks.warn("packages", found, remedy);
    }
}

/// False if a release is not known.
fn is_before(release: &str, other: &str) -> bool {
    let numbers = |text: &str| -> Option<Vec<u64>> {
        text.split('.').map(|part| part.parse().ok()).collect()
    };
    (numbers(release).zip(numbers(other))).is_some_and(|(one, other)| one < other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_older_package_is_reported_once() {
        let own = env!("CARGO_PKG_VERSION");
        let workers = ["0.2.0", "0.3.0", "0.2.0", own, "0.100.0", ""].map(|release| Worker {
            pool: "main".into(),
            python_version: "3.11".into(),
            sdk_version: release.into(),
            ..Worker::default()
        });
        let mut checks = Checks::new("cluster");
        check_workers(&mut checks, workers.into_iter());
        let found: Vec<_> = checks.checks.iter().map(|check| &check.found).collect();
        let expected = [
            "workers of pool main have the older Python package 0.2.0, which can lose the items of long lists",
            "workers of pool main have the older Python package 0.3.0",
        ];
        assert_eq!(found, expected);
    }
}
