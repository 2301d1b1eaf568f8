//! Why a node stops by itself for good, or gives up its id. Its data directory records this.

use std::time::Duration;

use snakepit_config::Settings;
use snakepit_raft::Dismissal;
use snakepit_storage::Identity;
use snakepit_storage::identity::{IdentityError, REMOVED};

use super::StopReason;
use crate::services::Node;

/// Time between two questions whether this node may still take part.
const INQUIRY_INTERVAL: Duration = Duration::from_secs(1);

/// Retire the data directory, so that no node starts with it again. Another node has proved that it lacks acknowledged
/// writes.
pub(crate) fn retire(settings: &Settings, reason: &str) -> anyhow::Error {
    refusal(settings, Identity::retire(&settings.node.data_dir, reason))
}

/// The error that each later start with a retired directory gives too. It says what to do.
fn refusal(settings: &Settings, retired: Result<(), IdentityError>) -> anyhow::Error {
    let dir = &settings.node.data_dir;
    match retired.and_then(|()| Identity::open_or_create(dir, settings.node.id, None)) {
        Ok(_) => anyhow::anyhow!("{} must not be used any more", dir.display()),
        Err(error) => error.into(),
    }
}

/// Wait until a restored cluster has replaced that of this node, or the others have removed it in its absence. Then retire
/// the data directory. An operator has overruled restored clusters up to `ignored_rank`.
pub(crate) async fn until_dismissed(
    node: &Node,
    ignored_rank: u64,
    mut found: Option<Dismissal>,
) -> anyhow::Result<StopReason> {
    let settings = &node.replica.settings;
    let dir = &settings.node.data_dir;
    loop {
        match found {
            Some(Dismissal::Replaced { rank, address }) => {
                return Err(refusal(
                    settings,
                    Identity::retire_replaced(dir, rank, &address),
                ));
            }
            Some(Dismissal::Removed) => {
                Identity::retire(dir, REMOVED)?;
                tracing::warn!(data = %dir.display(), "this node was removed from its cluster while it was offline; \
                    hint: unless `snakepit cluster status` shows missing keys or segments, delete its data directory, \
                    which still has the keys of sealed sessions");
                return Ok(StopReason::Requested);
            }
            None => tokio::time::sleep(INQUIRY_INTERVAL).await,
        }
        found = node.replica.group.dismissal(ignored_rank).await;
    }
}

/// Wait until this node was removed from its cluster and the others have all that it has. Then retire its data directory.
/// This is no error, so that no supervisor starts the node again.
pub(crate) async fn leave(node: &Node) -> anyhow::Result<StopReason> {
    node.replica.group.removed().await;
    tracing::info!(
        "this node was removed from its cluster; it will stop once the other nodes have all keys and segments"
    );
    node.replica.group.handed_over().await;
    let dir = &node.replica.settings.node.data_dir;
    Identity::retire(dir, REMOVED)?;
    tracing::warn!(data = %dir.display(), "this node was removed from its cluster; hint: delete its data directory, which still has the keys of sealed sessions");
    Ok(StopReason::Requested)
}

/// Record the id that a cluster has given to this empty node.
pub(crate) fn take_id(node: &Node, id: u64, configured_id: u64) -> anyhow::Result<StopReason> {
    Identity::take_id(&node.replica.settings.node.data_dir, id, configured_id)?;
    tracing::info!(
        id,
        "the cluster assigned this node an id; restarting with it"
    );
    Ok(StopReason::NewId)
}
