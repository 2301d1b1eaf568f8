//! Repairs a node whose state is corrupt. The node records the reason in its data directory, stops, and restarts in the
//! same process. Before rejoining the Raft group, it replaces its state with a healthy node's snapshot. It keeps its
//! Raft log, whose entries are verified separately, and its vote, so that it can't vote twice.

use std::convert::Infallible;
use std::os::unix::process::CommandExt as _;
use std::time::Duration;

use snakepit_config::Settings;
use snakepit_raft::{CopyClient, LocalNode, Stores, wall_clock_ms};
use snakepit_storage::{LogStorage as _, NodeAddress, StateStorage as _};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::ops::health::StartupPhase;
use crate::replica::integrity::HealRecord;
use crate::tasks;

/// The pause between attempts to fetch a snapshot.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait before logging an error. Until then, the other nodes may simply be starting.
const FIRST_REPORT_DELAY: Duration = Duration::from_secs(10);
/// How often to repeat that error.
const REPORT_INTERVAL: Duration = Duration::from_secs(10 * 60);
/// What an operator can do if no other node sends a snapshot.
const HINT: &str = "start all other nodes, and keep this data directory; if they lack its commits or events, either keep \
     those with `snakepit restore --config FILE` from this directory alone, or give them up with `snakepit cluster replace`; if their \
     data is lost or damaged too, restore a backup";

/// How a node continues after [`heal`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HealOutcome {
    /// Join the Raft group: the state was intact or has been replaced.
    Healthy,
    /// Serve only reads: the state is damaged for this reason, and no other node has a copy.
    NoOtherCopy(String),
    /// Stop: shutdown was requested before a snapshot arrived.
    Stopped,
}

/// Replaces the state if the data directory asks for it. Retries until another node sends a snapshot, or until `stop`.
pub async fn heal(
    settings: &Settings,
    local: &LocalNode,
    stores: &Stores,
    phase: &watch::Sender<StartupPhase>,
    stop: &CancellationToken,
) -> anyhow::Result<HealOutcome> {
    let data_dir = &settings.node.data_dir;
    let record = HealRecord::read(data_dir)?;
    if record.reason.is_empty() {
        return Ok(HealOutcome::Healthy);
    }
    let mut others = stores.state.member_addresses()?;
    others.remove(&settings.node.id);
    if others.is_empty() {
        return Ok(HealOutcome::NoOtherCopy(record.reason));
    }
    let reason = record.reason;
    tracing::warn!(
        reason,
        "the state of this node is wrong; replacing it with a snapshot from another node"
    );
    metrics::gauge!("snakepit_out_of_service").set(1.0);
    let detail = format!("{reason}; the state is being replaced with a copy from another node");
    phase.send_replace(StartupPhase::Healing(detail));
    let mut next_report = Instant::now() + FIRST_REPORT_DELAY;
    loop {
        let mut problems = Vec::new();
        for (from, address) in &others {
            match replace_state(local, stores, *from, address).await {
                Ok(()) => {
                    let record = HealRecord {
                        healed_ms: wall_clock_ms(),
                        ..HealRecord::default()
                    };
                    record.write(data_dir)?;
                    metrics::counter!("snakepit_heals_total").increment(1);
                    metrics::gauge!("snakepit_out_of_service").set(0.0);
                    tracing::warn!(from, "replaced the state of this node");
                    return Ok(HealOutcome::Healthy);
                }
                Err(error) => problems.push(format!("node {from}: {error:#}")),
            }
        }
        let problems = problems.join("; ");
        if Instant::now() >= next_report {
            next_report = Instant::now() + REPORT_INTERVAL;
            tracing::error!(
                reason,
                problems,
                "the state of this node is wrong, and no other node sends an intact copy; the node serves no requests and keeps trying; hint: {HINT}"
            );
        }
        phase.send_replace(StartupPhase::Healing(format!(
            "{reason}; no other node sends an intact copy: {problems}; hint: {HINT}"
        )));
        let pause = stop.run_until_cancelled(tokio::time::sleep(RETRY_INTERVAL));
        if pause.await.is_none() {
            return Ok(HealOutcome::Stopped);
        }
    }
}

/// Replaces the state with another node's snapshot, which must cover the entries that were purged from this node's log.
async fn replace_state(
    local: &LocalNode,
    stores: &Stores,
    from: u64,
    address: &NodeAddress,
) -> anyhow::Result<()> {
    let client = CopyClient::new(local, from, address);
    let (purged, _) = stores.log.bounds()?;
    let at_least_index = purged.map_or(0, |id| id.index);
    // The log's commit mark may lag.
    let committed = stores.log.committed()?.max(stores.state.applied()?.last);
    let staging_dir = client
        .pull_snapshot(&stores.state, at_least_index, committed)
        .await?;
    let state = stores.state.clone();
    let replace = move || match state.event_missing_from(&staging_dir) {
        Some(position) => anyhow::bail!(
            "its snapshot lacks event {position}, of which this node may have the only copy"
        ),
        None => Ok(state.replace(&staging_dir)?),
    };
    let snapshot = tasks::spawn_blocking(replace).await??;
    tracing::info!(snapshot = snapshot.id, "installed a snapshot");
    Ok(())
}

/// Restarts the node in this process, with the same arguments. Returns only on failure.
pub fn restart_process() -> anyhow::Result<Infallible> {
    let mut arguments = std::env::args_os();
    let mut command = std::process::Command::new("/proc/self/exe");
    if let Some(name) = arguments.next() {
        command.arg0(name);
    }
    let error = command.args(arguments).exec();
    Err(anyhow::anyhow!(
        "the node cannot restart itself: {error}; hint: start it again"
    ))
}
