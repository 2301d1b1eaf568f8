//! Checks whether the ports of the local cluster are free or used by its nodes.

use std::net::TcpListener;

use snakepit_local::check::{Check, Checks};
use snakepit_local::{BASE_PORT, NODES, NodeRecord, Record};
use snakepit_report::Result;

use crate::Connect;

pub(super) async fn checks(connect: &impl Connect, record: Option<&Record>) -> Result<Vec<Check>> {
    let mut checks = Checks::new("ports");
    let default = Record::new(NODES, BASE_PORT);
    let own_cluster = record.map(|record| record.cluster_id.as_str());
    let record = record.unwrap_or(&default);
    let client = connect
        .client_of(record)?
        .with_timeout(super::CLUSTER_TIMEOUT);
    for (node, (_, status)) in record.nodes.iter().zip(client.status_all().await) {
        let cluster = status.ok().map(|status| status.cluster_id);
        check_node(&mut checks, node, cluster.as_deref(), own_cluster);
    }
    Ok(checks.checks)
}

/// `cluster` is the id of the cluster whose node answers at the address for clients.
fn check_node(
    checks: &mut Checks,
    node: &NodeRecord,
    cluster: Option<&str>,
    own_cluster: Option<&str>,
) {
    let name = format!("node {}", node.id);
    let addresses = [&node.client, &node.peer, &node.http];
    if let Some(cluster) = cluster {
        let found = format!("{}: used by a node of cluster {cluster}", ports(addresses));
        if own_cluster.is_none_or(|own| own == cluster) {
            return checks.ok(&name, found);
        }
        let remedy = "stop that cluster, or start this one with a different --base-port";
        return checks.fail(&name, found, remedy);
    }
    let is_used = |address: &&String| TcpListener::bind(address.as_str()).is_err();
    let used: Vec<_> = addresses.into_iter().filter(is_used).collect();
    if used.is_empty() {
        return checks.ok(&name, format!("{}: free", ports(addresses)));
    }
    let found = format!("{}: used by a different program", ports(used));
    let remedy = "stop that program, or choose other ports with `snakepit cluster up --base-port`";
    checks.fail(&name, found, remedy);
}

/// The ports of these addresses.
fn ports<'a>(addresses: impl IntoIterator<Item = &'a String>) -> String {
    let ports = addresses
        .into_iter()
        .filter_map(|address| address.rsplit(':').next());
    ports.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use snakepit_local::check::Verdict;

    use super::*;

    #[test]
    fn ports_are_free_or_used_by_this_cluster() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut node = Record::new(1, 7001).nodes.remove(0);
        node.client = listener.local_addr().unwrap().to_string();
        node.peer = "127.0.0.1:0".into();
        node.http = "127.0.0.1:0".into();
        let mut checks = Checks::new("ports");
        check_node(&mut checks, &node, None, Some("own"));
        check_node(&mut checks, &node, Some("other"), Some("own"));
        check_node(&mut checks, &node, Some("own"), Some("own"));
        node.client = "127.0.0.1:0".into();
        check_node(&mut checks, &node, None, Some("own"));
        let verdicts: Vec<_> = checks.checks.iter().map(|c| c.verdict).collect();
        use Verdict::{Fail, Ok};
        assert_eq!(verdicts, [Fail, Fail, Ok, Ok]);
    }
}
