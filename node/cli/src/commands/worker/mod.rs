//! `snakepit worker`: lists and controls the workers that run tools. Requests go to the node that runs a worker.

mod logs;
mod restart;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::json;
use snakepit_client::{Client, Member, Worker, WorkerAction, merge_streams};
use snakepit_machine::wording::without_hint;
use snakepit_report::format::human_ms;
use tokio::time::Instant;

use self::restart::Restart;
use crate::input::duration;
use crate::output::{Cell, Column, Tone};
use crate::{Context, Error, Result, failed, note};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// List workers
    Ls {
        /// Only workers in this pool
        #[arg(long, value_name = "POOL")]
        pool: Option<String>,
        /// Also show restarts, place (the worker's index), generation, Python version, concurrency, taint, the user
        /// behind an external worker, and the last problem
        #[arg(short, long)]
        wide: bool,
    },
    /// Print the recent output of the workers on all nodes; needs the admin role
    ///
    /// Each node keeps about 1 MiB in memory, plus the last lines of workers that crashed. What a tool prints during a
    /// call in a sealed session is left out. With `-o json`, each line is a JSON object.
    Logs {
        /// Keep printing new output until Ctrl-C
        #[arg(short, long)]
        follow: bool,
    },
    /// Restart workers gracefully to load new code: the new workers start first, then the old ones finish their calls
    Restart {
        /// Worker id, or a unique prefix of it
        #[arg(required_unless_present_any = ["pool", "all"], conflicts_with_all = ["pool", "all"])]
        id: Option<String>,
        /// Restart all of this pool's workers, on every node
        #[arg(long, value_name = "POOL", conflicts_with = "all")]
        pool: Option<String>,
        /// Restart all workers on every node
        #[arg(long)]
        all: bool,
        /// Maximum time to wait until all workers are replaced or a new one fails; 0 returns immediately. If you pass
        /// this option, the command fails unless the new workers are ready [default: 10s]
        #[arg(long, value_parser = duration, value_name = "TIME")]
        wait: Option<Duration>,
    },
    /// Let a worker finish its calls, then replace it
    Drain {
        /// Worker id, or a unique prefix of it
        id: String,
    },
    /// Kill a worker; its running calls are lost
    Kill {
        /// Worker id, or a unique prefix of it
        id: String,
    },
}

const COLUMNS: &[Column<Worker>] = &[
    ("node", "node", |w| Cell::number(w.node_id)),
    ("worker", "id", |w| Cell::text(&w.id)),
    ("pool", "pool", |w| Cell::text(&w.pool)),
    ("code", "code", |w| Cell::text(&w.code)),
    ("state", "state", |w| {
        Cell::state(
            &w.state,
            &["ready", "busy"],
            &["backing_off", "silent", "tainted"],
        )
    }),
    ("running", "running", |w| Cell::number(w.running)),
    ("calls", "calls", |w| Cell::number(w.calls)),
    ("memory", "rss_bytes", |w| {
        let mib = format!("{} MiB", w.rss_bytes >> 20);
        Cell::number(mib).with_json(w.rss_bytes)
    }),
    ("up", "uptime_ms", |w| Cell::duration(w.uptime_ms)),
    ("restarts", "restarts", |w| Cell::number(w.restarts)),
    ("pid", "pid", |w| Cell::number(w.pid)),
    ("place", "place", |w| Cell::number(w.place)),
    ("generation", "generation", |w| Cell::number(w.generation)),
    ("python", "python", |w| Cell::text(&w.python_version)),
    ("concurrency", "concurrency", |w| {
        Cell::text(concurrency(w)).with_json(w.concurrency.as_str())
    }),
    ("", "gil", |w| Cell::json(w.gil)),
    ("tainted for", "tainted_ms", |w| match w.tainted_ms {
        0 => Cell::none().with_json(0),
        ms => Cell::toned(human_ms(ms), Tone::Bad).with_json(ms),
    }),
    ("offered by", "principal", |w| {
        Cell::who(&w.principal, false)
    }),
    ("problem", "problem", problem),
    ("", "problem_age_ms", |w| Cell::json(w.problem_age_ms)),
];

/// Titles of the columns that `ls` shows without `--wide`.
const NARROW: [&str; 10] = [
    "node", "worker", "pool", "code", "state", "running", "calls", "memory", "up", "pid",
];

pub(crate) async fn run(context: &Context, verb: Verb) -> Result {
    let client = context.client()?;
    if let Verb::Logs { follow } = verb {
        return logs::run(context, &client, follow).await;
    }
    let members = Members::fetch(&client, &BTreeSet::new()).await?;
    let began = Instant::now();
    let no_wait = Some(Duration::ZERO);
    let (action, id, wait) = match verb {
        Verb::Ls { pool, wide } => {
            let pool = pool.as_deref();
            let is_selected = |worker: &&Worker| pool.is_none_or(|pool| worker.pool == pool);
            let workers = &merge_streams(members.workers.values().filter(is_selected).cloned());
            return match wide {
                true => context.table(COLUMNS, workers),
                false => context.table_of(&NARROW, COLUMNS, workers),
            };
        }
        Verb::Restart { id, pool, wait, .. } => {
            let Some(id) = id else {
                let (ids, failed) =
                    restart_all(&client, &members, &pool.unwrap_or_default()).await?;
                print(context, WorkerAction::Restart, &ids)?;
                Restart { ids, began }.wait(&client, &members, wait).await?;
                return failed.map_or(Ok(()), Err);
            };
            (WorkerAction::Restart, id, wait)
        }
        Verb::Logs { .. } => unreachable!("it needs no list of workers"),
        Verb::Drain { id } => (WorkerAction::Drain, id, no_wait),
        Verb::Kill { id } => (WorkerAction::Kill, id, no_wait),
    };
    let worker = members.find(&id)?;
    let node = client.reach(members.node(worker.node_id)?).await?.client;
    let ids = node.control_workers(action, &worker.id, "").await?.value;
    if ids.is_empty() {
        let error = failed!("worker {} has already exited", worker.id);
        return Err(error.hint("`snakepit worker ls` lists the running workers"));
    }
    print(context, action, &ids)?;
    Restart { ids, began }.wait(&client, &members, wait).await
}

/// Restart the workers of a pool on all nodes. If `pool` is empty, restart all workers. Returns the ids of the workers, and
/// an error if some nodes did not restart theirs.
async fn restart_all(
    client: &Client,
    members: &Members,
    pool: &str,
) -> Result<(Vec<String>, Option<Error>)> {
    let runs_workers = |node: u64| {
        let mut workers = members.workers.values();
        workers.any(|worker| worker.node_id == node && (pool.is_empty() || worker.pool == pool))
    };
    let (mut workers, mut failed) = (Vec::new(), None);
    // A node that does not answer may still run its old workers.
    let mut left_out = members.silent.clone();
    for (id, member) in members.nodes.iter().filter(|(id, _)| runs_workers(**id)) {
        let restart = async {
            let node = client.reach(member).await?.client;
            node.control_workers(WorkerAction::Restart, "", pool).await
        };
        match restart.await {
            Ok(response) => workers.extend(response.value),
            Err(error) => {
                note!("node {id}: {error}");
                left_out.insert(*id);
                failed = Some(error);
            }
        }
    }
    match failed {
        Some(error) if workers.is_empty() => Err(error.into()),
        _ if !left_out.is_empty() => {
            let ids: Vec<_> = left_out.iter().map(u64::to_string).collect();
            let error = failed!(
                "the workers on node {} were not restarted",
                ids.join(", node ")
            );
            let error =
                error.hint("repeat the command when `snakepit cluster status` shows all nodes");
            match workers.is_empty() {
                true => Err(error),
                false => Ok((workers, Some(error))),
            }
        }
        _ if workers.is_empty() && !pool.is_empty() => {
            let error = failed!("pool {pool} has no workers");
            Err(error.hint("`snakepit pool ls` shows all pools and their worker counts"))
        }
        _ => Ok((workers, None)),
    }
}

fn print(context: &Context, action: WorkerAction, workers: &[String]) -> Result {
    let verb = match action {
        WorkerAction::Restart => "restarting",
        WorkerAction::Drain => "draining",
        WorkerAction::Kill => "killed",
    };
    let sentence = match workers {
        [] => "there are no workers".to_owned(),
        workers => format!("{verb} {}", workers.join(", ")),
    };
    let json = json!({ "action": action.name(), "workers": workers });
    context.done(&sentence, &json)
}

/// Concurrency and global lock of a worker, such as `thread, GIL`. The lock is unknown until the worker is ready.
fn concurrency(worker: &Worker) -> String {
    match (worker.concurrency.as_str(), worker.gil) {
        (mode, _) if worker.python_version.is_empty() => mode.to_owned(),
        (mode, true) => format!("{mode}, GIL"),
        (mode, false) => format!("{mode}, no GIL"),
    }
}

/// The problem may be that of a previous worker in this place, while the current one works.
fn problem(worker: &Worker) -> Cell {
    let cell = match worker.problem.as_str() {
        "" => Cell::none(),
        text => {
            let age = human_ms(worker.problem_age_ms);
            Cell::toned(format!("{} ({age} ago)", without_hint(text)), Tone::Bad)
        }
    };
    cell.with_json(worker.problem.as_str())
}

/// The nodes of the cluster and their workers.
#[derive(Default)]
struct Members {
    /// By node and worker id. A node may list workers of other nodes too, but each worker is here only once.
    workers: BTreeMap<(u64, String), Worker>,
    /// By node id.
    nodes: BTreeMap<u64, Member>,
    /// The nodes that did not answer.
    silent: BTreeSet<u64>,
}

impl Members {
    /// Get the workers of all nodes. Print a message for each node that does not answer, unless it was `reported`.
    async fn fetch(client: &Client, reported: &BTreeSet<u64>) -> Result<Self> {
        let mut members = Self::default();
        for (member, workers) in client.list_workers_of_members().await? {
            members.nodes.insert(member.node_id, member.clone());
            match workers {
                Ok(workers) => workers.into_iter().for_each(|worker| {
                    let key = (worker.node_id, worker.id.clone());
                    members.workers.insert(key, worker);
                }),
                Err(error) => {
                    members.silent.insert(member.node_id);
                    if !reported.contains(&member.node_id) {
                        note!("no answer from {}: {error}", member.client_address);
                    }
                }
            }
        }
        Ok(members)
    }

    /// Find a worker by its id, or by the beginning of the id if only one worker matches.
    fn find(&self, id: &str) -> Result<&Worker> {
        let workers = || self.workers.values();
        if let Some(worker) = workers().find(|worker| worker.id == id) {
            return Ok(worker);
        }
        let matches = workers().filter(|worker| !id.is_empty() && worker.id.starts_with(id));
        match matches.collect::<Vec<_>>()[..] {
            [worker] => Ok(worker),
            [] => {
                Err(failed!("there is no worker {id}")
                    .hint("`snakepit worker ls` lists all workers"))
            }
            [_, _, ..] => Err(failed!("several workers have ids that begin with {id}")
                .hint("use a longer prefix")),
        }
    }

    fn node(&self, id: u64) -> Result<&Member> {
        let node = self.nodes.get(&id);
        node.ok_or_else(|| failed!("the address of node {id} is unknown"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_are_found_by_the_beginning_of_their_id() {
        let mut members = Members::default();
        for id in ["default-1-ab", "default-1", "default-2-x"] {
            let worker = Worker {
                id: id.into(),
                node_id: 1,
                ..Default::default()
            };
            members.workers.insert((1, id.into()), worker);
        }
        assert_eq!(members.find("default-1").unwrap().id, "default-1");
        assert_eq!(members.find("default-2").unwrap().id, "default-2-x");
        let error = members.find("def").unwrap_err();
        assert!(error.message.starts_with("several workers"), "{error}");
        assert!(members.find("").is_err() && members.find("x").is_err());
        assert!(members.node(1).is_err());
    }
}
