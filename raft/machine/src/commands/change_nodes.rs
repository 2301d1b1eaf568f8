use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{CommandBody, Context, DecideError, Decision};
use crate::{
    Answer, ID_BYTES_MAX, NODES_MAX, NodeRow, NodesRow, Payload, Reason, Rejection, Rows, RowsExt,
    stored,
};

/// Change which nodes the cluster shall have. The leader then changes the members of the Raft group step by step.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeNodes {
    /// The present members. The first command begins with them, and all later ones ignore them. The leader adds them.
    pub members: BTreeMap<u64, NodeRow>,
    /// Nodes to add or to change, by id.
    pub put: BTreeMap<u64, NodeRow>,
    /// Change only the addresses of known nodes, and leave their votes as they are.
    pub keep_votes: bool,
    /// Nodes to remove, after the others have changed.
    pub remove: BTreeSet<u64>,
}

impl CommandBody for ChangeNodes {
    const HAS_VALUES: bool = false;
    // New nodes may be the remedy for full disks.
    const ALLOWED_WHEN_FULL: bool = true;

    fn size_bytes(&self) -> usize {
        let nodes = self.members.values().chain(self.put.values());
        nodes.flat_map(NodeRow::texts).map(String::len).sum()
    }

    fn decide(&self, rows: &dyn Rows, _: Context<'_>) -> Result<Decision, DecideError> {
        let mut events = Vec::new();
        let mut row = match rows.nodes()? {
            Some(row) => (*row).clone(),
            None => self.first_row(&mut events)?,
        };
        for (id, node) in &self.put {
            let node = self.changed(&row, *id, node)?;
            if row.known(*id) != Some(&node) {
                events.push(put(*id, &node));
                row.highest = row.highest.max(*id);
                if !row.removed.contains_key(id) {
                    row.nodes.insert(*id, node);
                }
            }
        }
        for id in &self.remove {
            if row.nodes.remove(id).is_some() {
                events.push(Payload::NodeRemoved(stored::NodeRemoved { node: *id }));
            } else if *id > row.highest {
                return Err(unknown(*id).into());
            }
        }
        if !row.nodes.values().any(|node| node.voter) {
            return Err(Rejection::refused(
                "no node would have a vote; hint: add other nodes first, or stop the cluster",
            )
            .into());
        }
        if row.nodes.len() > NODES_MAX {
            return Err(Rejection::exhausted(format!(
                "the cluster would have {} nodes, the limit is {NODES_MAX}; hint: remove nodes",
                row.nodes.len()
            ))
            .because(Reason::Full)
            .into());
        }
        Ok(Decision {
            answer: Answer::Done { existed: true },
            events,
        })
    }
}

impl ChangeNodes {
    /// The row before the first change: the present members.
    fn first_row(&self, events: &mut Vec<Payload>) -> Result<NodesRow, Rejection> {
        let Some(highest) = self.members.keys().next_back() else {
            return Err(Rejection::refused(
                "the members of the cluster are unknown; hint: retry on the leader",
            ));
        };
        events.extend(self.members.iter().map(|(id, node)| put(*id, node)));
        Ok(NodesRow {
            highest: *highest,
            nodes: self.members.clone(),
            removed: BTreeMap::new(),
        })
    }

    /// A node after the change.
    fn changed(&self, row: &NodesRow, id: u64, node: &NodeRow) -> Result<NodeRow, Rejection> {
        if node.texts().iter().any(|text| text.len() > ID_BYTES_MAX) {
            return Err(Rejection::invalid(format!(
                "an address of node {id} has more than {ID_BYTES_MAX} bytes; hint: shorten it"
            )));
        }
        let mut node = node.clone();
        // A removed node can still move, but never come back.
        let known = match self.keep_votes {
            true => row.known(id),
            false => row.nodes.get(&id),
        };
        match known {
            Some(known) if known.incarnation != node.incarnation => {
                return Err(Rejection::refused(format!(
                    "node {id} joined with a different data directory; hint: start the new node with node.id = {} or higher",
                    row.highest.saturating_add(1)
                )));
            }
            Some(known) if self.keep_votes => node.voter = known.voter,
            Some(_) => {}
            None if self.keep_votes => return Err(unknown(id)),
            None if id <= row.highest => {
                return Err(Rejection::refused(format!(
                    "id {id} cannot be used for a new node; hint: set node.id to {} or higher",
                    row.highest.saturating_add(1)
                )));
            }
            None => {}
        }
        Ok(node)
    }
}

fn unknown(id: u64) -> Rejection {
    Rejection::not_found(format!(
        "the cluster has no node {id}; hint: see `snakepit cluster status`"
    ))
}

fn put(id: u64, node: &NodeRow) -> Payload {
    let NodeRow {
        incarnation,
        client,
        peer,
        http,
        web,
        voter,
    } = node.clone();
    Payload::NodePut(stored::NodePut {
        node: id,
        incarnation,
        client,
        peer,
        http,
        web,
        voter,
    })
}
