//! Where the other nodes are. A node can move to other addresses, so each call between nodes names those of its sender.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use snakepit_machine::{NodeRow, NodesRow};
use snakepit_storage::{NodeAddress, StateStorage as _};

use crate::runtime::{StateBackend, lock};

/// The latest known addresses of all nodes.
pub(crate) struct Addresses {
    store: Arc<StateBackend>,
    /// By node: addresses that are newer than the recorded ones.
    heard: Mutex<BTreeMap<u64, Heard>>,
}

#[derive(Debug)]
struct Heard {
    address: NodeAddress,
    /// What the cluster had recorded at that time. A later record replaces the address.
    recorded: Option<NodeRow>,
}

fn recorded(nodes: &Option<Arc<NodesRow>>, node: u64) -> Option<&NodeRow> {
    nodes.as_ref()?.known(node)
}

impl Addresses {
    pub(crate) fn new(store: Arc<StateBackend>) -> Self {
        Self {
            store,
            heard: Mutex::default(),
        }
    }

    /// Remember the addresses that a node has named. A visitor names none.
    pub(crate) fn hear(&self, node: u64, address: NodeAddress) {
        if address.peer.is_empty() {
            return;
        }
        let nodes = self.store.nodes();
        let recorded = recorded(&nodes, node);
        let mut heard = lock(&self.heard);
        let is_known =
            |known: &Heard| known.address == address && known.recorded.as_ref() == recorded;
        if !heard.get(&node).is_some_and(is_known) {
            let recorded = recorded.cloned();
            heard.insert(node, Heard { address, recorded });
        }
    }

    /// The addresses of a node. `member` are those in the membership, which never change.
    pub(crate) fn of(&self, node: u64, member: Option<&NodeAddress>) -> Option<NodeAddress> {
        let nodes = self.store.nodes();
        let recorded = recorded(&nodes, node);
        match lock(&self.heard).get(&node) {
            Some(heard) if heard.recorded.as_ref() == recorded => Some(heard.address.clone()),
            _ => recorded.map(Into::into).or_else(|| member.cloned()),
        }
    }
}
