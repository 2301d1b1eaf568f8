//! Workflows that emit, on nodes of both releases.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};
use snakepit_client::JobRequest;
use snakepit_cluster_tests::tools::WORKERS;
use snakepit_cluster_tests::{Cluster, Spec, programs};
use snakepit_proto::bridge::{VariableUpdate, WatchVariablesRequest};
use tonic::Streaming;

use super::workflows::question_of;
use super::{Release, install, own_pool, verify_log};

/// Today's Python client watches a list that doesn't exist yet, and prints its first item's text.
const WATCHER: &str = r#"
import sys, snakepit
with snakepit.connect(sys.argv[1]) as client:
    session = client.create_session("python")
    with session.watch("chat", drafts=True) as watch:
        session.submit("narrate", gate=sys.argv[2], pool=sys.argv[3])
        print(next(part["text"] for update in watch for part in update.appended or update.value or []))
"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a build of the previous release: run `scripts/test mixed_releases`"]
async fn old_nodes_carry_drafts_and_their_watches_get_the_saved_parts() {
    let old = Release::previous();
    let new_workers = Release {
        program: old.program.clone(),
        ..Release::current()
    };
    let spec = Spec::nodes(3).quick_elections();
    let mut cluster = Cluster::prepare(spec.workers(1).adapter("approvals"));
    install(&mut cluster, 1, &Release::current());
    install(&mut cluster, 2, &new_workers);
    install(&mut cluster, 3, &old);
    cluster.restart(&cluster.ids()).await;

    let folder = tempfile::tempdir().unwrap();
    let mut jobs = Vec::new();
    for id in [1, 2] {
        let (session, gate) = (format!("s{id}"), folder.path().join(id.to_string()));
        cluster.succeed(&["session", "create", &session]);
        cluster.succeed(&["var", "set", "chat", "[]", "-s", &session]);
        let mut on_new = watch(&cluster, 1, &session).await;
        let mut on_old = watch(&cluster, 3, &session).await;
        let request = JobRequest {
            tool: "narrate".into(),
            session,
            pool: own_pool(id),
            parameters: [("gate".into(), json!(gate))].into(),
            ..JobRequest::default()
        };
        jobs.push(cluster.client().submit_job(request).await.unwrap());

        let draft = next(&mut on_new).await.draft.expect("a draft comes first");
        assert_eq!(draft.text, "Hel");
        fs::write(gate, "").unwrap();
        let mut saved = next(&mut on_new).await;
        while saved.update_type == "draft" {
            saved = next(&mut on_new).await;
        }
        for update in [saved, next(&mut on_old).await] {
            let items = update.variable.unwrap().value.unwrap().value;
            let items: Value = serde_json::from_slice(&items).unwrap();
            assert_eq!(
                items,
                json!([{"id": draft.id, "step": "say", "text": "Hello"}])
            );
        }
    }

    let mut python = Command::new(programs::python());
    python.args(["-c", WATCHER, &cluster.node_ref(3).addresses.client]);
    let output = python.arg(folder.path()).arg(own_pool(1)).output().unwrap();
    assert_eq!(output.stdout, b"Hello\n", "{output:?}");

    // Workers that can't emit replay both journals.
    for (id, job) in [1, 2].into_iter().zip(jobs) {
        let question = question_of(&cluster, &job).await;
        assert!(cluster.node(id).stop().success());
        install(&mut cluster, id, &old);
        cluster.restart(&[id]).await;
        let client = cluster.client();
        client
            .answer_job(&job, question, &json!(true))
            .await
            .unwrap();
        let job = client.wait_for_job(&job, Some(WORKERS)).await.unwrap();
        assert_eq!(job.state, "succeeded", "{job:?}");
    }
    verify_log(&cluster);
}

async fn watch(cluster: &Cluster, node: u64, session: &str) -> Streaming<VariableUpdate> {
    let request = WatchVariablesRequest {
        session_id: session.into(),
        variable_identifiers: vec!["chat".into()],
        list_changes: true,
        drafts: true,
        ..WatchVariablesRequest::default()
    };
    let response = cluster.calls(node).bridge.watch_variables(request).await;
    response.unwrap().into_inner()
}

async fn next(updates: &mut Streaming<VariableUpdate>) -> VariableUpdate {
    let message = tokio::time::timeout(WORKERS, updates.message()).await;
    message.expect("an update arrives").unwrap().unwrap()
}
