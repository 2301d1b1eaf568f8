//! Gets the pools of all nodes, merges them by name, and checks whether their workers are ready.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Map, Value as Json, json};
use snakepit_client::{Client, Pool, Worker};
use snakepit_machine::wording::{is_start_failure, split_hint};
use snakepit_report::format::human_ms;
use snakepit_report::{Error, Notes, Result, failed, tell};
use tokio::time::{Instant, sleep};

/// Origin of a pool that `snakepit pool add` created. Other pools come from a node's settings file, or from a process
/// that offers its tools.
pub const CLUSTER_ORIGIN: &str = "cluster";
/// Pause between two checks.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time for nodes to learn of a new pool. A pool that no node runs after this time is not placed.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(1);

/// A pool and its status on each node that answered.
#[derive(Clone, Debug, Default)]
pub struct PoolStatus {
    /// Its name.
    pub name: String,
    /// Where it comes from: `cluster`, `offer`, or a settings file.
    pub origin: String,
    /// The newest version that a node has.
    pub version: u64,
    /// The settings in this version.
    pub definition: Map<String, Json>,
    /// The pool on each node, in the order of the node numbers.
    pub nodes: Vec<Pool>,
}

/// Whether the workers of a pool are ready, on all nodes that run it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// Each node has a ready worker, or should have none.
    Ready,
    /// A node has no ready worker yet. The longest start has taken this time so far, such as `12s`.
    Starting(String),
    /// A node has no ready worker, for this reason.
    Broken(String),
    /// No node runs the pool.
    NotPlaced,
}

/// Get all pools, ordered by name, with a note for each node that does not answer.
pub async fn fetch(client: &Client, notes: Notes) -> Result<Vec<PoolStatus>> {
    let mut found = Vec::new();
    for (member, pools) in client.list_pools_of_members().await? {
        match pools {
            Ok(pools) => found.extend(pools),
            Err(error) => tell!(notes, "no answer from {}: {error}", member.client_address),
        }
    }
    merge(found)
}

/// Get a pool of the cluster. It is pending on each member that does not answer, or does not list it yet.
pub async fn fetch_from_all(client: &Client, name: &str) -> Result<PoolStatus> {
    let mut found = Vec::new();
    for (member, pools) in client.list_pools_of_members().await? {
        let own = pools.into_iter().flatten().find(|pool| pool.name == name);
        found.push(own.unwrap_or_else(|| Pool {
            name: name.to_owned(),
            node_id: member.node_id,
            pending: true,
            ..Pool::default()
        }));
    }
    find(merge(found)?, name)
}

/// Get a pool from one node, to change it. An error if it was not created with `snakepit pool add`.
pub async fn fetch_changeable(client: &Client, name: &str) -> Result<PoolStatus> {
    let pool = find(merge(client.list_pools().await?.value)?, name)?;
    match pool.origin.as_str() {
        CLUSTER_ORIGIN => Ok(pool),
        "offer" => Err(failed!("pool {name} belongs to an external worker process")
            .hint("change it where you start that process")),
        _ => Err(failed!("pool {name} comes from the node's settings file")
            .hint("change the file and restart the node, or add a pool with a different name")),
    }
}

/// The pool with this name.
pub fn find(pools: Vec<PoolStatus>, name: &str) -> Result<PoolStatus> {
    let names: Vec<_> = pools.iter().map(|pool| pool.name.clone()).collect();
    let pool = pools.into_iter().find(|pool| pool.name == name);
    pool.ok_or_else(|| {
        failed!("there is no pool {name}").hint(match names.is_empty() {
            true => "add one with `snakepit pool add`".to_owned(),
            false => format!("the pools are {}", names.join(", ")),
        })
    })
}

fn merge(pools: Vec<Pool>) -> Result<Vec<PoolStatus>> {
    let mut by_name: BTreeMap<String, BTreeMap<u64, Pool>> = BTreeMap::new();
    for pool in pools {
        let nodes = by_name.entry(pool.name.clone()).or_default();
        nodes.insert(pool.node_id, pool);
    }
    let pools = by_name.into_iter().map(|(name, nodes)| {
        // Some nodes may not have the newest version of the pool yet.
        let newest = nodes.values().max_by_key(|pool| pool.version).cloned();
        let newest = newest.unwrap_or_default();
        let definition = match newest.definition_json.as_str() {
            "" => Map::new(),
            text => match snakepit_machine::json::read(text) {
                Ok(Json::Object(definition)) => definition,
                _ => {
                    return Err(failed!("the settings of pool {name} cannot be read")
                        .hint("use the same release as the nodes"));
                }
            },
        };
        Ok(PoolStatus {
            name,
            origin: newest.origin,
            version: newest.version,
            definition,
            nodes: nodes.into_values().collect(),
        })
    });
    pools.collect()
}

impl PoolStatus {
    /// The problem and its remedy, if work waits for slots on some nodes although their workers are mostly idle.
    pub fn starvation(&self) -> Option<(String, &str)> {
        let starved = self.nodes.iter().filter(|pool| !pool.starvation.is_empty());
        let (problem, hint) = split_hint(&starved.clone().next()?.starvation);
        let nodes: Vec<_> = starved
            .map(|pool| format!("node {}", pool.node_id))
            .collect();
        Some((
            format!("{}: {problem}", nodes.join(", ")),
            hint.unwrap_or_default(),
        ))
    }

    /// Add up a number over all nodes.
    pub fn sum(&self, number: impl Fn(&Pool) -> u32) -> u64 {
        self.nodes.iter().map(|pool| u64::from(number(pool))).sum()
    }

    /// The number of ready workers, each counted once.
    pub fn ready(&self) -> u64 {
        self.sum(|pool| pool.ready - pool.secondary)
    }

    /// The user whose containers are its workers, if it is a fleet.
    pub fn served_by(&self) -> Option<&str> {
        let user = self.definition.get("served_by")?.as_str();
        user.filter(|user| !user.is_empty())
    }

    /// Whether the nodes don't start its workers, and so want no particular number.
    pub fn is_external(&self) -> bool {
        self.origin == "offer" || self.served_by().is_some()
    }

    /// The different code identities of its ready workers.
    pub fn code(&self) -> BTreeSet<&str> {
        let all = self.nodes.iter().flat_map(|pool| &pool.code);
        all.map(String::as_str).collect()
    }

    /// The readiness on the node where it is worst.
    pub fn readiness(&self) -> Readiness {
        let placed: Vec<_> = self.nodes.iter().filter(|pool| pool.placed).collect();
        if placed.is_empty() {
            return Readiness::NotPlaced;
        }
        let empty = placed
            .iter()
            .filter(|pool| pool.ready == 0 && pool.desired > 0);
        if let Some(broken) = empty.clone().find(|pool| !pool.problem.is_empty()) {
            let (node, problem) = (broken.node_id, &broken.problem);
            let is_everywhere = placed.iter().all(|pool| pool.problem == *problem);
            return Readiness::Broken(match is_everywhere {
                true => problem.clone(),
                false => format!("on node {node}: {problem}"),
            });
        }
        match empty.map(|pool| pool.starting_ms).max() {
            Some(ms) => Readiness::Starting(human_ms(ms)),
            None => Readiness::Ready,
        }
    }

    /// The name, the numbers of workers and the problem.
    pub fn readiness_json(&self) -> Json {
        let problem = match self.readiness() {
            Readiness::Broken(reason) => reason,
            _ => String::new(),
        };
        json!({
            "name": self.name,
            "ready": self.sum(|pool| pool.ready),
            "desired": self.sum(|pool| pool.desired),
            "problem": problem,
        })
    }
}

/// Workers that a command can wait for.
pub trait Awaited {
    /// Whether they have neither become ready nor failed, after waiting for this time.
    fn is_starting(&self, waited: Duration) -> bool;
}

impl Awaited for PoolStatus {
    fn is_starting(&self, waited: Duration) -> bool {
        let is_starting = match self.readiness() {
            Readiness::Starting(_) => true,
            Readiness::NotPlaced => waited < PLACEMENT_TIMEOUT,
            Readiness::Ready | Readiness::Broken(_) => false,
        };
        is_starting || self.nodes.iter().any(|pool| pool.pending)
    }
}

impl Awaited for Replacement {
    fn is_starting(&self, _waited: Duration) -> bool {
        matches!(self, Self::Starting(_))
    }
}

/// Fetch pools or replacements until each of them is ready or has a problem, or until the time limit. `progress` is
/// called after each check that does not end the wait.
pub async fn wait_for_workers<T: Awaited>(
    mut fetch: impl AsyncFnMut() -> Result<Vec<T>>,
    time_limit: Option<Duration>,
    mut progress: impl FnMut(&[T]),
) -> Result<Vec<T>> {
    let began = Instant::now();
    loop {
        let (all, waited) = (fetch().await?, began.elapsed());
        let is_over = time_limit.is_some_and(|time_limit| waited >= time_limit);
        if is_over || !all.iter().any(|one| one.is_starting(waited)) {
            return Ok(all);
        }
        progress(&all);
        sleep(POLL_INTERVAL).await;
    }
}

/// What has become of restarted workers.
#[derive(Debug, PartialEq, Eq)]
pub enum Replacement {
    /// All new workers are ready.
    Replaced,
    /// This number of new workers is not ready yet.
    Starting(usize),
    /// A new worker has failed for this reason. The old ones continue.
    Failed(String),
}

impl Replacement {
    /// The outcome, from the workers that are in the places of the `old` ones, `elapsed` after the restart.
    pub fn of<'a>(
        old: &[String],
        workers: impl Iterator<Item = &'a Worker>,
        elapsed: Duration,
    ) -> Self {
        let mut starting = 0;
        for worker in workers {
            if !old.contains(&worker.id) && is_serving(worker) {
                continue;
            }
            let age = Duration::from_millis(worker.problem_age_ms);
            if is_start_failure(&worker.problem) && age < elapsed {
                return Self::Failed(worker.problem.clone());
            }
            starting += 1;
        }
        match starting {
            0 => Self::Replaced,
            starting => Self::Starting(starting),
        }
    }

    /// The outcome on one node, `elapsed` after a pool's settings got this `version`. `workers` may be of any pool.
    pub fn of_settings(pool: &Pool, version: u64, workers: &[Worker], elapsed: Duration) -> Self {
        let desired = pool.desired as usize;
        let is_own = |worker: &&Worker| worker.pool == pool.name && worker.node_id == pool.node_id;
        let own = workers.iter().filter(is_own);
        if pool.version < version || pool.pending || own.clone().count() < desired {
            return Self::Starting(desired.max(1));
        }
        let old = own.clone().filter(|it| it.generation < pool.generation);
        let old: Vec<_> = old.map(|worker| worker.id.clone()).collect();
        Self::of(&old, own, elapsed)
    }

    /// The error of a command that was asked to wait for these workers.
    pub fn check(&self) -> Result {
        match self {
            Self::Replaced => Ok(()),
            Self::Starting(count) => Err(failed!("{count} new workers are still starting")
                .hint("the old ones keep serving until then; check them with `snakepit pool ls`, or raise --wait")),
            Self::Failed(reason) => Err(failed!("a new worker failed to start: {reason}")),
        }
    }
}

/// Whether a worker accepts calls. A tainted one does, although its predecessors crashed.
pub fn is_serving(worker: &Worker) -> bool {
    matches!(worker.state.as_str(), "ready" | "busy" | "tainted")
}

/// The error of a pool without workers. `remedy` is added to the hint of `reason`.
pub fn broken_pool(pool: &str, reason: &str, remedy: &str) -> Error {
    failed!("pool {pool} has no worker: {reason}").append_hint(remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node_pool(node_id: u64, ready: u32, problem: &str) -> Pool {
        Pool {
            node_id,
            ready,
            problem: problem.into(),
            placed: true,
            desired: 2,
            starting_ms: 1_500,
            ..Pool::default()
        }
    }

    fn readiness(nodes: Vec<Pool>) -> Readiness {
        let pool = PoolStatus {
            nodes,
            ..PoolStatus::default()
        };
        pool.readiness()
    }

    #[test]
    fn readiness_is_that_of_the_worst_node() {
        assert_eq!(readiness(vec![]), Readiness::NotPlaced);
        assert_eq!(
            readiness(vec![
                node_pool(1, 1, ""),
                node_pool(2, 2, "one worker is missing")
            ]),
            Readiness::Ready
        );
        assert_eq!(
            readiness(vec![node_pool(1, 1, ""), node_pool(2, 0, "")]),
            Readiness::Starting("1.5s".into())
        );
        let nodes = vec![node_pool(1, 0, ""), node_pool(2, 0, "x")];
        assert_eq!(readiness(nodes), Readiness::Broken("on node 2: x".into()));
        let nodes = vec![node_pool(1, 0, "x"), node_pool(2, 0, "x")];
        assert_eq!(readiness(nodes), Readiness::Broken("x".into()));
    }

    #[test]
    fn pools_are_merged_with_their_newest_settings() {
        let pool = |node_id, version, size: u32| Pool {
            name: "a".into(),
            origin: "cluster".into(),
            node_id,
            version,
            desired: size,
            definition_json: json!({ "size": size }).to_string(),
            ..Default::default()
        };
        let pools = merge(vec![pool(2, 3, 4), pool(1, 2, 1)]).unwrap();
        let error = find(pools.clone(), "x").unwrap_err().to_string();
        assert!(error.ends_with("the pools are a"), "{error}");
        let pool = find(pools, "a").unwrap();
        assert_eq!((pool.version, &pool.definition["size"]), (3, &json!(4)));
        assert_eq!(pool.sum(|pool| pool.desired), 5);
        assert_eq!(pool.nodes[0].node_id, 1);
    }

    #[test]
    fn only_new_problems_and_new_workers_count() {
        let outcome = |id: &str, state: &str, problem: &str, problem_age_ms| {
            let worker = Worker {
                id: id.into(),
                state: state.into(),
                problem: problem.into(),
                problem_age_ms,
                ..Default::default()
            };
            Replacement::of(
                &["old".into()],
                [&worker].into_iter(),
                Duration::from_secs(1),
            )
        };
        assert_eq!(outcome("new", "ready", "", 0), Replacement::Replaced);
        assert_eq!(outcome("new", "tainted", "x", 10), Replacement::Replaced);
        assert_eq!(outcome("old", "ready", "", 0), Replacement::Starting(1));
        assert_eq!(outcome("new", "starting", "", 0), Replacement::Starting(1));
        assert_eq!(outcome("old", "busy", "x", 5_000), Replacement::Starting(1));
        for crash in ["exited with code 1: E", "killed by signal 9 (SIGKILL)"] {
            assert_eq!(
                outcome("new", "starting", crash, 10),
                Replacement::Starting(1)
            );
        }
        let early = "exited with code 1 before it was ready";
        assert_eq!(
            outcome("old", "busy", early, 10),
            Replacement::Failed(early.into())
        );
        assert_eq!(
            outcome("old", "busy", "x", 10),
            Replacement::Failed("x".into())
        );
    }

    #[test]
    fn the_hint_of_the_reason_comes_first() {
        let error = broken_pool("p", "no module x; hint: install x", "or remove p");
        assert_eq!(error.message, "pool p has no worker: no module x");
        assert_eq!(error.hint.unwrap(), "install x; or remove p");
    }

    #[tokio::test]
    async fn waiting_ends_with_a_result_or_at_the_time_limit() {
        let fetches = std::cell::Cell::new(0);
        let fetch = |last: fn() -> Pool| {
            fetches.set(fetches.get() + 1);
            let nodes = vec![if fetches.get() < 3 {
                node_pool(1, 0, "")
            } else {
                last()
            }];
            std::future::ready(Ok(vec![PoolStatus {
                nodes,
                ..PoolStatus::default()
            }]))
        };
        let mut waited = 0;
        let pools =
            wait_for_workers(|| fetch(|| node_pool(1, 0, "x")), None, |_| waited += 1).await;
        assert_eq!(pools.unwrap()[0].readiness(), Readiness::Broken("x".into()));
        assert_eq!((fetches.get(), waited), (3, 2));
        fetches.set(0);
        let time_limit = Some(Duration::from_millis(250));
        let pools = wait_for_workers(|| fetch(|| node_pool(1, 0, "")), time_limit, |_| {}).await;
        assert!(matches!(
            pools.unwrap()[0].readiness(),
            Readiness::Starting(_)
        ));
    }
}
