//! Reports nodes that don't run, or won't start again, because files or acknowledged writes were lost.

use std::collections::BTreeSet;

use snakepit_client::StatusResponse;
use snakepit_evidence::verify::diverged_node;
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

/// Report the members whose files were deleted, and those with commits that the leader lacks.
pub(super) fn check(checks: &mut Checks, live: &[&StatusResponse]) {
    for status in live.iter().filter(|status| status.lacks_files) {
        let node = status.node_id;
        checks.fail(
            "lost files",
            format!("files in the data directory of node {node} were deleted, so it won't start again"),
            "before you stop it, run `snakepit backup DIR`; then exclude the directory from cleanup, and replace the node",
        );
    }
    let diverged = live.iter().flat_map(|status| &status.diverged_nodes);
    for node in BTreeSet::from_iter(diverged) {
        let error = diverged_node(*node);
        checks.fail("lost writes", error.message, error.hint.unwrap_or_default());
    }
}
