//! The cases in which a node leaves its cluster for good or changes its id. Each is recorded in the data directory, so
//! it survives a restart.

use std::time::Duration;

use snakepit_config::Settings;
use snakepit_raft::Dismissal;
use snakepit_storage::Identity;
use snakepit_storage::identity::{IdentityError, REMOVED};

use super::StopReason;
use crate::services::Node;

/// How often to ask the other nodes whether this one is still a member.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Retires the data directory, so that no node can start from it again, after another node has proved that it is
/// missing acknowledged writes.
pub(crate) fn retire(settings: &Settings, reason: &str) -> anyhow::Error {
    retired_error(settings, Identity::retire(&settings.node.data_dir, reason))
}

/// Retires the data directory, because it has commits that the cluster has lost.
pub(crate) fn retire_diverged(settings: &Settings, conflict: &str) -> anyhow::Error {
    let retired = Identity::retire_diverged(&settings.node.data_dir, conflict);
    retired_error(settings, retired)
}

/// The error that every later start from a retired directory also gives. It tells the operator what to do.
fn retired_error(settings: &Settings, retired: Result<(), IdentityError>) -> anyhow::Error {
    let dir = &settings.node.data_dir;
    match retired.and_then(|()| Identity::open_or_create(dir, settings.node.id, None)) {
        Ok(_) => anyhow::anyhow!("{} must not be used any more", dir.display()),
        Err(error) => error.into(),
    }
}

/// Waits until a restored cluster has superseded this node's, or the node was removed while offline, and then retires
/// the data directory. Ignores restores whose rank (precedence) is at most `ignored_rank`: an operator has overridden them.
/// Also fails, without changing the directory, if this node was upgraded while members that are too old still run.
pub(crate) async fn wait_for_dismissal(
    node: &Node,
    ignored_rank: u64,
    mut dismissal: Option<Dismissal>,
) -> anyhow::Result<StopReason> {
    let settings = &node.replica.settings;
    let dir = &settings.node.data_dir;
    loop {
        match dismissal {
            Some(Dismissal::Replaced { rank, address }) => {
                let retired = Identity::retire_replaced(dir, rank, &address);
                return Err(retired_error(settings, retired));
            }
            Some(Dismissal::Removed) => {
                Identity::retire(dir, REMOVED)?;
                tracing::warn!(data = %dir.display(), "this node was removed from its cluster while it was offline; \
                    hint: unless `snakepit cluster status` shows missing keys or segments, delete its data directory, \
                    which still has the keys of sealed sessions");
                return Ok(StopReason::Requested);
            }
            Some(Dismissal::OldMember(reason)) => anyhow::bail!(reason),
            None => tokio::time::sleep(CHECK_INTERVAL).await,
        }
        dismissal = node.replica.group.dismissal(ignored_rank).await;
    }
}

/// Waits until this node has been removed from its cluster and has handed over all its data, and then retires the data
/// directory. This isn't an error, so that a supervisor doesn't restart the node.
pub(crate) async fn wait_for_removal(node: &Node) -> anyhow::Result<StopReason> {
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

/// Records the id that a cluster has assigned to this empty node.
pub(crate) fn adopt_assigned_id(
    node: &Node,
    id: u64,
    configured_id: u64,
) -> anyhow::Result<StopReason> {
    Identity::take_id(&node.replica.settings.node.data_dir, id, configured_id)?;
    tracing::info!(
        id,
        "the cluster assigned this node an id; restarting with it"
    );
    Ok(StopReason::NewId)
}
