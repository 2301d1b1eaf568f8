//! Explains why ready jobs do not start.

use std::collections::BTreeMap;

use snakepit_machine::{JobRows as _, JobState, PausesRow};
use snakepit_proto::session::Job;

use crate::failure::{Failure, invalid_data};
use crate::services::Node;

/// Give a reason to the ready jobs that have none.
pub(super) async fn add(node: &Node, jobs: &mut [Job]) -> Result<(), Failure> {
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
    if let Some(reason) = node.router.why_no_pool(pool).await? {
        return Ok(with_pauses(&pauses, reason));
    }
    let durable = node
        .router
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
        node.router.why_not_started(tool, pool),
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
