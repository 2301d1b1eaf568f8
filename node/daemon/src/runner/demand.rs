//! The gauge that an autoscaler follows: how many slots each pool could use now, in the whole cluster.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use snakepit_machine::{JobRows as _, PaceRow, PausesRow, ToolJobsRow};
use snakepit_pool::{PoolKind, PoolView};
use snakepit_proto::bridge::Durable;
use snakepit_storage::{StateStorage as _, StateStore};

use super::rules::rate_of;
use crate::failure::Failure;
use crate::tools::Catalog;

const METRIC: &str = "snakepit_pool_slots_wanted";
const SAMPLE_INTERVAL_MS: u64 = 1_000;
/// Only a tool's total is stored, so the jobs that name a pool are counted one by one, up to this many.
const COUNTED_MAX: u64 = 1_000;
/// Callers can name pools that don't exist, so the search for them is limited too.
const NAMED_POOLS_MAX: usize = 256;

/// A tool that has ready jobs.
#[derive(Default)]
struct Backlog {
    tool: String,
    jobs: ToolJobsRow,
    pace: PaceRow,
    /// Its ready jobs by the pool that they name, which is empty for most.
    by_pool: BTreeMap<String, u64>,
}

/// A pool on all nodes together.
#[derive(Default)]
struct PoolTotals {
    /// Calls and jobs, according to the nodes' last reports.
    running: u64,
    queued_calls: u64,
    set_aside: u64,
    knows_tools: bool,
    has_unpaused_node: bool,
}

pub(super) async fn run_gauge(catalog: Arc<Catalog>) {
    let mut exported = BTreeMap::<String, u64>::new();
    loop {
        match slots_wanted(&catalog).await {
            Ok(wanted) => {
                // NaN takes a series off the page.
                for pool in exported.keys().filter(|it| !wanted.contains_key(*it)) {
                    metrics::gauge!(METRIC, "pool" => pool.clone()).set(f64::NAN);
                }
                for (pool, slots) in &wanted {
                    metrics::gauge!(METRIC, "pool" => pool.clone()).set(*slots as f64);
                }
                exported = wanted;
            }
            Err(failure) => tracing::debug!(?failure, "cannot count the slots that pools want"),
        }
        tokio::time::sleep(Duration::from_millis(SAMPLE_INTERVAL_MS)).await;
    }
}

async fn slots_wanted(catalog: &Catalog) -> Result<BTreeMap<String, u64>, Failure> {
    let replica = &catalog.replica;
    let (backlogs, pauses) = match replica.group.has_ready_jobs(None) {
        true => replica.read_blocking(read_backlogs).await?,
        false => (Vec::new(), PausesRow::default()),
    };
    let (pools, now_ms) = (pool_totals(catalog, &pauses), replica.group.now_ms());
    let attempts = replica.group.running_jobs_by_pool();
    let mut wanted = BTreeMap::new();
    for (name, pool) in &pools {
        // Reports lag behind the log, and a node that doesn't respond may still run jobs.
        let running = pool.running.max(attempts.get(name).copied().unwrap_or(0));
        wanted.insert(name.clone(), running + pool.queued_calls + pool.set_aside);
    }
    for backlog in &backlogs {
        let mut shares = BTreeMap::<String, (u64, Durable)>::new();
        for (named, ready) in &backlog.by_pool {
            for (pool, rules) in destinations(catalog, &pools, &backlog.tool, named) {
                shares.entry(pool).or_insert((0, rules)).0 += ready;
            }
        }
        for (pool, (ready, rules)) in shares {
            let totals = pools.get(&pool).filter(|it| it.has_unpaused_node);
            if let Some((slots, totals)) = wanted.get_mut(&pool).zip(totals) {
                *slots += startable(ready, backlog, rules, totals.running, now_ms);
            }
        }
    }
    Ok(wanted)
}

/// How many of `ready` jobs the tool's limits would let start, if there were enough slots. Their pool has `busy` ones.
fn startable(ready: u64, backlog: &Backlog, rules: Durable, busy: u64, now_ms: u64) -> u64 {
    let running_left = match u64::from(rules.running_max) {
        0 => u64::MAX,
        running_max => running_max.saturating_sub(backlog.jobs.running),
    };
    let rate_left = match rate_of(rules) {
        None => u64::MAX,
        // The present slots keep up with the rate, so only the next job needs one.
        Some(rate) if rate.binds(backlog.pace, now_ms) => {
            u64::from(rate.opens_ms(backlog.pace) <= now_ms + SAMPLE_INTERVAL_MS)
        }
        // Nobody knows how many slots the rate needs. Autoscalers ignore small steps, so grow by half until it is reached.
        Some(rate) => (u64::from(rate.runs) * SAMPLE_INTERVAL_MS)
            .div_ceil(rate.window_ms.into())
            .max(busy / 2),
    };
    ready.min(running_left).min(rate_left)
}

/// Offers are left out, because their names would be unbounded labels.
fn pool_totals(catalog: &Catalog, pauses: &PausesRow) -> BTreeMap<String, PoolTotals> {
    let mut pools = BTreeMap::<String, PoolTotals>::new();
    catalog.read_pools(|view| {
        if view.kind() != PoolKind::Offer {
            let pool = pools.entry(view.name().to_owned()).or_default();
            pool.running += view.running() as u64;
            pool.queued_calls += view.queued() as u64;
            pool.set_aside += view.set_aside_slots() as u64;
            pool.knows_tools |= view.specs().next().is_some();
            pool.has_unpaused_node |= !pauses.covers(view.node());
        }
    });
    pools
}

/// The pools that could get the jobs of a tool which name this pool, each with the tool's rules there.
fn destinations(
    catalog: &Catalog,
    pools: &BTreeMap<String, PoolTotals>,
    tool: &str,
    named: &str,
) -> BTreeMap<String, Durable> {
    let providers = catalog.collect_from(named, |view: &dyn PoolView| {
        let provider = view.provider(tool)?;
        let rules = provider.durable().unwrap_or_default();
        Some((provider.priority(), view.name().to_owned(), rules))
    });
    let Some(highest) = providers.iter().map(|it| it.0).max() else {
        // Only a worker can tell whether a pool has the tool, so ask for one.
        let is_possible = |(name, pool): &(&String, &PoolTotals)| match named {
            "" => !pool.knows_tools,
            _ => name.as_str() == named,
        };
        let possible = pools.iter().filter(is_possible);
        return possible
            .map(|(name, _)| (name.clone(), Durable::default()))
            .collect();
    };
    let eligible = providers.into_iter().filter(|it| it.0 == highest);
    eligible.map(|(_, name, rules)| (name, rules)).collect()
}

fn read_backlogs(state: &StateStore) -> Result<(Vec<Backlog>, PausesRow), Failure> {
    let (rows, mut backlogs) = (state.rows(), Vec::new());
    for tool in state.tools_with_ready_jobs()? {
        let jobs = rows.tool_jobs(&tool)?;
        backlogs.push(Backlog {
            jobs,
            pace: rows.tool_pace(&tool)?,
            by_pool: ready_by_pool(state, &tool, jobs.ready)?,
            tool,
        });
    }
    Ok((backlogs, rows.pauses()?))
}

/// Avoids the queues of jobs that name no pool, because a busy queue is full of deleted keys.
fn ready_by_pool(state: &StateStore, tool: &str, total: u64) -> io::Result<BTreeMap<String, u64>> {
    let (mut counts, mut last) = (BTreeMap::new(), String::new());
    while counts.len() < NAMED_POOLS_MAX
        && let Some((pool, count)) = state.next_named_pool(tool, &last, COUNTED_MAX as usize)?
    {
        counts.insert(pool.clone(), count as u64);
        last = pool;
    }
    let has_long_queue = counts.values().any(|count| *count == COUNTED_MAX);
    let has_unnamed = !has_long_queue || state.next_queue(tool, "", None)?.is_some();
    Ok(with_uncounted(counts, total, has_unnamed))
}

/// Adds the jobs that weren't counted to each pool that they may name. So no backlog is underestimated.
fn with_uncounted(
    mut counts: BTreeMap<String, u64>,
    total: u64,
    has_unnamed: bool,
) -> BTreeMap<String, u64> {
    let uncounted = total.saturating_sub(counts.values().sum());
    for count in counts.values_mut().filter(|count| **count == COUNTED_MAX) {
        *count += uncounted;
    }
    if has_unnamed && uncounted > 0 {
        counts.insert(String::new(), uncounted);
    }
    counts
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 10_000_000;

    #[test]
    fn ready_jobs_count_as_far_as_their_tool_lets_them_start() {
        // Columns: running_max, running, the rate, how far ahead it is used up in ms, and how many of 200 jobs count.
        for (running_max, running, (rate_runs, rate_window_ms), used_ms, expected) in [
            (0, 7, (0, 0), 0, 200),
            (2, 0, (0, 0), 0, 2),
            (2, 2, (0, 0), 0, 0),
            (2, 5, (0, 0), 0, 0),
            (0, 0, (5, 1_000), 0, 5),
            (0, 0, (5, 1_000), 220, 1),
            (0, 95, (3, 1_000), 0, 47),
            (0, 95, (3, 1_000), 360, 1),
            (0, 0, (500, 1_000), 0, 200),
            (0, 0, (1, 3_600_000), 0, 1),
            (0, 0, (1, 3_600_000), 60_000, 0),
            (3, 1, (5, 1_000), 0, 2),
        ] {
            let rules = Durable {
                running_max,
                rate_runs,
                rate_window_ms,
                ..Durable::default()
            };
            let backlog = Backlog {
                jobs: ToolJobsRow {
                    running,
                    ..ToolJobsRow::default()
                },
                pace: PaceRow {
                    started_ms: NOW_MS,
                    until_us: (NOW_MS + used_ms) * 1_000,
                },
                ..Backlog::default()
            };
            let counted = startable(200, &backlog, rules, running, NOW_MS);
            assert_eq!(counted, expected, "{rules:?}, {running}, {used_ms}");
        }
    }

    #[test]
    fn uncounted_jobs_go_to_each_pool_that_they_may_name() {
        let map = |counts: &[(&str, u64)]| -> BTreeMap<String, u64> {
            counts.iter().map(|it| (it.0.to_owned(), it.1)).collect()
        };
        let (short, long) = (map(&[("a", 3)]), map(&[("a", 3), ("b", COUNTED_MAX)]));
        assert_eq!(with_uncounted(short.clone(), 3, true), short);
        assert_eq!(with_uncounted(short, 10, true), map(&[("", 7), ("a", 3)]));
        assert_eq!(
            with_uncounted(long.clone(), 5_003, false),
            map(&[("a", 3), ("b", 5_000)])
        );
        assert_eq!(
            with_uncounted(long, 5_003, true),
            map(&[("", 4_000), ("a", 3), ("b", 5_000)])
        );
    }
}
