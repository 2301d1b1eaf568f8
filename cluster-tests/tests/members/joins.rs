//! New nodes get their ids from the cluster, and count only when they have all its data.

use std::fs;

use serde_json::json;
use snakepit_client::{Member, NewSession};
use snakepit_cluster_tests::ports::{own_address, own_range};
use snakepit_cluster_tests::settings::quoted;
use snakepit_cluster_tests::{Cluster, Sandbox, Spec, eventually};

async fn wait_for_voters(cluster: &Cluster, expected: &[u64]) {
    eventually("the voters are complete", || async {
        let status = cluster.client().leader_status().await;
        let members = status.map_err(|error| error.to_string())?.members;
        let voters = members.iter().filter(|member| member.voter);
        let voters: Vec<_> = voters.map(|member| member.node_id).collect();
        let is_done = voters == expected && members.len() == voters.len();
        is_done.then_some(()).ok_or(format!("{members:?}"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_without_ids_form_a_cluster_and_return_after_the_loss_of_a_disk() {
    let mut cluster = Cluster::prepare(Spec::nodes(3).quick_elections());
    let all = cluster
        .ids()
        .into_iter()
        .map(|id| cluster.endpoint(id).to_string());
    let join = format!("join = {}\n", quoted(&all.collect::<Vec<_>>().join(",")));
    for id in cluster.ids() {
        let node = cluster.node(id);
        let settings = fs::read_to_string(node.settings()).unwrap();
        node.write_settings(&settings.replace(&format!("id = {id}\n"), &join));
        node.start();
    }
    assert_eq!(
        cluster.succeed(&["cluster", "init"]).0["nodes"],
        json!([1, 2, 3])
    );
    wait_for_voters(&cluster, &[1, 2, 3]).await;
    cluster.succeed(&["session", "create", "s"]);

    cluster.kill(&[2]);
    cluster.node(2).lose_disk();
    cluster.node(2).start();
    wait_for_voters(&cluster, &[1, 3, 4]).await;
    for id in cluster.ids() {
        let log = cluster.node_ref(id).log();
        assert!(!log.contains("between nodes was rejected"), "{log}");
    }
    cluster.kill(&[1, 2]);
    cluster.node(2).start();
    assert_eq!(cluster.status(2).await.node_id, 4);
    cluster.client_of(2).get_session("s").await.unwrap();
}

#[test]
fn machines_join_at_once_and_a_failed_join_can_be_repeated() {
    let sandbox = Sandbox::for_nodes(1);
    let port = sandbox.base_port.to_string();
    let up = "cluster up --detach --workers 0 --nodes 1 --address 127.0.0.1 --base-port";
    sandbox.succeed(&[&up.split(' ').collect::<Vec<_>>()[..], &[&port]].concat());
    let invitation = sandbox.succeed(&["cluster", "invite"]);
    let invitation = invitation["connection_string"].as_str().unwrap();
    let machines: Vec<_> = (0..4).map(|_| Sandbox::for_nodes(3)).collect();
    let join = |machine: &Sandbox, address: &str, wait: &str| {
        let mut command = machine.command(&["cluster", "join", invitation, "--detach"]);
        command.args(["--workers", "0", "--address", address, "--wait", wait]);
        command.args(["--base-port", &machine.base_port.to_string()]);
        command.env_remove("SNAKEPIT_ENDPOINTS").output().unwrap()
    };
    let failed = join(&machines[0], "misspelled.invalid", "3s");
    let error = String::from_utf8_lossy(&failed.stderr);
    assert!(error.contains("the node was removed again"), "{error}");
    std::thread::scope(|threads| {
        for machine in &machines {
            threads.spawn(|| {
                let joined = join(machine, "127.0.0.1", "2m");
                assert!(joined.status.success(), "{joined:?}");
            });
        }
    });
    let status = sandbox.succeed(&["cluster", "status", "--wait", "1m"]);
    assert_eq!(status.as_array().unwrap().len(), 5, "{status:#}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_the_leader_cannot_reach_is_not_ready_and_replaces_nobody() {
    let mut cluster = Cluster::start(Spec::nodes(3).quick_elections()).await;
    let closed = format!("{}:{}", own_address(), own_range());
    let hide = |cluster: &mut Cluster, id| {
        let node = cluster.node(id);
        let settings = fs::read_to_string(node.settings()).unwrap();
        let elsewhere = format!("{}:{}", own_address(), own_range());
        let settings = settings.replace(&node.addresses.peer, &elsewhere);
        node.write_settings(&format!(
            "{settings}[advertise]\npeer = {}\n",
            quoted(&closed)
        ));
        node.start();
    };
    let new = cluster.add();
    hide(&mut cluster, new);
    let with = cluster.endpoint(new).to_string();
    let (_, error) = cluster.run(&["cluster", "replace", "1", "--with", &with, "--wait", "5s"]);
    assert!(error.contains("nothing was changed"), "{error}");
    cluster.kill(&[new]);
    wait_for_voters(&cluster, &[1, 2, 3]).await;

    let follower = cluster.follower().await;
    cluster.kill(&[follower]);
    hide(&mut cluster, follower);
    cluster.status(follower).await;
    let (output, error) = cluster.run(&["cluster", "status", "--wait", "3s"]);
    assert_eq!(output.status.code(), Some(3), "{error}");
    let (code, _) = cluster.http(follower, "/readyz").await;
    assert_eq!(code, "503");
}

#[tokio::test(flavor = "multi_thread")]
async fn followers_pass_requests_of_operators_on_to_the_leader() {
    let cluster = Cluster::start(Spec::nodes(3).quick_elections()).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    // Like a client behind a proxy, this one reaches no other node.
    let client = cluster.client().at(&cluster.endpoint(follower)).unwrap();
    assert_eq!(client.leader_status().await.unwrap().node_id, leader);
    let third = 6 - leader - follower;
    client.transfer_leader(third).await.unwrap();
    assert_eq!(cluster.leader().await, third);
    client.change_nodes(Vec::new(), vec![leader]).await.unwrap();
    wait_for_voters(&cluster, &[follower.min(third), follower.max(third)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_that_no_member_has_are_shown_and_block_nothing() {
    let mut cluster = Cluster::start(Spec::nodes(1).quick_elections()).await;
    let new = NewSession {
        subject: "ada".into(),
        ..NewSession::default()
    };
    cluster
        .client()
        .open_session("sealed:a", new)
        .await
        .unwrap();
    cluster.kill(&[1]);
    let (keys, aside) = (
        cluster.node_ref(1).data().join("keys"),
        cluster.node_ref(1).dir.join("keys"),
    );
    fs::rename(&keys, &aside).unwrap();
    cluster.restart(&[1]).await;
    let second = cluster.add();
    cluster.node(second).start();
    let (_, warnings) = cluster.succeed(&["cluster", "add", cluster.endpoint(second).authority()]);
    let lost = "lacks 1 key, which no responding member has";
    assert!(warnings.contains(lost), "{warnings}");
    let (status, warnings) = cluster.succeed(&["cluster", "status", "--wait", "1m"]);
    assert_eq!(status[1]["missing"]["lost_keys"], json!(1), "{warnings}");
    let (code, page) = cluster.http(second, "/readyz?verbose").await;
    assert!(code == "200" && page.contains(lost), "{page}");
    let (doctor, _) = cluster.run(&["doctor"]);
    assert!(
        String::from_utf8_lossy(&doctor.stdout).contains(lost),
        "{doctor:?}"
    );

    // An operator brings the key back to one node.
    cluster.kill(&[1]);
    fs::rename(&aside, &keys).unwrap();
    cluster.restart(&[1]).await;
    eventually("the other node has the key", || async {
        let missing = cluster.status(second).await.missing.unwrap();
        (missing.keys == 0).then_some(()).ok_or(missing)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_keys_and_segments_are_replaced_before_the_other_copy_leaves() {
    let mut cluster = Cluster::start(Spec::nodes(2).quick_elections()).await;
    cluster.succeed(&["session", "create", "sealed:a", "--subject", "ada"]);
    cluster.succeed(&["var", "set", "x", "1", "-s", "sealed:a"]);
    cluster.succeed(&["log", "archive", "--through", "3"]);
    let segment = eventually("the events are only in the file", || async {
        let (_, segments) = cluster.client_of(2).segments().await.unwrap();
        let moved = segments
            .into_iter()
            .find(|segment| segment.standing == "moved");
        moved.map(|segment| segment.file).ok_or(())
    })
    .await;
    let mut bytes = fs::read(&segment).unwrap();
    bytes[30] ^= 0xff;
    fs::write(&segment, bytes).unwrap();
    fs::remove_dir_all(cluster.node_ref(2).data().join("keys")).unwrap();
    assert_eq!(
        cluster.succeed(&["cluster", "remove", "1"]).0["lacks_data"],
        json!(false)
    );
    cluster.node(1).join();
    cluster.kill(&[2]);
    cluster.restart(&[2]).await;
    cluster.succeed(&["log", "verify"]);
    cluster.succeed(&["var", "get", "x", "-s", "sealed:a"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_was_removed_in_its_absence_stops_when_it_returns() {
    let mut cluster = Cluster::start(Spec::nodes(3).quick_elections()).await;
    cluster.kill(&[3]);
    cluster.succeed(&["cluster", "remove", "3"]);
    cluster.node(3).start();
    assert!(cluster.node(3).join().success());
    let (_, error) = cluster.node_ref(3).run_until_exit();
    assert!(error.contains("was removed from its cluster"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_removal_takes_the_vote_of_a_node_that_shall_replace_another_one() {
    let mut cluster = Cluster::start(Spec::nodes(3).quick_elections()).await;
    let new = cluster.add();
    cluster.node(new).start();
    let own = cluster.status(new).await.own.unwrap();
    cluster.kill(&[new]);
    let replacement = vec![Member { voter: true, ..own }];
    cluster
        .client()
        .change_nodes(replacement, vec![3])
        .await
        .unwrap();
    let (output, error) = cluster.run(&["cluster", "remove", "2"]);
    assert!(
        !output.status.success() && error.contains("node 4 is due to replace node 3"),
        "{error}"
    );
    cluster.node(new).start();
    wait_for_voters(&cluster, &[1, 2, 4]).await;
}
