//! Nodes are added, removed, replaced and moved while the cluster runs.

use std::fs;
use std::time::{Duration, Instant};

use serde_json::{Value as Json, json};
use snakepit_client::Member;
use snakepit_cluster_tests::ports::own_address;
use snakepit_cluster_tests::settings::{Addresses, quoted};
use snakepit_cluster_tests::{Cluster, Load, Sandbox, Spec, command, eventually, programs, seed};

/// Number of writes between two changes.
const WRITES: u64 = 50;

/// Run a command that finds the nodes in the record of the cluster, not in `SNAKEPIT_ENDPOINTS`.
fn succeed(sandbox: &Sandbox, line: &[&str]) -> Json {
    let mut command = sandbox.command(line);
    command
        .args(["-o", "json"])
        .env("HOME", sandbox.dir.path())
        .env_remove("SNAKEPIT_ENDPOINTS");
    command::succeed(command).0
}

/// The numbers of the nodes, which must all be up, and the address of the last one.
fn nodes(sandbox: &Sandbox) -> (Vec<u64>, String) {
    let status = succeed(sandbox, &["cluster", "status"]);
    let nodes = status.as_array().unwrap();
    let are_up = nodes.iter().all(|node| node["up"] == json!(true));
    assert!(are_up, "{status:#}");
    let ids = nodes.iter().map(|node| node["node"].as_u64().unwrap());
    let last = nodes.last().unwrap()["client"].as_str().unwrap();
    (ids.collect(), last.to_owned())
}

#[test]
fn a_cluster_grows_and_shrinks() {
    let mut sandbox = Sandbox::for_nodes(3);
    // The variable SNAKEPIT_ENDPOINTS names only the first node.
    sandbox.nodes = 1;
    let port = sandbox.base_port.to_string();
    let up = ["cluster", "up", "--detach", "--workers", "0", "--nodes"];
    sandbox.succeed(&[&up[..], &["1", "--base-port", &port]].concat());
    sandbox.succeed(&["session", "create", "s"]);
    sandbox.succeed(&["var", "set", "x", "41", "-s", "s"]);
    let added = sandbox.succeed(&["cluster", "add", "--nodes", "2"]);
    assert_eq!(added["nodes"], json!([2, 3]));
    let replaced = succeed(&sandbox, &["cluster", "replace", "1"]);
    assert_eq!(replaced["node"], json!(4));
    succeed(&sandbox, &["cluster", "add", "--nodes", "2"]);
    let (ids, last) = nodes(&sandbox);
    assert_eq!(ids, [2, 3, 4, 5, 6]);

    // All of them have votes, so two may fail.
    succeed(&sandbox, &["cluster", "kill", "2"]);
    succeed(&sandbox, &["cluster", "kill", "5"]);
    let at_last = |line: &[&str]| sandbox.succeed(&[line, &["--endpoints", &last]].concat());
    at_last(&["var", "set", "x", "42", "-s", "s"]);
    succeed(&sandbox, &["cluster", "remove", "2", "3", "4", "5"]);
    assert_eq!(nodes(&sandbox).0, [6]);
    succeed(&sandbox, &["cluster", "down"]);
    succeed(&sandbox, &["cluster", "up", "--detach"]);
    let variable = at_last(&["var", "get", "x", "-s", "s"]);
    assert_eq!(variable["value"], json!(42));
    succeed(&sandbox, &["cluster", "down"]);
}

#[test]
fn a_node_without_a_vote_runs_workers() {
    let sandbox = Sandbox::for_nodes(1);
    let port = sandbox.base_port.to_string();
    let python = programs::python().display().to_string();
    let up = ["cluster", "up", "--detach", "--nodes", "1", "--base-port"];
    let workers = ["--workers", "1", "--python", &python, "--adapter"];
    sandbox.succeed(&[&up[..], &[&port], &workers, &["snakepit.demo.showcase"]].concat());
    succeed(&sandbox, &["cluster", "add", "--no-vote"]);
    let (ids, last) = nodes(&sandbox);
    assert_eq!(ids, [1, 2]);
    let status = succeed(&sandbox, &["cluster", "status"]);
    assert_eq!(status[1]["role"], json!("learner"));
    let has_worker = || {
        let workers = sandbox.succeed(&["worker", "ls", "--endpoints", &last]);
        let mut workers = workers.as_array().unwrap().iter();
        workers.any(|worker| worker["node"] == json!(2) && worker["state"] == json!("ready"))
    };
    let began = Instant::now();
    while !has_worker() {
        assert!(began.elapsed() < Duration::from_secs(30), "no worker runs");
    }
    sandbox.succeed(&["call", "add", "a=2", "b=40", "--endpoints", &last]);

    // The cluster does not need it.
    succeed(&sandbox, &["cluster", "kill", "2"]);
    sandbox.succeed(&["session", "create", "s"]);
    succeed(&sandbox, &["cluster", "down"]);
}

#[test]
fn another_machine_joins_and_leaves() {
    let sandbox = Sandbox::for_nodes(3);
    let ports = [0, 1].map(|node| (sandbox.base_port + node).to_string());
    let detached = ["--detach", "--workers", "0", "--base-port"];
    let up = ["cluster", "up", "--address", "127.0.0.1"];
    succeed(&sandbox, &[&up[..], &detached, &[&ports[0]]].concat());
    let invitation = succeed(&sandbox, &["cluster", "invite"]);
    let invitation = invitation["connection_string"].as_str().unwrap();

    let machine = sandbox.dir.path().join("other-machine");
    let there = ["--dir", machine.to_str().unwrap()];
    let join = ["cluster", "join", invitation];
    let join = [&join[..], &detached, &[&ports[1]], &there].concat();
    assert_eq!(succeed(&sandbox, &join)["node"], json!(2));
    assert_eq!(nodes(&sandbox).0, [1, 2]);
    succeed(
        &sandbox,
        &[&["cluster", "remove", "2"], &there[..]].concat(),
    );
    assert_eq!(nodes(&sandbox).0, [1]);
    // The machine joins again as a new node.
    assert_eq!(succeed(&sandbox, &join)["node"], json!(3));
    assert_eq!(nodes(&sandbox).0, [1, 3]);
    succeed(&sandbox, &[&["cluster", "down"], &there[..]].concat());
    succeed(&sandbox, &["cluster", "down"]);
}

/// An autoscaler stops its nodes without removing them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_join_without_a_vote_can_vanish() {
    let mut cluster = Cluster::start(Spec::nodes(1)).await;
    let join = quoted(&cluster.endpoint(1).to_string());
    cluster.spec = cluster
        .spec
        .clone()
        .set("node.join", join)
        .set("node.vote", false);
    let extra = [cluster.add(), cluster.add()];
    for id in extra {
        cluster.node(id).start();
        eventually("it has joined", async || {
            let status = cluster.try_status(id).await?;
            (status.leader_id == 1).then_some(()).ok_or(status.role)
        })
        .await;
    }
    cluster.kill(&extra);
    cluster.succeed(&["session", "create", "afterwards"]);
    let members = cluster.status(1).await.members;
    assert_eq!(
        Vec::from_iter(members.iter().map(|it| it.voter)),
        [true, false, false]
    );
}

/// Each round replaces the oldest node, and kills the leader during this change.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_nodes_are_replaced_under_load() {
    let mut cluster = Cluster::start(Spec::nodes(3).quick_elections()).await;
    // The clients know the new nodes from the beginning.
    for _ in 0..seed::rounds(3) {
        cluster.add();
    }
    let ids = cluster.ids();
    let load = Load::begin(&cluster).await;
    for (&old, new) in ids.iter().zip(&ids[3..]) {
        let leader = cluster.leader().await;
        load.progress(WRITES).await;
        cluster.node(*new).start();
        let member = Member {
            voter: true,
            ..cluster.status(*new).await.own.unwrap()
        };
        let client = cluster.client();
        let changed = client.change_nodes(vec![member], vec![old]);
        changed.await.unwrap();
        if leader != old {
            cluster.kill(&[leader]);
            cluster.node(leader).start();
        }
        // It stops by itself as soon as its vote is not needed any more.
        let status = cluster.node(old).join();
        assert!(status.success(), "node {old}: {status}");
    }
    load.progress(WRITES).await;
    let new = &ids[ids.len() - 3..];
    eventually("the old nodes are no members", || async {
        let status = cluster.try_status(new[0]).await?;
        let members = status.members.iter().map(|member| member.node_id);
        let members: Vec<u64> = members.collect();
        if members == new {
            Ok(())
        } else {
            Err(format!("{members:?}"))
        }
    })
    .await;
    load.end_and_check(&cluster).await;
}

/// Restart nodes on another IP address.
fn relocate(cluster: &mut Cluster, ids: &[u64]) {
    let address = own_address();
    for id in ids {
        let node = cluster.node(*id);
        assert!(node.stop().success());
        let settings = fs::read_to_string(node.settings()).unwrap();
        let (old, _) = node.addresses.client.split_once(':').unwrap();
        node.write_settings(&settings.replace(old, &address.to_string()));
        node.addresses = Addresses::of(address, *id);
    }
    for id in ids {
        cluster.node(*id).start();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn moved_nodes_are_found() {
    let mut cluster = Cluster::start(Spec::nodes(3).quick_elections()).await;
    let client = cluster.client();
    let created = client.create_session("s", None, Default::default()).await;
    created.unwrap();
    let moved = cluster.follower().await;
    relocate(&mut cluster, &[moved]);
    cluster.wait_ready().await;
    let address = cluster.endpoint(moved).to_string();
    eventually("the cluster knows the new address", || async {
        let statuses = cluster.statuses().await?;
        let members = statuses.iter().flat_map(|status| &status.members);
        let known = members.filter(|member| member.client_address == address);
        match known.count() {
            3 => Ok(()),
            count => Err(format!("{count} nodes know it")),
        }
    })
    .await;
    // The other nodes connect to it, also after a restart.
    let others = cluster.others(moved);
    for id in &others {
        assert!(cluster.node(*id).stop().success());
    }
    cluster.restart(&others).await;
    eventually("the moved node leads", || async {
        let leader = cluster.leader().await;
        if leader == moved {
            return Ok(());
        }
        let transferred = cluster.client().transfer_leader(moved).await;
        transferred.map_err(|error| error.to_string())?;
        Err(format!("node {leader} leads"))
    })
    .await;

    // If all nodes have moved, none of them can find another.
    let all = cluster.ids();
    relocate(&mut cluster, &all);
    eventually("the nodes learn where the others are", || async {
        let found = cluster.client().initialize_cluster().await;
        found.map_err(|error| error.to_string())
    })
    .await;
    cluster.wait_ready().await;
    cluster.client().get_session("s").await.unwrap();
    cluster.verify().await;
}
