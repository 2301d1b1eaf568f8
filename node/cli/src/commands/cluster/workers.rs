//! Waits for the workers of a cluster that was just started. Broken pools are reported, but do not stop the cluster.

use std::time::Duration;

use snakepit_admin::pools::{
    CLUSTER_ORIGIN, PoolStatus, Readiness, broken_pool, fetch, wait_for_workers,
};
use snakepit_client::Client;
use snakepit_local::POOL;
use tokio::time::Instant;

use crate::output::warn;
use crate::{Error, Result, note};

/// Time until the first progress message.
const FIRST_NOTE: Duration = Duration::from_secs(3);
/// Time between progress messages.
const NEXT_NOTE: Duration = Duration::from_secs(15);

/// Wait until each pool has a worker on each of its nodes, or a problem. The nodes limit the time of a start.
pub(super) async fn wait(client: &Client) -> Result<Vec<PoolStatus>> {
    let mut next = Instant::now() + FIRST_NOTE;

    let progress = |pools: &[PoolStatus]| {
        if Instant::now() < next {
            return;
        }
        next = Instant::now() + NEXT_NOTE;
        for pool in pools {
            if let Readiness::Starting(time) = pool.readiness() {
                let name = &pool.name;
                note!(
                    "the nodes are ready; the workers of pool {name} are still starting ({time} so far)"
                );
            }
        }
    };
    wait_for_workers(|| fetch(client, |_| {}), None, progress).await
}

/// Print a warning for each pool without workers. If the command line configures the default pool, return the error of
/// that pool instead.
pub(super) fn report_broken(pools: &[PoolStatus], is_configured: bool) -> Option<Error> {
    let mut default_error = None;
    for pool in pools {
        let Readiness::Broken(reason) = pool.readiness() else {
            continue;
        };
        let name = &pool.name;
        let remedy = match pool.origin == CLUSTER_ORIGIN {
            true => format!(
                "change it with `snakepit pool set {name} …`, or remove it with `snakepit pool rm {name}`"
            ),
            false => "the cluster runs without this pool; to change its adapter, use `snakepit cluster down` and then `snakepit cluster up --adapter …`".to_owned(),
        };
        let error = broken_pool(name, &reason, &remedy);
        if is_configured && name == POOL {
            default_error = Some(error);
        } else {
            warn(&error);
        }
    }
    default_error
}

#[cfg(test)]
mod tests {
    use snakepit_client::Pool;

    use super::*;

    #[test]
    fn only_the_configured_pool_is_an_error() {
        let pool = |name: &str, ready| PoolStatus {
            name: name.into(),
            nodes: vec![Pool {
                ready,
                placed: true,
                desired: 1,
                problem: "no module x; hint: install x".into(),
                ..Pool::default()
            }],
            ..PoolStatus::default()
        };
        let pools = [pool("other", 0), pool(POOL, 0)];
        let error = report_broken(&pools, true).unwrap();
        assert_eq!(error.message, "pool default has no worker: no module x");
        assert!(error.hint.unwrap().starts_with("install x; "));
        assert_eq!(report_broken(&pools, false), None);
        assert_eq!(report_broken(&[pool(POOL, 1)], true), None);
    }
}
