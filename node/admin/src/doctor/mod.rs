//! Checks an installation, and says how to correct problems. Each group of checks has its own file.

mod cluster;
mod disk;
mod failures;
mod jobs;
mod losses;
mod machine;
mod packages;
mod ports;
mod questions;
mod schedules;
mod tools;
mod workers;

use std::time::Duration;

use snakepit_client::Client;
use snakepit_local::check::Check;
use snakepit_local::{ADAPTER, Layout, NodeRecord, Record, python};
use snakepit_report::Result;

use crate::Connect;

/// Time limit for requests to the cluster. It is short, because the cluster may be down.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(3);

/// What to check.
#[derive(Debug)]
pub struct Doctor {
    /// The interpreter of workers; `None` for that of the local cluster, or the default.
    pub python: Option<String>,
    /// Their adapter; `None` for that of the local cluster, or the default.
    pub adapter: Option<String>,
    /// Maximum time to import the adapter.
    pub adapter_timeout: Duration,
    /// Whether the user has named the endpoints of the cluster.
    pub are_named: bool,
}

impl Doctor {
    /// Check this machine, the directory of a local cluster, and the cluster of `client` with its recorded nodes.
    pub async fn checks(
        self,
        connect: &impl Connect,
        layout: &Layout,
        client: Client,
        known: &[NodeRecord],
    ) -> Result<Vec<Check>> {
        let record = Record::find(layout)?;
        let pool = record.as_ref().and_then(|record| record.pool.clone());
        let (python, adapter) = pool.map(|pool| (pool.python, pool.adapter)).unzip();
        let python = self.python.or(python).unwrap_or_else(python::default);
        let adapter = self.adapter.or(adapter).unwrap_or_else(|| ADAPTER.into());
        // Run the groups one after the other: the checks of the disk would slow down a running cluster.
        let mut checks = python::checks(&python, &adapter, self.adapter_timeout).await;
        checks.extend(machine::checks());
        checks.extend(disk::checks(layout));
        checks.extend(losses::of_stopped_nodes(layout, record.as_ref()));
        checks.extend(ports::checks(connect, record.as_ref()).await?);
        checks.extend(cluster::checks(client, known, self.are_named).await);
        Ok(checks)
    }
}
