//! Measures how close the cluster is to its limits, and what uses this node's disk.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use snakepit_machine::{NODES_MAX, RowsExt as _, USERS_MAX};
use snakepit_proto::cluster::LimitUsage;
use snakepit_schedule::{Declaration, session};
use snakepit_storage::StateStore;
use snakepit_storage::state_store::DiskUsage;

use crate::failure::Failure;
use crate::locks::Locked as _;
use crate::replica::Replica;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);

/// Reports limit and disk usage, in the node's status and as metrics.
#[derive(Debug)]
pub(crate) struct Capacity {
    replica: Arc<Replica>,
    sample: Mutex<Sample>,
    pinned_bytes: Mutex<BTreeMap<String, u64>>,
}

/// Measurements that are too expensive to take on every status request.
#[derive(Clone, Copy, Debug, Default)]
struct Sample {
    disk: Option<DiskUsage>,
    session_jobs: u64,
    schedule_variables: u64,
}

impl Capacity {
    pub(crate) fn new(replica: Arc<Replica>) -> Self {
        Self {
            replica,
            sample: Mutex::default(),
            pinned_bytes: Mutex::default(),
        }
    }

    /// Returns the size of the pinned events by what holds them, as of the last snapshot or move of events.
    pub(crate) fn pinned_bytes(&self) -> BTreeMap<String, u64> {
        self.pinned_bytes.locked().clone()
    }

    /// Measuring reads all pinned events. They only change when events leave the state, or together with a snapshot, so
    /// `measured` has the position and the log index of these at the last measurement.
    async fn measure_pins(&self, measured: &mut Option<(u64, Option<u64>)>) {
        let (before, snapshot) = (*measured, self.replica.group.status().snapshot);
        let read = self.replica.read_blocking(move |state| {
            let now = Some((state.last_moved()?, snapshot));
            let measure = || state.with_view(|view| view.pinned_bytes());
            Ok((now, (now != before).then(measure).transpose()?))
        });
        match read.await {
            Ok((now, Some(bytes))) => (*measured, *self.pinned_bytes.locked()) = (now, bytes),
            Ok((_, None)) => {}
            Err(failure) => tracing::debug!(?failure, "cannot measure the pinned events"),
        }
    }

    /// Returns the disk usage by category, in bytes. Empty until the first sample.
    pub(crate) fn disk_usage(&self) -> BTreeMap<String, u64> {
        let Some(usage) = self.sample.locked().disk else {
            return BTreeMap::new();
        };
        let parts = [
            ("rows", usage.rows),
            ("events", usage.events),
            ("indexes", usage.indexes),
            ("segments", usage.segments),
            ("raft_log", usage.raft_log),
            ("other", usage.other),
        ];
        parts.map(|(part, bytes)| (part.to_owned(), bytes)).into()
    }

    /// Returns the usage of each limit. Empty if the rows can't be read, because a damaged node must still report its
    /// status.
    pub(crate) async fn limits(&self) -> Vec<LimitUsage> {
        let replica = &self.replica;
        let read = replica.read_blocking(|state| {
            let rows = state.rows();
            let users = rows.users()?.len();
            Ok((rows.head()?, users))
        });
        let Ok((head, users)) = read.await else {
            return Vec::new();
        };
        let limits = &replica.settings.limits;
        let nodes = replica.group.status().members.len();
        let sample = *self.sample.locked();
        let watches = replica.watch_permits.held();
        let all = [
            ("sessions", head.sessions, limits.sessions_max),
            ("subjects", head.subjects, limits.subjects_max),
            ("pools", head.pools, limits.pools_max),
            ("global_programs", head.programs, limits.global_programs_max),
            (
                "jobs_per_session",
                sample.session_jobs,
                limits.jobs_per_session_max,
            ),
            (
                "variables_per_session",
                sample.schedule_variables,
                limits.variables_per_session_max,
            ),
            ("users", users as u64, USERS_MAX as u64),
            ("nodes", nodes as u64, NODES_MAX as u64),
            ("watches", watches as u64, limits.watches_max as u64),
        ];
        let usage = |(name, used, max): (&str, u64, u64)| LimitUsage {
            name: name.to_owned(),
            used,
            max,
            // A limit of 0 turns a feature off.
            is_near: max > 0 && used >= self.warning_threshold(max),
            ..LimitUsage::default()
        };
        all.map(usage).into()
    }

    /// The usage at which to warn about a limit.
    fn warning_threshold(&self, max: u64) -> u64 {
        (max * self.replica.settings.session.warn_percent).div_ceil(100)
    }

    /// Takes samples and updates the metrics periodically. Never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        let settings = &self.replica.settings;
        let warn_ratio = settings.session.warn_percent as f64 / 100.0;
        metrics::gauge!("snakepit_limit_warn_ratio").set(warn_ratio);
        metrics::gauge!("snakepit_disk_reserve_bytes")
            .set(settings.limits.disk_reserve_bytes as f64);
        let exact_from = self.warning_threshold(settings.limits.jobs_per_session_max);
        let mut pins_measured = None;
        loop {
            let read = self.replica.read_blocking(move |state| {
                Ok(Sample {
                    disk: Some(state.disk_usage()?),
                    session_jobs: max_open_jobs_per_session(state, exact_from)?,
                    schedule_variables: max_schedule_variables(state)?,
                })
            });
            match read.await {
                Ok(sample) => *self.sample.locked() = sample,
                Err(failure) => tracing::debug!(?failure, "cannot measure the use of limits"),
            }
            for (part, bytes) in self.disk_usage() {
                metrics::gauge!("snakepit_disk_used_bytes", "part" => part).set(bytes as f64);
            }
            for limit in self.limits().await {
                let ratio = match limit.max {
                    0 => 0.0,
                    max => limit.used as f64 / max as f64,
                };
                metrics::gauge!("snakepit_limit_used_ratio", "limit" => limit.name).set(ratio);
            }
            self.measure_pins(&mut pins_measured).await;
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
    }
}

/// Returns the highest number of open jobs in any session. That needs a scan, so while the cluster-wide total is below
/// `exact_from`, this returns the total as an upper bound.
fn max_open_jobs_per_session(state: &StateStore, exact_from: u64) -> io::Result<u64> {
    state.with_view(|view| {
        let mut total = 0;
        for tool in view.tools_with_jobs()? {
            let (_, jobs) = tool?;
            total += jobs.waiting + jobs.ready + jobs.running;
        }
        match total {
            0 => Ok(0),
            _ if total < exact_from => Ok(total),
            _ => view.most_open_jobs(),
        }
    })
}

/// Returns the highest number of variables in a session of schedules. All runs of a pool share one, and it never expires.
fn max_schedule_variables(state: &StateStore) -> Result<u64, Failure> {
    let mut most = 0;
    for pool in state.with_view(|view| view.list_pools())? {
        if !Declaration::read(&pool.definition_json)
            .schedules
            .is_empty()
            && let Some(row) = state.rows().session(&session::id(&pool.name))?
        {
            most = row.variables.max(most);
        }
    }
    Ok(most)
}
