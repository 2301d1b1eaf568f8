//! Finds damaged segment files, and replaces missing or damaged ones with copies from other members.

use std::collections::BTreeSet;
use std::io;

use snakepit_machine::SegmentRow;
use snakepit_raft::{CopyClient, CopyError};

use super::Replica;
use crate::failure::Failure;

/// The result of repairing the segment files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ArchiveRepair {
    /// No segment is damaged.
    NotNeeded,
    /// All damaged segments were replaced.
    Complete,
    /// Some segments are still damaged, because no reachable node has an intact copy.
    Incomplete,
}

/// Verifies all segment files, and records which ones are damaged.
pub(crate) async fn find_damaged(replica: &Replica) -> Result<Vec<SegmentRow>, Failure> {
    let read = replica.read_blocking(|state| Ok(state.damaged_segments()?));
    let damaged = read.await?;
    replica.completeness.current().damaged = damaged.iter().map(|row| row.first).collect();
    Ok(damaged)
}

/// Replaces damaged segments with copies from other nodes.
pub(crate) async fn repair(replica: &Replica) -> Result<ArchiveRepair, Failure> {
    let damaged = find_damaged(replica).await?;
    let mut repair = ArchiveRepair::NotNeeded;
    for row in &damaged {
        if !copy(replica, row, &mut BTreeSet::new()).await? {
            tracing::error!(
                first = row.first,
                last = row.last,
                "no other node has an intact copy of a damaged segment; hint: start all nodes"
            );
            repair = ArchiveRepair::Incomplete;
        } else if repair == ArchiveRepair::NotNeeded {
            repair = ArchiveRepair::Complete;
        }
    }
    Ok(repair)
}

/// Fetches a segment from the first node that has it, and returns whether any did. Skips the nodes in `unresponsive`,
/// and adds any that fail to respond.
pub(crate) async fn copy(
    replica: &Replica,
    row: &SegmentRow,
    unresponsive: &mut BTreeSet<u64>,
) -> io::Result<bool> {
    let (first, last) = (row.first, row.last);
    for member in replica.group.status().members {
        let from = member.id;
        if from == replica.id() || unresponsive.contains(&from) {
            continue;
        }
        let client = CopyClient::new(replica.group.local(), from, &member.address);
        match client.pull_segment(&replica.state, row).await {
            Ok(()) => {
                tracing::info!(first, last, from, "a segment was copied into the archive");
                replica.completeness.current().damaged.remove(&first);
                return Ok(true);
            }
            Err(error) if error.is_not_found() => {}
            Err(CopyError::Disk(error)) if error.kind() != io::ErrorKind::InvalidData => {
                return Err(error);
            }
            Err(error) => {
                tracing::warn!(first, from, %error, "a segment cannot be copied");
                if let CopyError::Peer(_) = error {
                    unresponsive.insert(from);
                }
            }
        }
    }
    Ok(false)
}
