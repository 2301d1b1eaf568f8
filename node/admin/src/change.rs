//! Changes of the members. The leader makes them by itself, so these functions only wait for it, and can be interrupted.

use std::time::Duration;

use snakepit_client::{Client, ClientError, Endpoint, Member, is_member};
use snakepit_machine::wording::reason_of_change;
use snakepit_report::{Error, Notes, Result, failed, tell};
use tokio::time::{Instant, sleep};

use crate::{problems, status};

/// Pause between two requests.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// Wait until a new node answers, and return its entry for the cluster.
pub async fn new_member(client: &Client, endpoint: &Endpoint, deadline: Instant) -> Result<Member> {
    // The client needs the new node if all others leave. It fails only if its connection string allows no other address.
    let _ = client.at(endpoint);
    let cluster = client.status().await?;
    let status = loop {
        let error = match client.status_at(endpoint).await {
            Ok(status) => break status,
            Err(error) => error,
        };
        // An empty node knows no users, so it refuses tokens. And this machine may not reach it.
        let error = match client.describe_node(endpoint).await {
            Ok(status) => break status,
            Err(denied @ ClientError::Denied(_)) => return Err(denied.into()),
            Err(other @ ClientError::Refused(_)) => Error::unavailable(other.message()),
            Err(_) => error.into(),
        };
        if Instant::now() >= deadline {
            return Err(
                error.hint("start the new node with an empty data directory; nothing was changed")
            );
        }
        sleep(RETRY_AFTER).await;
    };
    let wrong = &status.cluster_id;
    let right = &cluster.cluster_id;
    if wrong != right {
        return Err(failed!(
            "the node at {endpoint} is configured for cluster {wrong}, not for {right}"
        )
        .hint("set its node.cluster_id, and start it with an empty data directory"));
    }
    let is_known = |members: &[Member]| members.iter().any(|member| is_member(&status, member));
    if !status.members.is_empty()
        && !is_known(&cluster.members)
        && !is_known(&client.leader_status().await?.members)
    {
        return Err(failed!(
            "the node at {endpoint} has data, but is not a member of this cluster"
        )
        .hint("stop it, move its data directory away, and start it again"));
    }
    Ok(status.own.unwrap_or_default())
}

/// Fail if another command has taken the vote from a new node before it got it.
pub fn check_votes(members: &[Member], ids: &[u64]) -> Result {
    match members.iter().find(|member| ids.contains(&member.node_id) && !member.voter) {
        None => Ok(()),
        Some(member) => Err(failed!("node {} joined as a non-voter, because it was not responding when another node was removed", member.node_id)
            .hint(format!("run `snakepit cluster add {}`", member.client_address))),
    }
}

/// Warn if no responding member has some keys or segments. Returns whether this is so. Then the directories of removed
/// nodes may have the only copies.
pub async fn warn_if_lost(client: &Client, notes: Notes) -> bool {
    let nodes = status::fetch(client, &[], true).await;
    let lost = problems::missing(&nodes)
        .into_iter()
        .find(|(_, is_lost)| *is_lost);
    if let Some((problem, _)) = &lost {
        tell!(notes, "warning: {problem}\nhint: {}", problems::LOST_HINT);
    }
    lost.is_some()
}

/// Add the remaining members that it can reach to the client, because it may know only nodes that leave.
pub async fn find_remaining(client: &Client, mut members: Vec<Member>, leaving: &[u64]) {
    members.retain(|member| !leaving.contains(&member.node_id));
    client.locate(members).await;
}

/// Wait until these nodes have joined and left. Returns the members.
pub async fn wait(
    client: &Client,
    joining: &[u64],
    leaving: &[u64],
    deadline: Instant,
) -> Result<Vec<Member>> {
    let mut goal = None;
    loop {
        let missing = match client.leader_status().await {
            Ok(status) => {
                let goal = *goal.get_or_insert(status.applied_index);
                let missing = match missing(&status.members, joining, leaving) {
                    None => incomplete(client, &status.members, joining, goal).await,
                    missing => missing,
                };
                match missing {
                    None => return Ok(status.members),
                    Some(missing) => missing,
                }
            }
            Err(error) => error.message().to_owned(),
        };
        if Instant::now() >= deadline {
            return Err(Error::unavailable(format!(
                "the membership change is not complete: {missing}"
            ))
            .hint("it continues in the background; follow it with `snakepit cluster status`"));
        }
        sleep(RETRY_AFTER).await;
    }
}

/// The first new node without a vote that lacks data up to a log index. The leader waits only for nodes that get one.
async fn incomplete(
    client: &Client,
    members: &[Member],
    joining: &[u64],
    index: u64,
) -> Option<String> {
    for member in members {
        let id = member.node_id;
        if member.voter || !joining.contains(&id) {
            continue;
        }
        match client.status_of(id).await {
            Ok(status)
                if status
                    .missing
                    .is_none_or(|missing| missing.checked_index >= index) => {}
            Ok(_) => return Some(format!("node {id} is still catching up")),
            Err(_) => return Some(format!("node {id} is not responding")),
        }
    }
    None
}

/// The first node whose change is not complete, and why.
fn missing(members: &[Member], joining: &[u64], leaving: &[u64]) -> Option<String> {
    let member = |id: &u64| members.iter().find(|member| member.node_id == *id);
    let joining = joining.iter().map(|id| match member(id) {
        None => Some(format!("node {id} is not a member yet")),
        Some(member) if member.change.is_empty() => None,
        Some(member) => Some(format!("node {id} {}", member.change)),
    });
    let leaving = leaving.iter().map(|id| match member(id) {
        None => None,
        Some(member) if member.voter => Some(match reason_of_change(&member.change) {
            Some(reason) => format!("node {id} is still a voter: {reason}"),
            None => format!("node {id} is still a voter"),
        }),
        Some(_) => Some(format!("node {id} has not stopped yet")),
    });
    joining.chain(leaving).flatten().next()
}

/// How many nodes vote, and how many of them may fail.
pub fn votes(members: &[Member]) -> String {
    let voters = members.iter().filter(|member| member.voter).count();
    let noun = match voters {
        1 => "voter",
        _ => "voters",
    };
    match voters.saturating_sub(1) / 2 {
        0 => format!("{voters} {noun}, no fault tolerance"),
        spare => format!("{voters} {noun}, of which {spare} can fail without losing quorum"),
    }
}

/// `node 4 has`, or `nodes 4, 5 and 6 have`.
pub fn subject(ids: &[u64]) -> String {
    let texts: Vec<_> = ids.iter().map(u64::to_string).collect();
    match texts.split_last() {
        Some((last, [])) => format!("node {last} has"),
        Some((last, others)) => format!("nodes {} and {last} have", others.join(", ")),
        None => "no node has".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(node_id: u64, voter: bool, change: &str) -> Member {
        Member {
            node_id,
            voter,
            change: change.into(),
            ..Default::default()
        }
    }

    #[test]
    fn a_change_is_complete_when_all_nodes_have_joined_and_left() {
        let members = [
            member(1, true, ""),
            member(2, false, "joins: it still copies data"),
            member(3, false, "leaves"),
        ];
        let check = |joining: &[u64], leaving: &[u64]| missing(&members, joining, leaving);
        assert_eq!(check(&[1], &[4]), None);
        let copies = "node 2 joins: it still copies data";
        assert_eq!(check(&[1, 2], &[3]).as_deref(), Some(copies));
        assert_eq!(
            check(&[5], &[]).as_deref(),
            Some("node 5 is not a member yet")
        );
        assert_eq!(
            check(&[], &[3]).as_deref(),
            Some("node 3 has not stopped yet")
        );
        assert_eq!(check(&[], &[1]).as_deref(), Some("node 1 is still a voter"));
    }

    #[test]
    fn results_are_sentences() {
        let voters = |count: u64| {
            votes(
                &(0..count)
                    .map(|id| member(id, true, ""))
                    .collect::<Vec<_>>(),
            )
        };
        assert_eq!(voters(1), "1 voter, no fault tolerance");
        assert_eq!(
            voters(5),
            "5 voters, of which 2 can fail without losing quorum"
        );
        assert_eq!(subject(&[4]), "node 4 has");
        assert_eq!(subject(&[4, 5, 6]), "nodes 4, 5 and 6 have");
    }
}
