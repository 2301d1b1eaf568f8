//! Moved nodes. A node that has other addresses than the cluster knows puts them into the log. If all nodes have moved,
//! an operator must first tell them where the others are.

use std::collections::BTreeMap;
use std::time::Duration;

use snakepit_machine::{Body, ChangeNodes, Command};
use snakepit_storage::{NodeAddress, StateStorage as _};

use crate::group::Group;
use crate::runtime::{self, Instant};

/// Time between two checks whether the cluster knows this node's addresses.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time for the new addresses to be written.
const TIMEOUT: Duration = Duration::from_secs(5);

impl Group {
    /// Announce the addresses of this node whenever the cluster knows others.
    pub(crate) async fn announce_moves(self) {
        while runtime::next_interval(CHECK_INTERVAL, &self.inner.stop).await {
            let Some(change) = self.unknown_addresses() else {
                continue;
            };
            let command = Command::from_node(self.local().id(), Body::ChangeNodes(change));
            match self.propose(command, Instant::now() + TIMEOUT).await {
                Ok(proposed) => match proposed.outcome {
                    Ok(_) => tracing::info!("the cluster knows the new addresses of this node"),
                    Err(error) => tracing::warn!(%error, "the new addresses were rejected"),
                },
                // The next check tries again.
                Err(error) => tracing::debug!(%error, "the new addresses are not yet written"),
            }
        }
    }

    /// The change with the addresses of this node, if it is a member and the cluster knows others.
    fn unknown_addresses(&self) -> Option<ChangeNodes> {
        let local = self.local();
        let known = self.inner.store.member_addresses().ok()?;
        if local.address().peer.is_empty() || known.get(&local.id())? == local.address() {
            return None;
        }
        Some(ChangeNodes {
            put: [(local.id(), local.address().to_row(false))].into(),
            keep_votes: true,
            ..ChangeNodes::default()
        })
    }

    /// Tell this node where members are. Returns false if one of them is no member with this data directory.
    pub fn find_members(&self, members: &BTreeMap<u64, NodeAddress>) -> bool {
        let status = self.status();
        let are_members = members.iter().all(|(id, address)| {
            let known = status.address_of(*id);
            known.is_some_and(|known| known.incarnation == address.incarnation)
        });
        if are_members {
            for (id, address) in members {
                self.inner.channels.addresses.hear(*id, address.clone());
            }
        }
        are_members
    }
}
