//! Runs a rollout in the foreground, and prints its result.

use serde_json::json;
use snakepit_admin::overlaps::{REMEDY, overlaps};
use snakepit_admin::pools::fetch;
use snakepit_admin::releases::Rollout;
use snakepit_client::Client;
use snakepit_evidence::format::counted;
use snakepit_proto::{hex, release_id};

use crate::{Context, Result, note};

pub(crate) async fn follow(
    context: &Context,
    client: &Client,
    mut rollout: Rollout<'_>,
    interrupted: impl Future<Output = ()>,
) -> Result {
    let deployed = rollout.run(interrupted).await?;
    let (pool, id) = (&rollout.pool, release_id(&rollout.release.digest));
    for node in &deployed.pending {
        note!(
            "warning: node {node} does not serve the release yet; it switches once it has caught up with the cluster"
        );
    }
    // This would wait for the pending nodes.
    if deployed.pending.is_empty() {
        let pools = fetch(client, |_| {}).await.unwrap_or_default();
        for overlap in overlaps(&pools, Some(pool)) {
            note!("warning: {overlap}\nhint: {REMEDY}");
        }
    }
    let json = json!({
        "pool": pool,
        "release": id,
        "digest": hex(&rollout.release.digest),
        "serving_nodes": deployed.serving,
        "pending_nodes": deployed.pending,
    });
    let nodes = counted(deployed.serving.len() as u64, "node");
    if rollout.is_untested() {
        note!("warning: the release has size = 0, so no worker has tested its code");
        return context.done(&format!("{pool} has release {id} on {nodes}"), &json);
    }
    context.done(&format!("{pool} runs release {id} on {nodes}"), &json)
}
