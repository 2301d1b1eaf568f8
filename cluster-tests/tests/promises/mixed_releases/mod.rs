//! Real nodes of the previous release beside today's, through an upgrade of one node after the other.
//!
//! `SNAKEPIT_PREVIOUS_BIN` is the program of that release. `SNAKEPIT_PREVIOUS_PYTHON` is a Python with its package, for
//! the workers of old nodes. Without it, they use today's. `scripts/test mixed_releases` builds both.

mod clients;
mod consensus;
mod external_workers;
mod old_members;
mod safe_defaults;
mod step_values;
mod workflows;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;
use snakepit_client::JobRequest;
use snakepit_cluster_tests::callers::Callers;
use snakepit_cluster_tests::command::{output_of, snakepit, text};
use snakepit_cluster_tests::history::Outcome;
use snakepit_cluster_tests::settings::quoted;
use snakepit_cluster_tests::tools::{Lines, WORKERS, call, in_pool, run_tool};
use snakepit_cluster_tests::{Cluster, Load, Spec, eventually, programs};
use snakepit_machine::automatic_version;

/// Number of writes that must be acknowledged in each step.
const WRITES: u64 = 80;
/// How often a node gets the leadership, if a busy machine makes it lose it during a step.
const TERMS: usize = 5;

/// The programs of a release.
struct Release {
    program: PathBuf,
    python: PathBuf,
}

impl Release {
    fn previous() -> Self {
        Self {
            program: file_in("SNAKEPIT_PREVIOUS_BIN").expect("SNAKEPIT_PREVIOUS_BIN is set"),
            python: file_in("SNAKEPIT_PREVIOUS_PYTHON").unwrap_or_else(programs::python),
        }
    }

    fn current() -> Self {
        Self {
            program: programs::snakepit(),
            python: programs::python(),
        }
    }
}

/// How a node gets the entries that it has missed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CatchUp {
    Log,
    Snapshot,
}

/// A cluster whose clients write and call tools.
struct Busy {
    cluster: Cluster,
    load: Load,
    callers: Callers,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a build of the previous release: run `scripts/test mixed_releases`"]
async fn nodes_of_the_previous_release_are_upgraded_under_load() {
    let old = Release::previous();
    let new = Release::current();
    // Two releases can have the same version number until the next one gets its own.
    let mut cmp = Command::new("cmp");
    let compared = cmp.arg("-s").arg(&old.program).arg(&new.program).status();
    assert_eq!(
        compared.unwrap().code(),
        Some(1),
        "SNAKEPIT_PREVIOUS_BIN must differ from today's program"
    );

    let archive = tempfile::tempdir().unwrap();
    let cluster = start(&old, archive.path()).await;
    let lines = Lines::default();
    let mut busy = Busy {
        load: Load::begin(&cluster).await,
        callers: Callers::begin(&cluster, "append", lines.path()),
        cluster,
    };
    busy.work_under(3, [&old, &old, &old]).await;

    // A new node gets a snapshot of the previous release.
    busy.restart(1, &new, CatchUp::Snapshot).await;
    busy.work_under(3, [&new, &old, &old]).await;
    busy.work_under(1, [&new, &old, &old]).await;

    // An old node gets a snapshot from the new leader, and must be able to lead with it.
    busy.restart(2, &old, CatchUp::Snapshot).await;
    busy.work_under(2, [&new, &old, &old]).await;

    busy.restart(2, &new, CatchUp::Log).await;
    busy.work_under(2, [&new, &new, &old]).await;
    busy.work_under(3, [&new, &new, &old]).await;

    // The last old node hands the leadership over to a new one.
    busy.restart(3, &new, CatchUp::Log).await;
    busy.work_under(3, [&new, &new, &new]).await;

    let (called, counts) = (busy.callers.end().await, lines.counts());
    assert_eq!(counts.len(), called.len());
    for line in &called {
        assert_eq!(counts.get(line), Some(&1), "runs of call {line}");
    }
    let history = busy.load.end_and_check(&busy.cluster).await;
    let failed = history
        .iter()
        .filter(|operation| matches!(operation.outcome, Outcome::NotDone(_) | Outcome::Unknown(_)));
    let failed: Vec<_> = failed.collect();
    assert!(failed.is_empty(), "{failed:#?}");
    verify_log(&busy.cluster);
    verify_archive(&mut busy.cluster, archive.path()).await;
}

/// The file that an environment variable names. None if the variable is empty or not set.
fn file_in(variable: &str) -> Option<PathBuf> {
    let value = std::env::var_os(variable).filter(|value| !value.is_empty())?;
    let path = PathBuf::from(value);
    // Tests and nodes do not run in the folder in which the variable was set.
    assert!(
        path.is_absolute() && path.is_file(),
        "{variable} is {}, it must be the absolute path of a file",
        path.display()
    );
    Some(path)
}

/// Start three nodes of a release, with a continuous backup in `archive`.
async fn start(release: &Release, archive: &Path) -> Cluster {
    let spec = Spec::nodes(3)
        .quick_elections()
        .set("archive.url", quoted(text(archive)))
        .set("archive.interval_s", 1)
        .set("raft.log_entries_kept", 0);
    let spec = spec.workers(1).adapter("busy");
    let mut cluster = Cluster::prepare(spec.pool("queue_timeout_ms", 30_000));
    let ids = cluster.ids();
    for id in &ids {
        install(&mut cluster, *id, release);
    }
    cluster.restart(&ids).await;
    cluster
}

/// The pool that only this node has. Other nodes must forward its calls.
fn own_pool(id: u64) -> String {
    format!("node-{id}")
}

/// Let a node and its workers use a release from their next start.
fn install(cluster: &mut Cluster, id: u64, release: &Release) {
    let spec = cluster.spec.clone().python(&release.python);
    let settings = spec.toml(id, cluster.address(), &cluster.node_ref(id).data());
    let (_, pool) = settings.split_once("name = \"default\"\n").unwrap();
    let name = own_pool(id);
    let node = cluster.node(id);
    node.write_settings(&format!(
        "{settings}[[pool]]\nname = \"{name}\"\njournal = \"full\"\n{pool}"
    ));
    node.program = Some(release.program.clone());
}

impl Busy {
    /// Stop a node, and start it with a release after the others have worked without it.
    async fn restart(&mut self, id: u64, release: &Release, catch_up: CatchUp) {
        let status = self.cluster.node(id).stop();
        assert!(status.success(), "node {id}: {status}");
        let leader = self.cluster.leader().await;
        let last = self.cluster.status(leader).await.last_log_index;
        self.load.progress(WRITES).await;
        if catch_up == CatchUp::Snapshot {
            for other in self.cluster.others(id) {
                purge_log(&self.cluster, other, last).await;
            }
        }
        install(&mut self.cluster, id, release);
        self.cluster.restart(&[id]).await;
    }

    /// Let clients work while this node leads. `releases` has what each node must run meanwhile.
    async fn work_under(&self, leader: u64, releases: [&Release; 3]) {
        for _ in 0..TERMS {
            let term = lead(&self.cluster, leader).await;
            for (id, release) in (1..).zip(releases) {
                check_node(&self.cluster, id, release).await;
            }
            jobs_run(&self.cluster).await;
            tokio::join!(self.load.progress(WRITES), self.callers.progress());
            wait_for_highest_version(&self.cluster).await;
            wait_for_upload(&self.cluster).await;
            let status = self.cluster.status(leader).await;
            if (status.leader_id, status.term) == (leader, term) {
                return;
            }
        }
        panic!("node {leader} has lost the leadership {TERMS} times");
    }
}

/// Make a node the leader, and return its term.
async fn lead(cluster: &Cluster, id: u64) -> u64 {
    eventually("the node leads", || async {
        let leader = cluster.leader().await;
        if leader == id {
            return Ok(());
        }
        let transferred = cluster.client_of(leader).transfer_leader(id).await;
        transferred.map_err(|error| error.to_string())?;
        Err(format!("node {leader} leads"))
    })
    .await;
    cluster.status(id).await.term
}

/// Let a node delete its log beyond an index, so that it can give these entries only as a snapshot.
async fn purge_log(cluster: &Cluster, id: u64, index: u64) {
    eventually("the log is purged", || async {
        let status = cluster.try_status(id).await?;
        if status.purged_index > index {
            return Ok(());
        }
        if status.snapshot_index <= index {
            let taken = cluster.client_of(id).take_snapshot().await;
            taken.map_err(|error| error.to_string())?;
        }
        Err(format!("{status:?}"))
    })
    .await;
}

/// Check that a node and its worker run the programs of a release, and that calls reach this worker through all nodes.
async fn check_node(cluster: &Cluster, id: u64, release: &Release) {
    let program = fs::read_link(format!("/proc/{}/exe", cluster.node_ref(id).pid())).unwrap();
    let intended = release.program.canonicalize().unwrap();
    assert_eq!(program, intended, "the program of node {id}");

    let request = in_pool(call("pid", json!({})), &own_pool(id));
    for first in cluster.ids() {
        cluster.wait_for_tool(first, &request).await;
        let answer = run_tool(&cluster.client_of(first), request.clone()).await;
        assert_eq!(answer.node_id, id, "a call through node {first}");
        let pid = answer.outcome.unwrap();
        // Virtual environments share their interpreter, so only the command line tells them apart.
        let line = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap();
        let python = line.split('\0').next();
        assert_eq!(python, release.python.to_str(), "the Python of node {id}");
    }
}

/// A job that only this node can run.
fn job_on(id: u64) -> JobRequest {
    JobRequest {
        tool: "pid".into(),
        pool: own_pool(id),
        idempotent: Some(true),
        ..JobRequest::default()
    }
}

/// Each node runs a job that was submitted through the next one.
async fn jobs_run(cluster: &Cluster) {
    for id in cluster.ids() {
        let client = cluster.client_of(id % 3 + 1);
        let job = client.submit_job(job_on(id)).await.unwrap();
        let job = client.wait_for_job(&job, Some(WORKERS)).await.unwrap();
        assert_eq!((&*job.state, job.node), ("succeeded", id), "{job:?}");
    }
}

/// Wait until all nodes use the highest version of the state machine that they all support, and that needs no restore.
async fn wait_for_highest_version(cluster: &Cluster) {
    eventually("the highest version is in use", || async {
        let statuses = cluster.statuses().await?;
        let own = statuses.iter().map(|status| status.own.as_ref());
        let highest = own.map(|own| own.map(|own| own.machine_version)).min();
        let highest = highest.flatten().map(automatic_version);
        for status in &statuses {
            if Some(status.machine_version) != highest {
                return Err(format!("{status:?}"));
            }
        }
        Ok(())
    })
    .await;
}

/// Wait until the leader has uploaded the events that exist now, whichever release wrote the archive before it.
/// Returns the position of the last one.
async fn wait_for_upload(cluster: &Cluster) -> u64 {
    let last = cluster.status(cluster.leader().await).await.position;
    eventually("the leader continues the archive", || async {
        let archive = cluster.status(cluster.leader().await).await.archive;
        match archive {
            Some(archive) if archive.problem.is_empty() && archive.position >= Some(last) => {
                Ok(last)
            }
            other => Err(other),
        }
    })
    .await
}

/// Stop the cluster, and check that the archive has all its events.
async fn verify_archive(cluster: &mut Cluster, archive: &Path) {
    let last = wait_for_upload(cluster).await;
    cluster.kill(&cluster.up());
    let (verified, _) = cluster.succeed(&["log", "verify", "--dir", text(archive)]);
    assert!(verified[0]["events"].as_u64() >= Some(last), "{verified}");
}

/// Run `snakepit log verify` for all nodes.
fn verify_log(cluster: &Cluster) {
    let endpoints = cluster.endpoints(&cluster.ids());
    output_of(snakepit(&["log", "verify", "--endpoints", &endpoints]));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a build of the previous release: run `scripts/test mixed_releases`"]
async fn the_previous_release_restores_a_continuous_backup() {
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path().to_str().unwrap();
    let spec = Spec::nodes(1).set("archive.url", format!("{folder:?}"));
    let cluster = Cluster::start(spec.set("archive.interval_s", 1).faulty()).await;
    // A tail, a segment that replaces it, and another tail.
    for (session, ahead_s) in [("a", 0), ("b", 3_601), ("c", 3_601)] {
        cluster.node_ref(1).faults().clock_ahead_s(ahead_s);
        cluster.succeed(&["session", "create", session, "--ttl", "1d"]);
        eventually("it is uploaded", || async {
            let archive = cluster.status(1).await.archive.unwrap();
            archive.position.filter(|_| archive.lag_ms == 0).ok_or(())
        })
        .await;
    }
    let data = tempfile::tempdir().unwrap();
    let mut restore = Command::new(file_in("SNAKEPIT_PREVIOUS_BIN").unwrap());
    restore.args(["restore", folder, "--copy"]);
    restore.env("SNAKEPIT_NODE__CLUSTER_ID", "copy");
    restore.env("SNAKEPIT_NODE__DATA_DIR", data.path().join("data"));
    let (out, notes) = output_of(restore);
    let printed = out + &notes;
    assert!(printed.contains("3 sessions"), "{printed}");
    // Every restore of a continuous backup gives this warning. Another one would mean that a file was skipped.
    let mut warnings = printed.lines().filter(|line| line.contains("warning"));
    assert!(
        warnings.all(|line| line.contains("the source is a continuous backup")),
        "{printed}"
    );
}
