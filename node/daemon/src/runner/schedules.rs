//! The leader's task for declared schedules: it proposes what [`snakepit_schedule::plan`] decides, and reports those that
//! are late. All state is in the log, so a new leader simply carries on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use snakepit_machine::{Principal, RejectionKind};
use snakepit_schedule::{Planned, Tick, overdue, plan, session};

use crate::failure::Failure;
use crate::tools::Catalog;

const TICK_INTERVAL: Duration = Duration::from_millis(500);
const OVERDUE_METRIC: &str = "snakepit_schedule_overdue_seconds";

/// How late each schedule is, in milliseconds, by pool, name and tool.
type Delays = BTreeMap<[String; 3], u64>;

pub(super) async fn run_ticker(catalog: Arc<Catalog>) {
    let replica = &catalog.replica;
    let (mut reported, mut exported) = (BTreeSet::new(), Delays::new());
    loop {
        tokio::time::sleep(TICK_INTERVAL).await;
        let mut delays = Delays::new();
        if replica.group.status().leader == Some(replica.id()) {
            match tick(&catalog).await {
                Ok((problems, measured)) => {
                    for (pool, problem) in problems.difference(&reported) {
                        tracing::warn!(pool, "cannot advance the pool's schedules: {problem}");
                    }
                    (reported, delays) = (problems, measured);
                }
                Err(failure) => tracing::debug!(?failure, "cannot check the schedules"),
            }
        }
        // NaN takes a series off the page.
        for labels in exported.keys().filter(|it| !delays.contains_key(*it)) {
            set_gauge(labels, f64::NAN);
        }
        for (labels, late_ms) in &delays {
            set_gauge(labels, (late_ms / 1_000) as f64);
        }
        exported = delays;
    }
}

fn set_gauge(labels: &[String; 3], seconds: f64) {
    let [pool, schedule, tool] = labels.clone();
    metrics::gauge!(OVERDUE_METRIC, "pool" => pool, "schedule" => schedule, "tool" => tool)
        .set(seconds);
}

/// Returns the pools whose commands were rejected, with the reasons, and how late the schedules were.
async fn tick(catalog: &Arc<Catalog>) -> Result<(BTreeSet<(String, String)>, Delays), Failure> {
    let replica = &catalog.replica;
    let (commands, delays) = plan_all(catalog, replica.group.now_ms()).await?;
    if commands.is_empty() && delays.values().all(|late_ms| *late_ms == 0) {
        return Ok((BTreeSet::new(), delays));
    }
    // A commit can't depend on a pool's settings. Without this barrier, a deposed leader could run a removed schedule, or
    // report one as late that its successor has run.
    let context = replica.internal_context(&Principal::default())?;
    let now_ms = replica.barrier(&context).await?.time_ms;
    let propose = |(pool, planned): (String, Planned)| async move {
        let Planned { body, dropped } = planned;
        match replica
            .propose_for(&session::principal(&pool), "", body)
            .await
        {
            Ok(_) => {
                for (schedule, times) in dropped {
                    tracing::warn!("schedule {schedule} of {pool} has dropped {times}");
                }
                None
            }
            Err(Failure::Rejected(rejection)) if rejection.kind == RejectionKind::Conflict => None,
            Err(failure) => Some((pool, failure.to_string())),
        }
    };
    let (commands, delays) = plan_all(catalog, now_ms).await?;
    let problems = join_all(commands.into_iter().map(propose)).await;
    Ok((problems.into_iter().flatten().collect(), delays))
}

/// The commands that are due, each with its pool, and how late the schedules are.
async fn plan_all(
    catalog: &Arc<Catalog>,
    now_ms: u64,
) -> Result<(Vec<(String, Planned)>, Delays), Failure> {
    let (replica, catalog) = (&catalog.replica, catalog.clone());
    let ttl_ms = replica.limits().ttl_max_ms;
    let read = replica.read_view(move |_, rows| {
        let (mut commands, mut delays) = (Vec::new(), Delays::new());
        for pool in rows.list_pools()? {
            let seed = &uuid::Uuid::new_v4().simple().to_string();
            let tick = Tick {
                now_ms,
                ttl_ms,
                seed,
            };
            let is_serial = |tool: &str| catalog.is_marked_serial(tool, &pool.name);
            let has_earlier_workers = |tool: &str| catalog.has_earlier_workers(tool, &pool.name);
            let planned = plan(rows, &pool, tick, &is_serial, &has_earlier_workers)?;
            commands.extend(planned.into_iter().map(|it| (pool.name.clone(), it)));
            for it in overdue(rows, &pool, now_ms)? {
                delays.insert([pool.name.clone(), it.schedule, it.tool], it.late_ms);
            }
        }
        Ok((commands, delays))
    });
    read.await
}
