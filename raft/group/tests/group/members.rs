//! Membership: only the data directories that the group knows may take part. Nodes join, leave, move and are replaced.

use std::path::Path;
use std::time::Duration;

use prost::Message as _;
use snakepit_machine::{Body, ChangeNodes, Command, Origin};
use snakepit_proto::peer::raft_client::RaftClient;
use snakepit_proto::{headers, peer};
use snakepit_raft::{Group, GroupStatus, MembershipError, Newcomer, Role};
use snakepit_storage::{Identity, StateStorage as _};
use tonic::metadata::MetadataValue;
use tonic::transport::Endpoint;

use crate::cluster::*;

/// Delete the data of a killed node. Its stores are released with a short delay, so this retries.
pub async fn delete_data(dir: &Path) {
    let remove = || {
        for entry in std::fs::read_dir(dir)? {
            let path = entry?.path();
            match path.is_dir() {
                true => std::fs::remove_dir_all(path)?,
                false => std::fs::remove_file(path)?,
            }
        }
        Ok::<_, std::io::Error>(())
    };
    eventually("the disk is empty", || remove().is_ok()).await;
}

pub fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        let target = to.join(path.file_name().unwrap());
        if path.is_dir() {
            copy(&path, &target);
        } else {
            std::fs::copy(&path, &target).unwrap();
        }
    }
}

fn replacement(cluster: &Cluster, lost: u64, id: u64) -> (u64, Newcomer) {
    let by = Newcomer {
        id,
        address: cluster.members()[&id].clone(),
        voter: true,
        takes_any_id: false,
    };
    (lost, by)
}

/// Replace a node on the leader.
async fn replace(group: Group, (lost, by): (u64, Newcomer)) -> Result<u64, MembershipError> {
    let origin = Origin::default();
    group.replace_member(origin, lost, &by, deadline()).await
}

fn voters(status: &GroupStatus) -> Vec<u64> {
    let members = status.members.iter().filter(|member| member.voter);
    members.map(|member| member.id).collect()
}

/// A write could be lost if two nodes have it, one of them loses its disk, and the third one never had the write.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_an_empty_disk_has_no_vote() {
    let mut cluster = Cluster::form(quick_elections()).await;
    let leader = cluster.leader().await;
    let others: Vec<u64> = IDS.into_iter().filter(|id| *id != leader).collect();
    let (absent, loser) = (others[0], others[1]);
    cluster.kill(absent);
    cluster.write(leader, set("v")).await;
    cluster.kill(leader);
    cluster.kill(loser);
    delete_data(cluster.dir(loser)).await;
    cluster.start(loser).await;
    cluster.start(absent).await;
    tokio::time::sleep(3 * cluster.leader_timeout()).await;
    for id in [absent, loser] {
        assert_ne!(cluster.group(id).status().role, Role::Leader);
    }
    assert_eq!(cluster.group(loser).status().role, Role::Waiting);

    // The write is still there when the node with the intact disk is back.
    cluster.start(leader).await;
    assert_eq!(cluster.version(absent, "v").await, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_node_is_replaced_under_load() {
    let mut cluster = Cluster::form(options()).await;
    let lost = cluster.follower().await;
    cluster.kill(lost);
    cluster.add(4).await;
    let leader = cluster.leader_of(&[1, 2, 3]).await;
    let group = cluster.group(leader);
    let change = replacement(&cluster, lost, 4);
    let writes = async {
        for _ in 0..200 {
            cluster.write(leader, set("v")).await;
        }
    };
    let replacing = replace(group.clone(), change.clone());
    let (result, ()) = tokio::join!(replacing, writes);
    result.unwrap();
    let voters = voters(&group.status());
    assert!(voters.contains(&4) && !voters.contains(&lost) && voters.len() == 3);
    assert_eq!(cluster.version(4, "v").await, 201);
    // A repeated replacement succeeds without any change.
    let leader = cluster.leader_of(&voters).await;
    replace(cluster.group(leader), change).await.unwrap();

    // The new node is a full member: the group still works if a different node fails.
    let other = voters.into_iter().find(|id| *id != leader && *id != 4);
    cluster.kill(other.unwrap());
    cluster.write(4, set("v")).await;

    // If the lost node restarts, it is no longer a member.
    cluster.start(lost).await;
    tokio::time::sleep(3 * cluster.leader_timeout()).await;
    assert_ne!(cluster.group(lost).status().role, Role::Leader);
    cluster.write(leader, set("v")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_node_copies_a_fresh_snapshot_instead_of_a_long_log() {
    const WRITES: u64 = 1_100;
    let mut cluster = Cluster::form(options()).await;
    let (leader, lost) = (cluster.leader().await, cluster.follower().await);
    cluster.kill(lost);
    for _ in 0..WRITES {
        cluster.write(leader, set("v")).await;
    }
    assert_eq!(cluster.group(leader).status().snapshot, None);
    cluster.add(4).await;
    let change = replacement(&cluster, lost, 4);
    replace(cluster.group(leader), change).await.unwrap();
    assert_eq!(cluster.version(4, "v").await, WRITES + 1);
    assert!(cluster.group(4).status().snapshot > Some(WRITES));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_changes_are_refused() {
    let mut cluster = Cluster::form(options()).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    cluster.add(4).await;
    let result = replace(cluster.group(follower), replacement(&cluster, leader, 4)).await;
    let not_leader = MembershipError::NotLeader {
        leader: Some(leader),
    };
    assert_eq!(result, Err(not_leader));
    for (lost, node) in [(follower, 2), (9, 4)] {
        let mut change = replacement(&cluster, lost, node);
        change.1.address.incarnation = "another".into();
        let result = replace(cluster.group(leader), change).await;
        assert!(
            matches!(result, Err(MembershipError::Refused(_))),
            "{result:?}"
        );
    }
    // With one of three nodes down, two are a majority. After the removal of one of them, they would not be.
    cluster.kill(follower);
    let [one, two] = others(leader);
    let other = if one == follower { two } else { one };
    let removal = ChangeNodes {
        remove: [other].into(),
        ..ChangeNodes::default()
    };
    tokio::time::sleep(cluster.leader_timeout()).await;
    let group = cluster.group(leader);
    let result = group.change_nodes(Origin::default(), removal.clone(), deadline());
    assert_eq!(
        result.await,
        Err(MembershipError::NoMajority(vec![follower]))
    );
    assert_eq!(voters(&group.status()), IDS);
    assert_eq!(cluster.store(leader).nodes(), None);

    // If the removal was accepted before the node failed, its repetition is not refused.
    let accepted = Command {
        origin: Origin::default(),
        body: Body::ChangeNodes(removal.clone()),
    };
    let proposed = group.propose(accepted, deadline()).await.unwrap();
    proposed.outcome.unwrap();
    let result = group.change_nodes(Origin::default(), removal, deadline());
    assert_eq!(result.await, Ok(()));
    assert_eq!(voters(&group.status()), IDS);
}

/// Add nodes to one node, remove the first ones, and check that the group can always write.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_grows_and_shrinks() {
    let mut cluster = Cluster::form(options()).await;
    for id in [4, 5] {
        cluster.add(id).await;
    }
    let members = cluster.members();
    let put = [4, 5].map(|id| (id, members[&id].to_row(true)));
    let grow = ChangeNodes {
        put: put.into(),
        ..ChangeNodes::default()
    };
    let shrink = ChangeNodes {
        remove: IDS.into(),
        ..ChangeNodes::default()
    };
    let all = vec![1, 2, 3, 4, 5];
    for (change, present, expected) in [
        (grow, IDS.to_vec(), all.clone()),
        (shrink, all.clone(), vec![4, 5]),
    ] {
        let leader = cluster.leader_of(&present).await;
        let group = cluster.group(leader);
        let changed = group.change_nodes(Origin::default(), change, deadline());
        changed.await.unwrap();
        cluster.write(4, set("v")).await;
        eventually("the voters have changed", || {
            let statuses = all.iter().map(|id| cluster.group(*id).status());
            statuses
                .into_iter()
                .all(|status| voters(&status) == expected)
        })
        .await;
        cluster.write(4, set("v")).await;
    }
    // The removed nodes know it, and the others forget them when they have stopped.
    for id in IDS {
        tokio::time::timeout(Duration::from_secs(20), cluster.group(id).removed())
            .await
            .unwrap();
        cluster.kill(id);
    }
    let group = cluster.group(4);
    eventually("the stopped nodes are no members", || {
        group.status().members.len() == 2
    })
    .await;
    assert_eq!(cluster.version(5, "v").await, 5);
}

/// Only the leader knows what a node has acknowledged to it, so a busy machine must not cause an election here.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_copy_of_a_disk_is_detected() {
    let mut cluster = Cluster::form(no_timeouts()).await;
    cluster.wait_until_equal().await;
    let [follower, third] = others(cluster.leader().await);
    cluster.kill(follower);
    let old = tempfile::tempdir().unwrap();
    // The killed node releases its stores with a short delay.
    tokio::time::sleep(Duration::from_millis(500)).await;
    copy(cluster.dir(follower), old.path());
    cluster.start(follower).await;
    // Now each write needs the follower's acknowledgement.
    cluster.kill(third);
    for _ in 0..20 {
        cluster.write(follower, set("v")).await;
    }
    cluster.kill(follower);
    tokio::time::sleep(Duration::from_millis(500)).await;
    delete_data(cluster.dir(follower)).await;
    copy(old.path(), cluster.dir(follower));
    cluster.start(follower).await;
    let guard = cluster.group(follower).guard();
    let reason = tokio::time::timeout(Duration::from_secs(20), guard.outdated());
    let reason = reason.await.unwrap();
    assert!(reason.contains("is an old copy"), "{reason}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_claim_about_a_disk_is_detected() {
    let mut cluster = Cluster::form(no_timeouts()).await;
    cluster.wait_until_equal().await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let guard = cluster.group(follower).guard();
    let outdated = tokio::spawn(async move { guard.outdated().await });
    let members = cluster.members();
    let identity = Identity::read(cluster.dir(leader)).unwrap().unwrap();
    let introduction = peer::Introduction {
        cluster_id: identity.cluster_id,
        from: leader,
        from_incarnation: identity.incarnation,
        from_starts: identity.starts,
        from_run: identity.starts,
        to: follower,
        to_incarnation: members[&follower].incarnation.clone(),
        acknowledged: 1_000_000,
        ..peer::Introduction::default()
    };
    let address = format!("http://{}", members[&follower].peer);
    let endpoint = Endpoint::from_shared(address).unwrap();
    let mut client = RaftClient::new(endpoint.connect_lazy());
    let mut request = tonic::Request::new(peer::AcknowledgedRequest::default());
    let introduction = MetadataValue::from_bytes(&introduction.encode_to_vec());
    let metadata = request.metadata_mut();
    metadata.insert_bin(headers::INTRODUCTION, introduction);
    let refusal = client.acknowledged(request).await.unwrap_err();
    assert!(refusal.message().contains("is an old copy"), "{refusal}");

    // The leader denies the claim, so the follower takes part again.
    let other = others(leader).into_iter().find(|id| *id != follower);
    cluster.kill(other.unwrap());
    cluster.write(leader, set("v")).await;
    assert!(!outdated.is_finished());
}

/// Wait until the log has the present addresses of these nodes.
async fn wait_for_addresses(cluster: &Cluster, ids: &[u64]) {
    let members = cluster.members();
    eventually("the nodes have announced their addresses", || {
        cluster.running().into_iter().all(|node| {
            let known = cluster.store(node).member_addresses().unwrap();
            // A lagging follower may not have applied any membership yet.
            ids.iter().all(|id| known.get(id) == Some(&members[id]))
        })
    })
    .await;
}

/// The others once sent everything to the old address of a moved leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_moved_node_can_lead() {
    let mut cluster = Cluster::form(options()).await;
    let moved = cluster.follower().await;
    cluster.kill(moved);
    cluster.start_elsewhere(moved).await;
    wait_for_addresses(&cluster, &[moved]).await;
    let leader = cluster.leader().await;
    let group = cluster.group(leader);
    group.transfer_leader(Some(moved)).await.unwrap();
    for id in IDS {
        cluster.write(id, set("v")).await;
        let address = cluster.group(id).status().address_of(moved).cloned();
        assert_eq!(address.as_ref(), cluster.members().get(&moved));
    }
    cluster.wait_until_equal().await;
    // The record is from the node itself, and it kept its vote.
    let nodes = cluster.store(leader).nodes().unwrap();
    assert!(nodes.nodes.len() == 3 && nodes.nodes.values().all(|node| node.voter));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_nodes_can_move_at_once() {
    let mut cluster = Cluster::form(quick_elections()).await;
    for id in IDS {
        cluster.kill(id);
    }
    for id in IDS {
        cluster.start_elsewhere(id).await;
    }
    let members = cluster.members();
    let mut others = members.clone();
    others.get_mut(&2).unwrap().incarnation = "another".into();
    assert!(!cluster.group(1).find_members(&others));
    for id in IDS {
        let group = cluster.group(id);
        eventually("the node knows its members", || {
            group.find_members(&members)
        })
        .await;
    }
    cluster.write(1, set("v")).await;
    wait_for_addresses(&cluster, &IDS).await;
    cluster.wait_until_equal().await;
}
