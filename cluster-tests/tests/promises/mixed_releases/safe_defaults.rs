//! The rules of state machine version 18 wait for all nodes, and a job's rules also wait for its workers.

use std::collections::BTreeSet;
use std::fs;
use std::process::{Child, Command};
use std::time::Duration;

use serde_json::{Value as Json, json};
use snakepit_client::{JobId, JobRequest, Registration, WAITS_FOR_NEWER_WORKER};
use snakepit_cluster_tests::command::printed;
use snakepit_cluster_tests::tools::{Lines, WORKERS};
use snakepit_cluster_tests::{Cluster, Spec, eventually, within};
use snakepit_machine::SAFE_DEFAULTS_SINCE;
use tempfile::TempDir;

use super::{Release, lead};

/// Longer than the wait for the next run of a cron job.
const NEXT_RUN: Duration = Duration::from_secs(120);

/// `pay` logs `NAME RELEASE OWNER KEY`, where the owner of the idempotency key is the job or the step. Its step finishes only
/// in the release `new`.
const TOOLS: &str = r#"
import os
from snakepit import RetryLater, current_job, durable, step

@step
def charge(path: str, name: str, job_key: str) -> None:
    key, release = current_job().idempotency_key, os.environ["RELEASE"]
    with open(path, "a") as file:
        file.write(f"{name} {release} {'job' if key == job_key else 'step'} {key}\n")
    if release != "new":
        raise RetryLater(1)

@durable(retries=3)
def pay(path: str, name: str) -> None:
    charge(path, name, current_job().idempotency_key)
"#;

pub(super) const MANIFEST: &str =
    "[project]\nname = \"shop\"\n[tool.snakepit]\nadapter = \"tools\"\n";
pub(super) const FLEET: [&str; 4] = ["-m", "snakepit.worker", "--project", "."];
const OFFER: [&str; 2] = [
    "-c",
    "import snakepit, tools; snakepit.serve([tools.pay], name='shop', timeout_s=60).serve_forever()",
];

/// A project with the tool `pay`, and the log of its charges.
struct Shop {
    project: TempDir,
    charges: Lines,
}

/// Killed when it is dropped.
pub(super) struct Worker(pub Child);

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Shop {
    fn new() -> Self {
        let project = tempfile::tempdir().unwrap();
        fs::write(project.path().join("tools.py"), TOOLS).unwrap();
        fs::write(project.path().join("pyproject.toml"), MANIFEST).unwrap();
        let charges = Lines::default();
        Self { project, charges }
    }

    /// `release` is `old`, or else a name for today's.
    fn start_worker(&self, release: &str, arguments: &[&str], endpoints: &str) -> Worker {
        let programs = match release {
            "old" => Release::previous(),
            _ => Release::current(),
        };
        let mut command = Command::new(programs.python);
        command
            .args(arguments)
            .current_dir(self.project.path())
            .env("RELEASE", release)
            .env("SNAKEPIT_ENDPOINTS", endpoints)
            .env_remove("PYTHONPATH");
        Worker(command.spawn().unwrap())
    }

    async fn submit(&self, cluster: &Cluster, node: u64, name: &str, cron: &str) {
        let request = JobRequest {
            tool: "pay".into(),
            session: "s".into(),
            name: name.into(),
            pool: "shop".into(),
            cron: cron.into(),
            parameters: [
                ("path".into(), json!(self.charges.path())),
                ("name".into(), json!(name)),
            ]
            .into(),
            ..JobRequest::default()
        };
        cluster.client_of(node).submit_job(request).await.unwrap();
    }

    /// Waits for a job's first charge on a release. Returns the owner of its key, and the key.
    async fn charge(&self, name: &str, release: &str) -> (String, String) {
        let prefix = format!("{name} {release} ");
        within(NEXT_RUN, "the job has charged", async || {
            let lines = self.charges.all();
            let rest = lines.iter().find_map(|line| line.strip_prefix(&prefix));
            let (owner, key) = rest.and_then(|it| it.split_once(' ')).ok_or(&prefix)?;
            Ok::<_, &String>((owner.to_owned(), key.to_owned()))
        })
        .await
    }

    /// Runs a job on today's worker, and returns the owner of its step's key.
    async fn key_owner(&self, cluster: &Cluster, node: u64, name: &str) -> String {
        self.submit(cluster, node, name, "").await;
        self.charge(name, "new").await.0
    }
}

pub(super) async fn start_previous(spec: Spec) -> Cluster {
    let mut cluster = Cluster::prepare(spec);
    for id in cluster.ids() {
        cluster.node(id).program = Some(Release::previous().program);
    }
    cluster.restart(&cluster.ids()).await;
    cluster.succeed(&["session", "create", "s"]);
    cluster
}

pub(super) async fn upgrade(cluster: &mut Cluster, id: u64) {
    assert!(cluster.node(id).stop().success());
    cluster.node(id).program = Some(Release::current().program);
    cluster.restart(&[id]).await;
}

/// A version is in use from the first command that it decides, so this keeps writing.
pub(super) async fn wait_for_safe_defaults(cluster: &Cluster) {
    eventually("version 18 is in use", || async {
        cluster.succeed(&["session", "create"]);
        let statuses = cluster.statuses().await?;
        let lowest = statuses.iter().map(|it| it.machine_version).min();
        let is_used = lowest >= Some(SAFE_DEFAULTS_SINCE);
        is_used.then_some(()).ok_or(format!("version {lowest:?}"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a build of the previous release: run `scripts/test mixed_releases`"]
async fn a_step_keeps_its_key_if_its_fleet_is_upgraded_after_the_nodes() {
    let mut cluster = start_previous(Spec::nodes(1).encrypted()).await;
    let (user, _) = cluster.succeed(&["user", "add", "shop", "--role", "worker"]);
    let endpoints = user["connection_string"].as_str().unwrap();
    cluster.succeed(&["pool", "add", "shop", "--set", "served_by=shop"]);
    let shop = Shop::new();
    let old = shop.start_worker("old", &FLEET, endpoints);
    shop.submit(&cluster, 1, "before", "").await;
    shop.charge("before", "old").await;

    // The upgraded node must decide before it has seen a worker.
    drop(old);
    upgrade(&mut cluster, 1).await;
    wait_for_safe_defaults(&cluster).await;
    shop.submit(&cluster, 1, "reconnecting", "").await;
    let old = shop.start_worker("old", &FLEET, endpoints);
    shop.charge("reconnecting", "old").await;
    shop.submit(&cluster, 1, "connected", "").await;
    shop.submit(&cluster, 1, "cron", "* * * * *").await;
    shop.charge("connected", "old").await;
    shop.charge("cron", "old").await;

    // Both workers have the same code.
    let _new = shop.start_worker("new", &FLEET, endpoints);
    within(WORKERS, "both workers have connected", async || {
        let workers = cluster.client().list_workers().await.unwrap().value;
        let packages = BTreeSet::from_iter(workers.into_iter().map(|it| it.sdk_version));
        (packages.len() == 2).then_some(()).ok_or(packages)
    })
    .await;
    shop.submit(&cluster, 1, "beside", "").await;
    drop(old);
    assert_eq!(shop.charge("beside", "new").await.0, "job");
    for name in ["before", "reconnecting", "connected", "cron"] {
        let first = shop.charge(name, "old").await;
        assert_eq!(shop.charge(name, "new").await, first, "{name}");
    }

    within(NEXT_RUN, "new jobs follow the new rules", async || {
        let name = format!("after-{}", shop.charges.all().len());
        let owner = shop.key_owner(&cluster, 1, &name).await;
        (owner == "step").then_some(()).ok_or(owner)
    })
    .await;
}

/// Waits until exactly this many external workers are connected.
async fn wait_for_workers(cluster: &Cluster, count: usize) {
    within(WORKERS, "the workers have come or gone", async || {
        let workers = cluster.client().list_workers().await.unwrap().value;
        (workers.len() == count).then_some(()).ok_or(workers.len())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a build of the previous release: run `scripts/test mixed_releases`"]
async fn a_job_keeps_the_rules_of_its_first_worker_if_workers_are_rolled_back() {
    let mut cluster = Cluster::prepare(Spec::nodes(1));
    cluster.restart(&cluster.ids()).await;
    wait_for_safe_defaults(&cluster).await;
    cluster.succeed(&["session", "create", "s"]);
    let (shop, endpoints, client) = (Shop::new(), cluster.endpoints(&[1]), cluster.client());
    let held = shop.start_worker("held", &OFFER, &endpoints);
    shop.submit(&cluster, 1, "begun", "").await;
    let begun = shop.charge("begun", "held").await;
    assert_eq!(begun.0, "step");
    drop(held);
    wait_for_workers(&cluster, 0).await;

    // These are submitted under the new rules, but no worker has run them.
    shop.submit(&cluster, 1, "fresh", "").await;
    shop.submit(&cluster, 1, "retried", "").await;
    let old = shop.start_worker("old", &OFFER, &endpoints);
    let fresh = shop.charge("fresh", "old").await;
    let retried = shop.charge("retried", "old").await;
    within(WORKERS, "only the begun job waits", async || {
        let begun = client.job_status(&JobId::new("begun", "s")).await.unwrap();
        let fresh = client.job_status(&JobId::new("fresh", "s")).await.unwrap();
        let is_reached = begun.reason.starts_with(WAITS_FOR_NEWER_WORKER) && fresh.attempt > 2;
        is_reached
            .then_some(())
            .ok_or((begun.reason.clone(), fresh.attempt))
    })
    .await;
    let found = printed(&cluster.run(&["doctor"]).0);
    assert!(
        found.contains("tool pay has 1 job that cannot continue"),
        "{found}"
    );
    drop(old);
    wait_for_workers(&cluster, 0).await;

    let id = JobId::new("retried", "s");
    client.cancel_job(&id).await.unwrap();
    client.wait_for_job(&id, Some(WORKERS)).await.unwrap();
    client.retry_job_at(&id, 0, true).await.unwrap();
    let _new = shop.start_worker("new", &OFFER, &endpoints);
    for (name, first) in [("begun", begun), ("fresh", fresh), ("retried", retried)] {
        assert_eq!(shop.charge(name, "new").await, first, "{name}");
    }
    let charges = shop.charges.all();
    assert!(!charges.iter().any(|it| it.starts_with("begun old")));
    cluster.verify().await;
}

/// Through each node, runs a job and writes `false` over a text. Checks that all nodes have the expected outcomes.
async fn check_rules(cluster: &Cluster, shop: &Shop, stage: &str, owner: &str, stored: Json) {
    for id in cluster.ids() {
        let (client, name) = (cluster.client_of(id), format!("{stage}_{id}"));
        assert_eq!(shop.key_owner(cluster, id, &name).await, owner, "{name}");
        let variable = Registration {
            name: name.clone(),
            type_name: "any".into(),
            value: json!("text"),
            ..Registration::default()
        };
        client.register_variable("s", variable).await.unwrap();
        let value = json!(false);
        client.set_variable("s", &name, &value, None).await.unwrap();
        for reader in cluster.ids() {
            let read = cluster.client_of(reader).get_variable("s", &name).await;
            assert_eq!(read.unwrap().value.value, stored, "{name} on {reader}");
        }
    }
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a build of the previous release: run `scripts/test mixed_releases`"]
async fn version_18_waits_for_all_members() {
    let spec = Spec::nodes(3).quick_elections();
    let mut cluster = start_previous(spec.set_on(3, "raft.machine_version_max", 17)).await;
    let shop = Shop::new();
    let _worker = shop.start_worker("new", &OFFER, &cluster.endpoints(&cluster.ids()));
    check_rules(&cluster, &shop, "old", "job", json!("false")).await;

    upgrade(&mut cluster, 1).await;
    upgrade(&mut cluster, 2).await;
    for leader in [3, 1] {
        lead(&cluster, leader).await;
        let stage = format!("mixed_under_{leader}");
        check_rules(&cluster, &shop, &stage, "job", json!("false")).await;
    }

    upgrade(&mut cluster, 3).await;
    check_rules(&cluster, &shop, "pinned", "job", json!("false")).await;
    let findings = |cluster: &Cluster| printed(&cluster.run(&["doctor"]).0);
    let found = findings(&cluster);
    let warning = "raft.machine_version_max is 17 on node 3";
    assert!(found.contains(warning), "{found}");

    let settings = fs::read_to_string(cluster.node(3).settings()).unwrap();
    let settings = settings.replace("machine_version_max = 17", "");
    cluster.node(3).write_settings(&settings);
    upgrade(&mut cluster, 3).await;
    wait_for_safe_defaults(&cluster).await;
    shop.submit(&cluster, 1, "cron", "* * * * *").await;
    check_rules(&cluster, &shop, "new", "step", json!(false)).await;
    assert!(!findings(&cluster).contains("machine_version_max"));
    assert_eq!(shop.charge("cron", "new").await.0, "step");
    cluster.verify().await;
}
