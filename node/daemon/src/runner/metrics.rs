//! Job metrics. Every node reports the open jobs of the whole cluster, from its own rows.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use snakepit_machine::{JobOutcome, ToolJobsRow};
use snakepit_schedule::Declaration;
use snakepit_storage::StateStore;
use tokio::time::MissedTickBehavior;

use super::JobExecutor;
use crate::locks::Locked as _;
use crate::tools::placement::candidates;

const OPEN_JOBS_METRIC: &str = "snakepit_jobs";
const DELAYED_JOBS_METRIC: &str = "snakepit_jobs_delayed";
const NO_WORKER_LABEL: &str = "no_worker";
const FINISHED_JOBS_METRIC: &str = "snakepit_jobs_ended_total";
const WAIT_TIME_METRIC: &str = "snakepit_job_wait_seconds";
/// Callers can submit jobs for tools that don't exist, so the number of labels must be capped.
const TOOLS_MAX: usize = 256;
const OTHER_LABEL: &str = "other";
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// The tools that have their own label. A series can't be removed, so a tool keeps its label forever.
#[derive(Default)]
struct ToolLabels(BTreeSet<String>);

impl ToolLabels {
    fn label_for(&mut self, tool: &str) -> String {
        if !self.0.contains(tool) && self.0.len() >= TOOLS_MAX {
            return OTHER_LABEL.to_owned();
        }
        self.add(tool);
        tool.to_owned()
    }

    /// Gives a tool its own label, regardless of the limit.
    fn add(&mut self, tool: &str) {
        if !self.0.contains(tool) {
            self.0.insert(tool.to_owned());
            // Start the counters at zero, or Prometheus would miss their first increase.
            for outcome in JobOutcome::ALL {
                count_finished_jobs(tool.to_owned(), *outcome, 0);
            }
        }
    }

    /// The number of open jobs per label, including labels that have none.
    fn totals(&mut self, tools: &[(String, ToolJobsRow)]) -> BTreeMap<String, ToolJobsRow> {
        let without_jobs = |label: &String| (label.clone(), ToolJobsRow::default());
        let mut totals: BTreeMap<_, _> = self.0.iter().map(without_jobs).collect();
        for (tool, jobs) in tools {
            let total = totals.entry(self.label_for(tool)).or_default();
            total.waiting += jobs.waiting;
            total.ready += jobs.ready;
            total.running += jobs.running;
        }
        totals
    }
}

/// The number of ready jobs by tool and reason, including the series that have returned to zero.
type Delayed = BTreeMap<(String, &'static str), u64>;

impl JobExecutor {
    /// Ready jobs are counted by tool. If several pools offer it, they presumably wait for the one that is fullest.
    async fn delay_reason(&self, tool: &str) -> Option<&'static str> {
        let loads = candidates(&*self.catalog, tool, "").into_iter();
        let pools: BTreeSet<_> = loads.filter(|it| it.slots > 0).map(|it| it.pool).collect();
        if pools.is_empty() {
            return Some(NO_WORKER_LABEL);
        }
        let mut reasons = Vec::new();
        for pool in pools {
            let (_, verdict) = self.catalog.admission(tool, &pool).await.ok()??;
            reasons.extend(verdict.err());
        }
        reasons.into_iter().min().map(|reason| reason.name())
    }

    async fn set_delayed_gauges(
        &self,
        tools: &[(String, ToolJobsRow)],
        labels: &mut ToolLabels,
        delayed: &mut Delayed,
    ) {
        delayed.values_mut().for_each(|count| *count = 0);
        for (tool, jobs) in tools.iter().filter(|it| it.1.ready > 0).take(TOOLS_MAX) {
            if let Some(reason) = self.delay_reason(tool).await {
                *delayed.entry((labels.label_for(tool), reason)).or_default() += jobs.ready;
            }
        }
        for ((tool, reason), count) in delayed {
            metrics::gauge!(DELAYED_JOBS_METRIC, "tool" => tool.clone(), "reason" => *reason)
                .set(*count as f64);
        }
    }

    /// Periodically updates the metrics and `wanted_tools`.
    pub(super) async fn run_metrics(self: Arc<Self>) {
        let replica = &self.replica;
        let mut labels = ToolLabels::default();
        labels.label_for(OTHER_LABEL);
        drop(metrics::histogram!(WAIT_TIME_METRIC));
        let mut counted_position = None;
        let mut delayed = Delayed::from([((OTHER_LABEL.to_owned(), NO_WORKER_LABEL), 0)]);
        let mut ticks = tokio::time::interval(SAMPLE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let position = Some(replica.state.head().position);
            for ((tool, outcome), count) in replica.state.take_job_ends() {
                count_finished_jobs(labels.label_for(&tool), outcome, count);
            }
            // Workers come and go without an event.
            if position == counted_position && !replica.group.has_ready_jobs(None) {
                continue;
            }
            match replica
                .read_blocking(|state| Ok((tools_with_jobs(state)?, scheduled_tools(state)?)))
                .await
            {
                Ok((tools, scheduled)) => {
                    counted_position = position;
                    // An alert needs their counters before their first run.
                    for tool in &scheduled {
                        labels.add(tool);
                    }
                    for (tool, jobs) in labels.totals(&tools) {
                        set_open_job_gauges(&tool, jobs);
                    }
                    self.set_delayed_gauges(&tools, &mut labels, &mut delayed)
                        .await;
                    let ready = tools.into_iter().filter(|(_, jobs)| jobs.ready > 0);
                    let wanted = ready.map(|(tool, _)| tool).chain(labels.0.iter().cloned());
                    *self.wanted_tools.locked() = wanted.collect();
                }
                Err(failure) => tracing::debug!(?failure, "cannot count the open jobs"),
            }
        }
    }
}

/// Records how long a job was ready before its attempt started.
pub(super) fn record_wait(waited_ms: u64) {
    metrics::histogram!(WAIT_TIME_METRIC).record(Duration::from_millis(waited_ms));
}

fn tools_with_jobs(state: &StateStore) -> io::Result<Vec<(String, ToolJobsRow)>> {
    state.with_view(|view| view.tools_with_jobs()?.collect())
}

fn scheduled_tools(state: &StateStore) -> io::Result<Vec<String>> {
    let pools = state.with_view(|view| view.list_pools())?;
    let schedules = pools
        .iter()
        .flat_map(|pool| Declaration::read(&pool.definition_json).schedules);
    Ok(schedules.map(|(_, schedule)| schedule.tool).collect())
}

fn set_open_job_gauges(tool: &str, jobs: ToolJobsRow) {
    for (state, count) in [
        ("waiting", jobs.waiting),
        ("ready", jobs.ready),
        ("running", jobs.running),
    ] {
        metrics::gauge!(OPEN_JOBS_METRIC, "tool" => tool.to_owned(), "state" => state)
            .set(count as f64);
    }
}

fn count_finished_jobs(tool: String, outcome: JobOutcome, count: u64) {
    metrics::counter!(FINISHED_JOBS_METRIC, "tool" => tool, "outcome" => outcome.name())
        .increment(count);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tools_beyond_the_limit_count_together_and_labels_return_to_zero() {
        let mut labels = ToolLabels::default();
        labels.label_for(OTHER_LABEL);
        let one = ToolJobsRow {
            ready: 1,
            ..ToolJobsRow::default()
        };
        let tools: Vec<_> = (0..300).map(|tool| (tool.to_string(), one)).collect();
        let totals = labels.totals(&tools);
        assert_eq!((totals.len(), totals["0"].ready), (TOOLS_MAX, 1));
        assert_eq!(totals[OTHER_LABEL].ready, 45);
        let totals = labels.totals(&[]);
        assert_eq!((totals.len(), totals["0"].ready), (TOOLS_MAX, 0));
        labels.add("scheduled");
        assert_eq!(labels.label_for("scheduled"), "scheduled");
    }
}
