//! Lets the pools look for starvation. They cannot see ready jobs themselves, because they take only those that can start.

use std::sync::Arc;
use std::time::Duration;

use snakepit_machine::JobRows as _;
use snakepit_pool::Pools;
use snakepit_storage::StateStore;

use crate::replica::Replica;

/// Samples the pools until the future is dropped.
pub(crate) async fn watch(replica: Arc<Replica>, pools: Pools) {
    loop {
        let (pools, node) = (pools.clone(), replica.id());
        let sample = move |state: &StateStore| {
            let rows = state.rows();
            Ok(pools.sample_starvation(|tool, running_max| {
                let jobs = rows.tool_jobs(tool).unwrap_or_default();
                jobs.ready > 0
                    && (running_max == 0 || jobs.running < running_max.into())
                    && rows.pauses().is_ok_and(|pauses| !pauses.covers(node))
            }))
        };
        let interval = replica.read_blocking(sample).await;
        tokio::time::sleep(interval.unwrap_or(Duration::from_secs(1))).await;
    }
}
