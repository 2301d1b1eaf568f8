//! Reports nodes that don't run because acknowledged writes were lost.

use std::collections::BTreeSet;

use snakepit_client::StatusResponse;
use snakepit_local::check::{Check, Checks};
use snakepit_local::{Layout, Record};
use snakepit_report::Error;
use snakepit_storage::loss;

/// Check the data directories of a local cluster's stopped nodes.
pub(super) fn of_stopped_nodes(layout: &Layout, record: Option<&Record>) -> Vec<Check> {
    let mut checks = Checks::new("disk");
    let nodes = record.iter().flat_map(|record| &record.nodes);
    for node in nodes.filter(|node| node.running().is_none()) {
        if let Err(error) = loss::check(&layout.data(node.id)).map_err(Error::failed) {
            let name = format!("data of node {}", node.id);
            checks.fail(&name, error.message, error.hint.unwrap_or_default());
        }
    }
    checks.checks
}

/// Report the members that have told the others why they stopped.
pub(super) fn check(checks: &mut Checks, live: &[&StatusResponse]) {
    let diverged = live.iter().flat_map(|status| &status.diverged_nodes);
    for node in BTreeSet::from_iter(diverged) {
        let found = format!(
            "node {node} has stopped, because it has committed writes that the other nodes have lost"
        );
        let remedy = format!(
            "keep its data directory; to keep these writes and drop what the others have accepted since, stop all nodes and \
             run `snakepit restore` with that directory alone; to give them up, run `snakepit cluster replace {node}`"
        );
        checks.fail("lost writes", found, remedy);
    }
}
