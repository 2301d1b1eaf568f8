//! Keeps this node's fleets up to date.
//!
//! A fleet's worker connects to one node, and there may be none at all, but every node needs its tools: to check submits, to
//! convert JSON, and to keep offers away from its jobs. So the nodes copy them from each other's reports, and cache them in a
//! file.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use prost::Message as _;
use snakepit_machine::{JobPlace, JobRows as _};
use snakepit_proto::bridge::ToolSpec;
use snakepit_proto::files::{self, Readers};
use snakepit_proto::peer::{CapacityResponse, PoolCapacity};

use super::Catalog;
use crate::locks::Locked as _;
use crate::tasks;

/// As often as other nodes report.
const REFRESH_INTERVAL: Duration = Duration::from_millis(250);

impl Catalog {
    /// Whether fleets' workers should stay on this node. If jobs are paused everywhere, they still run calls here.
    pub(crate) fn wants_fleet_workers(&self) -> bool {
        let pauses = self.replica.state.rows().pauses().unwrap_or_default();
        let has_unpaused_peer = || {
            let mut members = self.replica.group.status().members.into_iter();
            members.any(|it| !pauses.covers(it.id) && self.peers.is_ready(it.id))
        };
        self.replica.can_run_jobs() && !(pauses.covers(self.replica.id()) && has_unpaused_peer())
    }
}

pub(super) struct Fleets {
    catalog: Arc<Catalog>,
    path: PathBuf,
    /// What the file has.
    saved: Mutex<Vec<PoolCapacity>>,
}

impl Fleets {
    /// Loads the file. It is only a cache, so a missing or damaged one counts as empty.
    pub(super) fn new(catalog: Arc<Catalog>) -> Arc<Self> {
        let path = catalog.replica.settings.node.data_dir.join("fleets.pb");
        let bytes = std::fs::read(&path).unwrap_or_default();
        let saved = CapacityResponse::decode(&*bytes).unwrap_or_default().pools;
        let names = saved.iter().map(|fleet| &*fleet.name);
        catalog.fleet_codes.add_unknown_fleets(names);
        Arc::new(Self {
            catalog,
            path,
            saved: Mutex::new(saved),
        })
    }

    pub(super) async fn run(self: Arc<Self>) {
        let pools = &self.catalog.pools;
        let mut changes = pools.changes();
        loop {
            self.share_standing();
            self.forget_resolved_refusals();
            self.save(self.refresh()).await;
            tokio::select! {
                () = tokio::time::sleep(REFRESH_INTERVAL), if pools.has_external() => {}
                result = changes.changed() => if result.is_err() { return },
            }
        }
    }

    /// External workers must not wait for the jobs of a node that starts none.
    fn share_standing(&self) {
        let Catalog { replica, pools, .. } = &*self.catalog;
        let pauses = replica.state.rows().pauses().unwrap_or_default();
        pools.set_starts_jobs(replica.can_run_jobs() && !pauses.covers(replica.id()));
        if !self.catalog.wants_fleet_workers() {
            pools.release_fleet_workers();
        }
        pools.check_awaited_suspects(|id| {
            let (name, session_id) = id.split_once('@').unwrap_or_default();
            let job = replica.state.rows().open_job(session_id, name);
            matches!(job, Ok(Some(job)) if job.place == JobPlace::Ready)
        });
    }

    /// The upgraded workers of a pool may all have connected to other nodes.
    fn forget_resolved_refusals(&self) {
        let is_served = |pool: &str| {
            let served = self
                .catalog
                .collect_from(pool, |it| it.is_served().then_some(()));
            !served.is_empty()
        };
        self.catalog.pools.forget_resolved_refusals(is_served);
    }

    /// Gives each fleet the best tools that any node knows. Returns what the file should have.
    pub(super) fn refresh(&self) -> Vec<PoolCapacity> {
        let Catalog {
            replica,
            pools,
            peers,
            ..
        } = &*self.catalog;
        let saved = self.saved.locked();
        let mut fleets = pools.fleet_tools();
        for own in &mut fleets {
            own.tools.sort_by(|one, other| one.name.cmp(&other.name));
            let saved = saved.iter().find(|it| it.name == own.name);
            let view = |pool: &PoolCapacity| View::of(pool, &own.tools);
            let others = peers.read_fleet(&own.name, view).into_iter();
            let views = others.chain(saved.map(view)).chain([view(own)]);
            let Some(best) = views.flatten().max_by_key(View::rank) else {
                continue;
            };
            let time_ms = match best.is_served {
                true => replica.group.now_ms(),
                false => best.time_ms,
            };
            pools.remember_tools(&own.name, best.other_tools.as_deref(), time_ms);
            own.tools = best
                .other_tools
                .unwrap_or_else(|| std::mem::take(&mut own.tools));
            // While workers are connected, the time alone is no reason to write the file.
            let is_saved = |it: &&PoolCapacity| best.is_served && it.tools == own.tools;
            own.tools_ms = saved.filter(is_saved).map_or(time_ms, |it| it.tools_ms);
            own.slots = 0;
        }
        fleets
    }

    async fn save(&self, pools: Vec<PoolCapacity>) {
        if *self.saved.locked() == pools {
            return;
        }
        self.saved.locked().clone_from(&pools);
        let content = CapacityResponse {
            pools,
            ..CapacityResponse::default()
        };
        let path = self.path.clone();
        let write = move || files::replace(&path, &content.encode_to_vec(), Readers::Owner);
        if let Ok(Err(error)) = tasks::spawn_blocking(write).await {
            tracing::warn!(%error, "cannot save the tools of fleets");
        }
    }
}

/// What one node, or the file, knows about the tools of a fleet.
struct View {
    is_served: bool,
    time_ms: u64,
    /// Sorted by name. `None` if this node has the same ones.
    other_tools: Option<Vec<ToolSpec>>,
}

impl View {
    /// `None` if it knows no tools. `own` is sorted by name.
    fn of(pool: &PoolCapacity, own: &[ToolSpec]) -> Option<Self> {
        let mut tools = Vec::from_iter(&pool.tools);
        tools.sort_by_key(|spec| &spec.name);
        let differs = !tools.iter().copied().eq(own);
        (!tools.is_empty()).then(|| Self {
            is_served: pool.slots > 0,
            time_ms: pool.tools_ms,
            other_tools: differs.then(|| tools.into_iter().cloned().collect()),
        })
    }

    /// Tools with a worker come first, and otherwise those that had one last. During an update, a node keeps the version that
    /// it has for as long as any worker runs it.
    fn rank(&self) -> (bool, bool, u64) {
        let is_kept = self.is_served && self.other_tools.is_none();
        (self.is_served, is_kept, self.time_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn served_tools_win_and_then_the_most_recent_ones() {
        let spec = |name: char| ToolSpec {
            name: name.into(),
            ..ToolSpec::default()
        };
        // Columns: tools, slots, time. This node has `a` and `b`.
        for (reports, expected) in [
            (&[("ba", 0, 9), ("c", 4, 1)][..], "c"),
            (&[("ba", 4, 1), ("c", 4, 9)], "kept"),
            (&[("c", 0, 9), ("ab", 0, 8), ("", 0, 10)], "c"),
            (&[("c", 0, 7), ("ab", 0, 8)], "kept"),
        ] {
            let view = |&(tools, slots, tools_ms): &(&str, u32, u64)| {
                let report = PoolCapacity {
                    tools: tools.chars().map(spec).collect(),
                    slots,
                    tools_ms,
                    ..PoolCapacity::default()
                };
                View::of(&report, &['a', 'b'].map(spec))
            };
            let best = reports.iter().filter_map(view).max_by_key(View::rank);
            let tools = best.unwrap().other_tools;
            assert_eq!(
                tools.map_or("kept".into(), |it| it[0].name.clone()),
                expected
            );
        }
    }
}
