use std::sync::Arc;

use super::Fold;
use crate::{NODES_MAX, NodeRow, Row, RowKey, RowsError, RowsExt, stored};

pub(super) fn put(fold: &mut Fold<'_>, body: &stored::NodePut) -> Result<(), RowsError> {
    let mut row = fold.rows.nodes()?.unwrap_or_default();
    let nodes = Arc::make_mut(&mut row);
    nodes.highest = nodes.highest.max(body.node);
    let node = NodeRow {
        incarnation: body.incarnation.clone(),
        client: body.client.clone(),
        peer: body.peer.clone(),
        http: body.http.clone(),
        web: body.web.clone(),
        voter: body.voter,
    };
    match nodes.removed.get_mut(&body.node) {
        Some(removed) => *removed = node,
        None => {
            nodes.nodes.insert(body.node, node);
        }
    }
    fold.rows.put(RowKey::Nodes, Row::Nodes(row));
    Ok(())
}

pub(super) fn removed(fold: &mut Fold<'_>, node: u64) -> Result<(), RowsError> {
    let mut row = fold.rows.nodes()?.unwrap_or_default();
    let nodes = Arc::make_mut(&mut row);
    let Some(removed) = nodes.nodes.remove(&node) else {
        return Err(fold.invalid_event("its node does not exist"));
    };
    nodes.removed.insert(node, removed);
    if nodes.removed.len() > NODES_MAX {
        nodes.removed.pop_first();
    }
    fold.rows.put(RowKey::Nodes, Row::Nodes(row));
    Ok(())
}
