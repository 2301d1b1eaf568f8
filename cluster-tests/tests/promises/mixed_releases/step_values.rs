//! Jobs that began under the previous release get its values from their steps, to their end.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::{Value as Json, json};
use snakepit_client::{JobId, JobRequest};
use snakepit_cluster_tests::tools::{Lines, WORKERS};
use snakepit_cluster_tests::{Cluster, Spec, within};

use super::Release;
use super::safe_defaults::{Worker, start_previous, upgrade, wait_for_safe_defaults};

/// Each job returns what its steps gave it before and after its wait. Each run of a step logs a line.
const TOOLS: &str = r#"
import enum, snakepit, pandas
from datetime import datetime
from decimal import Decimal
from zoneinfo import ZoneInfo
from snakepit import Session, current_job, durable, step, workflow

class Status(enum.Enum):
    PAID = "paid"

VALUES = {
    "decimal": Decimal("25"),
    "enum": Status.PAID,
    "time": datetime(2027, 3, 13, 9, tzinfo=ZoneInfo("America/New_York")),
    "table": pandas.DataFrame({"id": pandas.array([2**60 + 1, None])}),
}

def log(path, line):
    with open(path, "a") as file:
        print(current_job().id, line, file=file)

@step
def fetch(path, turn, kind):
    log(path, f"fetch {turn} {kind}")
    return VALUES[kind]

@step
def use(path, turn, kind, value):
    log(path, f"use {turn} {kind}")

def run(session, path):
    seen = []
    for turn in (1, 2):
        got = {kind: fetch(path, turn, kind) for kind in VALUES}
        for kind, value in got.items():
            use(path, turn, kind, value)
        seen.append([repr(value) for value in got.values()])
        if turn == 1:
            session.wait_for("go", timeout_s=3600)
    return seen

@workflow
def flow(session: Session, path: str):
    return run(session, path)

@durable
def job(session: Session, path: str):
    return run(session, path)

snakepit.serve([flow, job], name="shop", timeout_s=60).serve_forever()
"#;

fn start_worker(cluster: &Cluster, release: &Release, script: &Path) -> Worker {
    let mut command = Command::new(&release.python);
    command
        .arg(script)
        .env("SNAKEPIT_ENDPOINTS", cluster.endpoints(&[1]))
        .env_remove("PYTHONPATH");
    Worker(command.spawn().unwrap())
}

async fn submit(cluster: &Cluster, tool: &str, session: &str, runs: &Lines) -> JobId {
    let request = JobRequest {
        tool: tool.into(),
        session: session.into(),
        pool: "shop".into(),
        parameters: [("path".into(), json!(runs.path()))].into(),
        ..JobRequest::default()
    };
    let id = cluster.client().submit_job(request).await.unwrap();
    within(WORKERS, "the job waits", async || {
        let job = cluster.client().job_status(&id).await.unwrap();
        (job.state == "waiting").then_some(()).ok_or(job)
    })
    .await;
    id
}

async fn finish(cluster: &Cluster, id: &JobId) -> Json {
    cluster.succeed(&["var", "set", "go", "true", "--session", &id.session]);
    let client = cluster.client();
    let job = client.wait_for_job(id, Some(WORKERS)).await.unwrap();
    job.answer().unwrap().unwrap().outcome.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a build of the previous release: run `scripts/test mixed_releases`"]
async fn open_jobs_keep_the_values_of_unannotated_steps() {
    let mut cluster = start_previous(Spec::nodes(1)).await;
    let (folder, runs) = (tempfile::tempdir().unwrap(), Lines::default());
    let script = folder.path().join("tools.py");
    fs::write(&script, TOOLS).unwrap();
    let old = start_worker(&cluster, &Release::previous(), &script);
    let mut open = Vec::new();
    for tool in ["flow", "job"] {
        let (ended, waiting) = (format!("{tool}-ended"), format!("{tool}-open"));
        cluster.succeed(&["session", "create", &ended]);
        cluster.succeed(&["session", "create", &waiting]);
        let expected = finish(&cluster, &submit(&cluster, tool, &ended, &runs).await).await;
        open.push((submit(&cluster, tool, &waiting, &runs).await, expected));
    }

    drop(old);
    upgrade(&mut cluster, 1).await;
    wait_for_safe_defaults(&cluster).await;
    let _new = start_worker(&cluster, &Release::current(), &script);
    for (id, expected) in &open {
        assert_eq!(expected[0][0], "'25'");
        assert_eq!(&finish(&cluster, id).await, expected, "{id}");
    }
    assert_eq!(Vec::from_iter(runs.counts().into_values()), [1; 4 * 16]);

    let new_job = finish(&cluster, &submit(&cluster, "job", "s", &runs).await).await;
    assert_eq!(new_job[0][0], "Decimal('25')");
}
