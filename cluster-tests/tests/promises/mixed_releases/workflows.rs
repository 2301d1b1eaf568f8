//! Workflows that stay open while their nodes and workers change releases.

use std::fs::{self, File};
use std::process::Command;

use serde_json::json;
use snakepit_client::{ClientError, Job, JobId, JobRequest};
use snakepit_cluster_tests::tools::{Lines, WORKERS};
use snakepit_cluster_tests::{Cluster, Spec, eventually, within};

use super::safe_defaults::{FLEET, MANIFEST, Worker, start_previous, upgrade};
use super::{Release, install, lead, own_pool, verify_log, wait_for_highest_version};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a build of the previous release: run `scripts/test mixed_releases`"]
async fn open_workflows_and_their_questions_continue() {
    let old = Release::previous();
    let new = Release::current();
    let old_workers = Release {
        python: old.python.clone(),
        ..Release::current()
    };
    let spec = Spec::nodes(3).quick_elections();
    let mut cluster = Cluster::prepare(spec.workers(1).adapter("approvals"));
    for id in cluster.ids() {
        install(&mut cluster, id, &old);
    }
    cluster.restart(&cluster.ids()).await;

    // Node 1 is rolled back once, so each release replays what the other has recorded.
    let stages = [
        (1, &new),
        (1, &old),
        (1, &new),
        (2, &old_workers),
        (3, &new),
    ];
    let lines = Lines::default();
    let mut jobs = Vec::new();
    for id in cluster.ids() {
        let session = format!("s{id}");
        cluster.succeed(&["session", "create", &session]);
        let request = JobRequest {
            tool: "approve".into(),
            session,
            pool: own_pool(id),
            parameters: [
                ("path".into(), json!(lines.path())),
                ("rounds".into(), json!(stages.len())),
            ]
            .into(),
            ..JobRequest::default()
        };
        jobs.push(cluster.client().submit_job(request).await.unwrap());
    }

    let four_eyes = JobId::new("four-eyes", "s1");
    for (id, release) in stages {
        for job in &jobs {
            question_of(&cluster, job).await;
        }
        if id == 3 {
            ask_without_submitter(&cluster, &four_eyes).await;
        }
        assert!(cluster.node(id).stop().success());
        install(&mut cluster, id, release);
        cluster.restart(&[id]).await;
        lead(&cluster, id).await;
        for job in &jobs {
            let question = question_of(&cluster, job).await;
            let client = cluster.client_of(id);
            client
                .answer_job(job, question, &json!(true))
                .await
                .unwrap();
        }
    }
    let client = cluster.client();
    for job in &jobs {
        let job = client.wait_for_job(job, Some(WORKERS)).await.unwrap();
        assert_eq!(job.state, "succeeded", "{job:?}");
    }
    let runs: Vec<_> = lines.counts().into_values().collect();
    assert_eq!(runs, vec![1; jobs.len() * stages.len()]);

    wait_for_highest_version(&cluster).await;
    let question = question_of(&cluster, &four_eyes).await;
    let own_answer = client.answer_job(&four_eyes, question, &json!(true)).await;
    assert!(
        matches!(own_answer, Err(ClientError::Denied(_))),
        "{own_answer:?}"
    );
    verify_log(&cluster);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a build of the previous release: run `scripts/test mixed_releases`"]
async fn a_fleet_with_workflows_waits_for_an_upgraded_node() {
    const TOOLS: &str = "
from snakepit import step, workflow

@workflow
def flow() -> int:
    return step(lambda: 0, name='zero')()
";
    let mut cluster = start_previous(Spec::nodes(1).encrypted()).await;
    let (user, _) = cluster.succeed(&["user", "add", "shop", "--role", "worker"]);
    cluster.succeed(&["pool", "add", "shop", "--set", "served_by=shop"]);
    let project = tempfile::tempdir().unwrap();
    fs::write(project.path().join("tools.py"), TOOLS).unwrap();
    fs::write(project.path().join("pyproject.toml"), MANIFEST).unwrap();
    let log = project.path().join("worker.log");
    let mut command = Command::new(Release::current().python);
    command
        .args(FLEET)
        .current_dir(project.path())
        .env(
            "SNAKEPIT_ENDPOINTS",
            user["connection_string"].as_str().unwrap(),
        )
        .env_remove("PYTHONPATH")
        .stderr(File::create(&log).unwrap());
    let _worker = Worker(command.spawn().unwrap());
    let request = JobRequest {
        tool: "flow".into(),
        session: "s".into(),
        pool: "shop".into(),
        ..JobRequest::default()
    };
    let id = cluster.client().submit_job(request).await.unwrap();
    within(WORKERS, "the worker says why it waits", async || {
        let text = fs::read_to_string(&log).unwrap();
        text.contains("upgrade the node").then_some(()).ok_or(text)
    })
    .await;

    upgrade(&mut cluster, 1).await;
    let client = cluster.client();
    let job = client.wait_for_job(&id, Some(WORKERS)).await.unwrap();
    assert_eq!((&*job.state, job.attempt), ("succeeded", 1), "{job:?}");
}

async fn ask_without_submitter(cluster: &Cluster, id: &JobId) {
    let request = JobRequest {
        tool: "four_eyes".into(),
        session: id.session.clone(),
        name: id.name.clone(),
        pool: own_pool(1),
        ..JobRequest::default()
    };
    cluster.client().submit_job(request).await.unwrap();
    question_of(cluster, id).await;
}

async fn question_of(cluster: &Cluster, id: &JobId) -> u64 {
    let job = wait_until(cluster, id, |job| !job.questions.is_empty()).await;
    job.questions[0].id
}

async fn wait_until(cluster: &Cluster, id: &JobId, is_reached: fn(&Job) -> bool) -> Job {
    eventually("the workflow waits", || async {
        match cluster.client().job_status(id).await {
            Ok(job) if is_reached(&job) => Ok(job),
            other => Err(format!("{other:?}")),
        }
    })
    .await
}
