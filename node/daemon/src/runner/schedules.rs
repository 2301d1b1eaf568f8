//! The leader's task for declared schedules: it proposes what [`snakepit_schedule::plan`] decides. All state is in the log,
//! so a new leader simply carries on.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use snakepit_machine::{Body, Principal, RejectionKind};
use snakepit_schedule::{Tick, plan, session};

use crate::failure::Failure;
use crate::tools::Catalog;

const TICK_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn run_ticker(catalog: Arc<Catalog>) {
    let replica = &catalog.replica;
    let mut reported = BTreeSet::new();
    loop {
        tokio::time::sleep(TICK_INTERVAL).await;
        if replica.group.status().leader != Some(replica.id()) {
            continue;
        }
        match tick(&catalog).await {
            Ok(problems) => {
                for (pool, problem) in problems.difference(&reported) {
                    tracing::warn!(pool, "cannot advance the pool's schedules: {problem}");
                }
                reported = problems;
            }
            Err(failure) => tracing::debug!(?failure, "cannot check the schedules"),
        }
    }
}

/// Returns the pools whose commands were rejected, with the reasons.
async fn tick(catalog: &Arc<Catalog>) -> Result<BTreeSet<(String, String)>, Failure> {
    let replica = &catalog.replica;
    if plan_all(catalog, replica.group.now_ms()).await?.is_empty() {
        return Ok(BTreeSet::new());
    }
    // A commit can't depend on a pool's settings. Without this barrier, a deposed leader could run a removed schedule.
    let context = replica.internal_context(&Principal::default())?;
    let now_ms = replica.barrier(&context).await?.time_ms;
    let propose = |(pool, body): (String, Body)| async move {
        match replica
            .propose_for(&session::principal(&pool), "", body)
            .await
        {
            Ok(_) => None,
            Err(Failure::Rejected(rejection)) if rejection.kind == RejectionKind::Conflict => None,
            Err(failure) => Some((pool, failure.to_string())),
        }
    };
    let commands = plan_all(catalog, now_ms).await?;
    let problems = join_all(commands.into_iter().map(propose)).await;
    Ok(problems.into_iter().flatten().collect())
}

/// The commands that are due, each with its pool.
async fn plan_all(catalog: &Arc<Catalog>, now_ms: u64) -> Result<Vec<(String, Body)>, Failure> {
    let (replica, catalog) = (&catalog.replica, catalog.clone());
    let ttl_ms = replica.limits().ttl_max_ms;
    let read = replica.read_view(move |_, rows| {
        let mut commands = Vec::new();
        for pool in rows.list_pools()? {
            let seed = &uuid::Uuid::new_v4().simple().to_string();
            let tick = Tick {
                now_ms,
                ttl_ms,
                seed,
            };
            let is_serial = |tool: &str| catalog.is_marked_serial(tool, &pool.name);
            let planned = plan(rows, &pool, tick, &is_serial)?;
            commands.extend(planned.into_iter().map(|body| (pool.name.clone(), body)));
        }
        Ok(commands)
    });
    read.await
}
