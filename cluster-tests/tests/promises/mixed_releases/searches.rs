//! Today's commands search through a node of the previous release.

use std::time::Duration;

use serde_json::{Value as Json, json};
use snakepit_client::{CallRequest, JobId, JobRequest};
use snakepit_cluster_tests::command::output_of;
use snakepit_cluster_tests::tools::{Lines, call};
use snakepit_cluster_tests::{Cluster, Spec, eventually};

use super::{Release, install};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a build of the previous release: run `scripts/test mixed_releases`"]
async fn filters_apply_through_an_old_node() {
    let mut cluster = Cluster::prepare(Spec::nodes(1).workers(1).adapter("busy"));
    install(&mut cluster, 1, &Release::previous());
    cluster.restart(&[1]).await;

    let lines = Lines::default();
    for key in ["pay-1", "pay-2"] {
        let request = CallRequest {
            idempotency_key: key.into(),
            ..call("append", json!({"path": lines.path(), "line": key}))
        };
        eventually("the tool is called", || async {
            let answer = cluster.client().call_tool(request.clone()).await;
            answer.map(drop).map_err(|error| error.to_string())
        })
        .await;
    }
    cluster.succeed(&["session", "create", "shop"]);
    let jobs = [
        ("a", "web/other"),
        ("b", "web/acme2"),
        ("c", "web/acme"),
        ("d", "web/acme/bob"),
        ("e", "web"),
    ];
    for (name, principal) in jobs {
        let request = JobRequest {
            tool: "append".into(),
            session: "shop".into(),
            name: name.into(),
            parameters: [
                ("path".into(), json!(lines.path())),
                ("line".into(), json!(name)),
            ]
            .into(),
            delay: Duration::from_secs(3_600),
            ..Default::default()
        };
        let client = cluster.client().with_principal(principal);
        client.submit_job(request).await.unwrap();
    }

    let replay = |filters: &[&str]| -> Vec<Json> {
        let (text, _) = output_of(cluster.command(&[&["log", "replay"], filters].concat()));
        let events = text.lines().map(|line| serde_json::from_str(line).unwrap());
        events.collect()
    };
    let first = replay(&["--user", "web/acme", "--limit", "1"]);
    assert_eq!((first.len(), &first[0]["change"]["name"]), (1, &json!("c")));
    let paid = replay(&["--idempotency-key", "pay-2", "--event", "CallStarted"]);
    assert_eq!(paid.len(), 1, "{paid:?}");
    assert_eq!(paid[0]["change"]["idempotency_key"], "pay-2");

    let (newest, _) = cluster.succeed(&["job", "ls", "--user", "web/acme", "--limit", "1"]);
    assert_eq!(newest[0]["id"], "d@shop");
    let (report, _) = cluster.succeed(&["job", "cancel", "--all", "--user", "web/acme"]);
    assert_eq!(report["changed"].as_array().unwrap().len(), 2, "{report}");
    for (name, _) in jobs {
        let job = cluster.client().job_status(&JobId::new(name, "shop")).await;
        assert_eq!(
            job.unwrap().is_open(),
            !["c", "d"].contains(&name),
            "{name}"
        );
    }
}
