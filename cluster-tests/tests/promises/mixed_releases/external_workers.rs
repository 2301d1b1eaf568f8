//! Processes of both releases that call `serve`, while the nodes are upgraded.

use std::path::Path;
use std::process::{Child, Command};

use rustix::process::Signal;
use serde_json::json;
use snakepit_cluster_tests::tools::{WORKERS, call, in_pool, in_session, run_tool};
use snakepit_cluster_tests::{Cluster, Spec, processes, within};

use super::{Release, install, verify_log};

const SERVE: &str = "
import sys, snakepit

def add_one(session: snakepit.Session) -> int:
    session['n'] = session.get('n', 0) + 1
    return session['n']

snakepit.serve([add_one], sys.argv[1], name=sys.argv[2], timeout_s=60).serve_forever()
";

/// Killed when it is dropped.
struct Offer(Child);

impl Offer {
    fn start(cluster: &Cluster, python: &Path, name: &str) -> Self {
        let endpoints = cluster
            .ids()
            .into_iter()
            .map(|id| cluster.endpoint(id).to_string());
        let endpoints = endpoints.collect::<Vec<_>>().join(",");
        let mut command = Command::new(python);
        command
            .args(["-c", SERVE, &endpoints, name])
            .env_remove("PYTHONPATH");
        Self(command.spawn().unwrap())
    }
}

impl Drop for Offer {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a build of the previous release: run `scripts/test mixed_releases`"]
async fn offers_of_both_releases_work_with_nodes_of_both() {
    let (old, new) = (Release::previous(), Release::current());
    let mut cluster = Cluster::prepare(Spec::nodes(3).quick_elections().workers(1).adapter("busy"));
    for id in cluster.ids() {
        install(&mut cluster, id, &old);
    }
    cluster.restart(&cluster.ids()).await;
    cluster.succeed(&["session", "create", "s"]);
    let mut lasting = Offer::start(&cluster, &old.python, "old");

    let mut count = 0;
    for upgraded in [None, Some(1), Some(2), Some(3)] {
        if let Some(id) = upgraded {
            assert!(cluster.node(id).stop().success());
            install(&mut cluster, id, &new);
            cluster.restart(&[id]).await;
        }
        let mut brief = Offer::start(&cluster, &new.python, "new");
        for id in cluster.ids() {
            let client = cluster.client_of(id);
            within(WORKERS, "both offers have connected", async || {
                let workers = client
                    .list_workers()
                    .await
                    .map_err(|it| it.to_string())?
                    .value;
                let has = |pool: &str| workers.iter().any(|worker| worker.pool == pool);
                (has("old") && has("new"))
                    .then_some(())
                    .ok_or(format!("{workers:?}"))
            })
            .await;
        }
        for (id, pool) in cluster
            .ids()
            .into_iter()
            .flat_map(|id| [(id, "old"), (id, "new")])
        {
            let client = cluster.client_of(id);
            let request = in_pool(in_session(call("add_one", json!({})), "s"), pool);
            run_tool(&client, request).await;
            let submit = [
                "job",
                "submit",
                "add_one",
                "--session",
                "s",
                "--pool",
                pool,
                "--wait",
            ];
            cluster.succeed(&submit);
            count += 2;
        }
        stop(&mut brief);
    }
    stop(&mut lasting);
    assert_eq!(
        cluster.succeed(&["var", "get", "n", "--session", "s"]).0["value"],
        json!(count)
    );
    verify_log(&cluster);
}

fn stop(offer: &mut Offer) {
    processes::signal(offer.0.id(), Signal::TERM);
    assert!(offer.0.wait().unwrap().success());
}
