//! Remembers the versions of each fleet, so that one version doesn't reject the jobs of another that is still reconnecting.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use snakepit_pool::{PoolKind, PoolView};
use snakepit_storage::identity::write_json;

use super::Catalog;
use crate::locks::Locked as _;
use crate::tasks;

/// How long a version may be missing while another one is connected. A worker pauses for up to 5 s between its tries.
const RECONNECT_GRACE: Duration = Duration::from_secs(15);
const REFRESH_INTERVAL: Duration = Duration::from_millis(250);

/// Code identities, by fleet. Under its [`packages_key`], a fleet also has the kinds of its workers' packages.
type Codes = BTreeMap<String, BTreeSet<String>>;

const EARLIER_PACKAGE: &str = "earlier";
const CURRENT_PACKAGE: &str = "current";

fn packages_key(fleet: &str) -> String {
    format!("packages of {fleet}")
}

/// The versions that are connected or expected back. They are kept in a file, to cover a restart of this node.
pub(super) struct FleetCodes {
    path: PathBuf,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// From before the restart, until the node has loaded each fleet.
    saved: Codes,
    /// By fleet and code identity: since when only other versions have been connected.
    missing_since: BTreeMap<String, BTreeMap<String, Option<Instant>>>,
}

impl FleetCodes {
    /// The file is only a cache, so a missing or damaged one counts as empty.
    pub(super) fn load(data_dir: &Path) -> Self {
        let path = data_dir.join("fleet-codes.json");
        let bytes = std::fs::read(&path).unwrap_or_default();
        let state = Mutex::new(State {
            saved: serde_json::from_slice(&bytes).unwrap_or_default(),
            ..State::default()
        });
        Self { path, state }
    }

    /// The data directory of 0.10.0 lists its fleets, but lacks this file. Their workers are then likely to be as old.
    pub(super) fn add_unknown_fleets<'a>(&self, fleets: impl Iterator<Item = &'a str>) {
        let saved = &mut self.state.locked().saved;
        if saved.is_empty() {
            saved.extend(fleets.map(|it| (packages_key(it), [EARLIER_PACKAGE.into()].into())));
        }
    }
}

impl State {
    /// Returns the versions that are connected or expected back. `connected` lists every fleet, even without workers.
    fn update(&mut self, connected: &Codes, now: Instant) -> Codes {
        self.missing_since
            .retain(|pool, _| connected.contains_key(pool));
        let mut expected = Codes::new();
        for (pool, codes) in connected {
            let known = self.missing_since.entry(pool.clone()).or_default();
            let saved = self.saved.remove(pool).unwrap_or_default();
            known.extend(saved.iter().chain(codes).map(|code| (code.clone(), None)));
            known.retain(|code, since| {
                // Time without any worker doesn't count, because the cause may keep all versions out.
                let is_missing = !codes.is_empty() && !codes.contains(code);
                *since = is_missing.then(|| since.unwrap_or(now));
                since.is_none_or(|since| now < since + RECONNECT_GRACE)
            });
            expected.insert(pool.clone(), known.keys().cloned().collect());
        }
        expected
    }
}

impl Catalog {
    /// Whether a version has recently left a fleet with this tool, and may be reconnecting.
    pub(crate) fn has_reconnecting_code(&self, tool: &str, pool: &str) -> bool {
        let (connected, expected) = self.update_fleet_codes();
        let versions = self.versions(tool, pool, |_| ());
        let mut eligible = versions.iter().filter(|it| it.is_eligible);
        eligible.any(|it| expected.get(&it.pool) != connected.get(&it.pool))
    }

    /// Whether a job could run on a worker that ignores `safe_defaults`, including a fleet's worker that is expected back.
    pub(crate) fn has_earlier_workers(&self, tool: &str, pool: &str) -> bool {
        let (_, expected) = self.update_fleet_codes();
        let read = |view: &dyn PoolView| {
            let packages = expected.get(&packages_key(view.name()));
            let is_expected = packages.is_some_and(|it| it.contains(EARLIER_PACKAGE));
            let priority = view.provider(tool)?.priority();
            Some((priority, is_expected || view.has_earlier_workers()))
        };
        // Only the pools with the highest priority get the job.
        matches!(self.collect_from(pool, read).iter().max(), Some((_, true)))
    }

    /// Returns the connected versions, and those together with the ones that are expected back.
    fn update_fleet_codes(&self) -> (Codes, Codes) {
        let mut connected = Codes::new();
        self.read_pools(|pool| {
            if pool.kind() == PoolKind::Fleet {
                let codes = connected.entry(pool.name().to_owned()).or_default();
                codes.extend(pool.codes());
                let packages = connected.entry(packages_key(pool.name())).or_default();
                if pool.has_earlier_workers() {
                    packages.insert(EARLIER_PACKAGE.into());
                } else if pool.is_served() {
                    packages.insert(CURRENT_PACKAGE.into());
                }
            }
        });
        let mut state = self.fleet_codes.state.locked();
        let expected = state.update(&connected, Instant::now());
        (connected, expected)
    }

    /// Keeps the versions and their file up to date, until it is dropped.
    pub(crate) async fn track_fleet_codes(self: Arc<Self>) {
        let mut written = Codes::new();
        loop {
            let (_, expected) = self.update_fleet_codes();
            if expected != written {
                written.clone_from(&expected);
                let path = self.fleet_codes.path.clone();
                let write = tasks::spawn_blocking(move || write_json(&path, &expected));
                if let Ok(Err(error)) = write.await {
                    tracing::warn!(%error, "cannot save the versions of the fleets");
                }
            }
            tokio::time::sleep(REFRESH_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shop(codes: &str) -> Codes {
        let codes = codes.split_whitespace().map(str::to_owned);
        [("shop".to_owned(), codes.collect())].into()
    }

    #[test]
    fn a_version_is_expected_until_others_have_been_alone_for_the_grace_period() {
        let mut state = State {
            saved: shop("old new"),
            ..State::default()
        };
        let start = Instant::now();
        assert_eq!(state.update(&Codes::new(), start), Codes::new());
        for (seconds, connected, expected) in [
            (0, "", "old new"),
            (100, "old", "old new"),
            (114, "", "old new"),
            (200, "old", "old new"),
            (214, "old new", "old new"),
            (220, "old", "old new"),
            (234, "old", "old new"),
            (235, "old", "old"),
        ] {
            let now = start + Duration::from_secs(seconds);
            assert_eq!(
                state.update(&shop(connected), now),
                shop(expected),
                "{seconds}"
            );
        }
    }
}
