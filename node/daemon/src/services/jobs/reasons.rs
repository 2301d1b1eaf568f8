//! Explains why jobs have not started.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashSet};

use snakepit_machine::{JobRows as _, JobState, PausesRow};
use snakepit_proto::session::Job;

use crate::failure::{Failure, invalid_data};
use crate::services::Node;

/// A job that was claimed longer ago has started or was returned, so its node need not be asked.
const CLAIM_AGE_MAX_MS: u64 = 2_000;

/// Show prefetched jobs as ready until their tools start.
async fn mark_unstarted(node: &Node, jobs: &mut [Job]) {
    let now_ms = node.replica.group.now_ms();
    let is_new = |job: &&mut Job| {
        job.state == JobState::Running.name() && now_ms < job.started_ms + CLAIM_AGE_MAX_MS
    };
    let mut unstarted: BTreeMap<u64, HashSet<String>> = BTreeMap::new();
    for job in jobs.iter_mut().filter(is_new) {
        let ids = match unstarted.entry(job.node) {
            Entry::Occupied(ids) => ids.into_mut(),
            Entry::Vacant(entry) => {
                entry.insert(HashSet::from_iter(match job.node == node.replica.id() {
                    true => node.pools.unstarted_jobs(),
                    false => node.peers.unstarted_jobs(job.node).await,
                }))
            }
        };
        if ids.contains(&format!("{}@{}", job.name, job.session_id)) {
            JobState::Ready.name().clone_into(&mut job.state);
            job.reason = format!(
                "node {} has claimed it, and it is waiting for a slot",
                job.node
            );
        }
    }
}

/// Give a reason to the ready jobs that have none.
pub(super) async fn add(node: &Node, jobs: &mut [Job]) -> Result<(), Failure> {
    mark_unstarted(node, jobs).await;
    add_to_ready(node, jobs).await
}

/// Like [`add`], but prefetched jobs stay running.
pub(crate) async fn add_to_ready(node: &Node, jobs: &mut [Job]) -> Result<(), Failure> {
    let mut reasons = BTreeMap::new();
    let lacks_one = |job: &&mut Job| job.state == JobState::Ready.name() && job.reason.is_empty();
    for job in jobs.iter_mut().filter(lacks_one) {
        let key = (job.tool.clone(), job.pool.clone());
        if !reasons.contains_key(&key) {
            reasons.insert(key.clone(), reason(node, &job.tool, &job.pool).await?);
        }
        job.reason.clone_from(&reasons[&key]);
    }
    Ok(())
}

async fn reason(node: &Node, tool: &str, pool: &str) -> Result<String, Failure> {
    let name = tool.to_owned();
    let read = node.replica.read_blocking(move |state| {
        let rows = state.rows();
        let jobs = rows.tool_jobs(&name).map_err(invalid_data)?;
        Ok((jobs.running, rows.pauses().map_err(invalid_data)?))
    });
    let (running, pauses) = read.await?;
    if let Some(reason) = node.catalog.why_no_pool(pool).await? {
        return Ok(with_pauses(&pauses, reason));
    }
    let durable = node
        .catalog
        .tool_spec(tool, pool)
        .and_then(|spec| spec.durable);
    let running_max = durable.map_or(0, |durable| u64::from(durable.running_max));
    if (1..=running).contains(&running_max) {
        return Ok(format!(
            "waits for a running job of {tool}, whose running_max is {running_max}"
        ));
    }
    Ok(with_pauses(
        &pauses,
        node.catalog.why_not_started(tool, pool),
    ))
}

fn with_pauses(pauses: &PausesRow, reason: String) -> String {
    let nodes: Vec<_> = pauses.nodes.iter().map(u64::to_string).collect();
    let paused = match &nodes[..] {
        [] => return reason,
        [node] => format!("jobs are paused on node {node}"),
        nodes => format!("jobs are paused on nodes {}", nodes.join(", ")),
    };
    // The reason may end with a hint.
    if reason.is_empty() {
        paused
    } else {
        format!("{paused}; {reason}")
    }
}
