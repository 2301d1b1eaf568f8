//! A cluster that is too old for a rolling upgrade. The previous release stands in for an older one, limited to that
//! release's version of the state machine.

use std::collections::BTreeMap;

use snakepit_cluster_tests::{Cluster, Spec, eventually};
use snakepit_machine::VERSIONS;

use super::file_in;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a build of the previous release: run `scripts/test mixed_releases`"]
async fn a_rolling_upgrade_is_refused_without_harm_and_a_full_stop_works() {
    let old_version = VERSIONS.start() - 1;
    let spec = Spec::nodes(3).set("raft.machine_version_max", old_version);
    let mut cluster = Cluster::prepare(spec);
    let install = |cluster: &mut Cluster, id, is_old: bool| {
        let node = cluster.node(id);
        node.program = file_in("SNAKEPIT_PREVIOUS_BIN").filter(|_| is_old);
        let limits = [old_version, *VERSIONS.end()].map(|it| format!("machine_version_max = {it}"));
        let settings = std::fs::read_to_string(node.settings()).unwrap();
        let (from, to) = (usize::from(is_old), usize::from(!is_old));
        node.write_settings(&settings.replace(&limits[from], &limits[to]));
    };
    let write = async |cluster: &Cluster, id: &str| {
        let client = cluster.client();
        let created = client.create_session(id, None, BTreeMap::new()).await;
        created.unwrap();
    };
    for id in cluster.ids() {
        install(&mut cluster, id, true);
    }
    cluster.restart(&cluster.ids()).await;
    write(&cluster, "before").await;

    cluster.node(3).stop();
    install(&mut cluster, 3, false);
    let (status, output) = cluster.node(3).run_until_exit();
    assert!(
        !status.success() && output.contains("stop all nodes"),
        "{output}"
    );
    install(&mut cluster, 3, true);
    cluster.restart(&[3]).await;
    write(&cluster, "rolled back").await;
    cluster.agree().await;

    for id in cluster.ids() {
        cluster.node(id).kill();
        install(&mut cluster, id, false);
    }
    cluster.restart(&cluster.ids()).await;
    write(&cluster, "after").await;
    cluster.agree().await;
    for id in cluster.ids() {
        eventually("the node has the newest version", || async {
            let version = cluster.status(id).await.machine_version;
            (version == *VERSIONS.end()).then_some(()).ok_or(version)
        })
        .await;
    }
    cluster.verify().await;
}
