//! Starts and stops a node. It binds its addresses, opens its stores, joins the Raft group and serves requests, and
//! shuts down in the reverse order.
//!
//! `servers` has the gRPC servers, `bootstrap` and `departure` cover entering and leaving a cluster, `heal` replaces
//! corrupt state, `log_files` keeps the Raft log on disk, and `drain` lets running work finish.

mod bootstrap;
mod departure;
mod drain;

mod heal;
mod idle;
mod job_index;
mod log_files;

mod servers;

use std::fmt::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::{FutureExt as _, TryFutureExt as _};
use snakepit_config::{Flags, Settings, environment};
use snakepit_evidence::checkpoint::SigningKey;
use snakepit_keys::KeyStore;
use snakepit_pool::Pools;
use snakepit_raft::{
    Group, LocalNode, MovedCopy, PEER_MESSAGE_BYTES_MAX, RaftOptions, Stores, SystemClocks, copies,
    moved_copy,
};
use snakepit_report::terminal::{Keep, Stream};
use snakepit_storage::identity::{DataDir, DataLock, link_archive};
use snakepit_storage::{Identity, LogStore, StateStore, loss};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use self::departure::{
    adopt_assigned_id, retire, retire_diverged, wait_for_dismissal, wait_for_removal,
};
use self::heal::HealOutcome;
use self::servers::{WorkerSockets, serve_clients, serve_peers, serve_workers};
use crate::gate::MetricsGate;
use crate::listen::{Certificates, Listeners, REQUESTS_GRACE};
use crate::ops::health::{ProcessChecks, Readiness, StartupPhase};
use crate::peers::Peers;
use crate::replica::{DiskSpace, Replica, disk_full_error, integrity, monitor};
use crate::services::Node;
use crate::system::{hardware, open_files, signals};
use crate::{ops, runner, tasks, telemetry, web};

/// How long each part of the node gets to stop, once the workers have stopped.
const STOP_STEP_TIMEOUT: Duration = Duration::from_secs(2);
/// An upper bound on the size of a peer message without its log entries.
const PEER_MESSAGE_OVERHEAD_BYTES: usize = 512 << 10;

/// Runs a node until SIGTERM or SIGINT. A second signal exits immediately.
///
/// An `async fn` is compiled into the crate that awaits it, at that crate's optimisation level. Boxing keeps the node's code here.
#[inline(never)]
pub fn node(flags: Flags) -> Pin<Box<dyn Future<Output = anyhow::Result<()>>>> {
    Box::pin(run_until_signal(flags))
}

async fn run_until_signal(flags: Flags) -> anyhow::Result<()> {
    let mut settings = Settings::load(&flags, environment())?;
    if flags.print_config {
        return print_settings(&settings).await;
    }
    telemetry::init_log(&settings.log, node_id(&settings))?;
    for warning in &settings.warnings {
        tracing::warn!("{warning}");
    }
    let stop = CancellationToken::new();
    if let Err(error) = signals::handle(stop.clone()) {
        tracing::error!(%error, "cannot handle signals; the node stops only when it is killed");
    }
    open_files::limit_connections(&mut settings, open_files::raise_limit());
    match run(settings, stop).await? {
        StopReason::Requested => Ok(()),
        StopReason::NeedsHealing | StopReason::NewId => match heal::restart_process()? {},
    }
}

/// Prints the settings as a settings file, with this machine's labels as comments.
async fn print_settings(settings: &Settings) -> anyhow::Result<()> {
    let mut text = settings.render()?;
    text += "\n# labels of this node, with those of its machine\n";
    for (label, value) in hardware::labels(&settings.node).await {
        let _ = writeln!(text, "# {label} = {value:?}");
    }
    Stream::Output.write(&text, Keep::Lines)?;
    Ok(())
}

/// Why a node stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// It was asked to stop, or was removed from its cluster.
    Requested,
    /// Its state is corrupt, and will be replaced on the next start.
    NeedsHealing,
    /// A cluster assigned the empty node a different id, which applies from the next start.
    NewId,
}

/// The id that a node runs with. The one in the data directory wins, because a cluster may have assigned it.
fn node_id(settings: &Settings) -> u64 {
    let identity = Identity::read(&settings.node.data_dir).ok().flatten();
    identity.map_or(settings.node.id.max(1), |identity| identity.node_id)
}

/// Loads the key that signs checkpoints, if one is configured.
fn signing_key(settings: &Settings) -> anyhow::Result<Option<SigningKey>> {
    let path = &settings.audit.signing_key;
    if path.as_os_str().is_empty() {
        anyhow::ensure!(
            settings.audit.checkpoint_dir.as_os_str().is_empty(),
            "audit.checkpoint_dir needs audit.signing_key; hint: create a key with `snakepit log keygen`"
        );
        return Ok(None);
    }
    let key = SigningKey::load(path).map_err(|error| {
        anyhow::anyhow!(
            "audit.signing_key = {} cannot be used: {error}; hint: create a key with `snakepit log keygen`",
            path.display()
        )
    })?;
    Ok(Some(key))
}

/// Runs a node until `stop_request` is cancelled.
pub async fn run(
    mut settings: Settings,
    stop_request: CancellationToken,
) -> anyhow::Result<StopReason> {
    // `stop_request` starts the shutdown, while `stop` ends the client servers and background tasks. During a long
    // drain, `stop` is cancelled much later.
    let stop = CancellationToken::new();
    let metrics = telemetry::Metrics::install()?;
    // Bind first, so that nothing has been changed if a port is in use.
    let certificates = Certificates::load(&settings)?;
    let listeners = Listeners::bind(&settings, certificates.as_ref()).await?;
    if let Some(web) = &listeners.web {
        // The system may have picked the port.
        settings.listen.web = web.address()?.to_string();
    }
    tasks::spawn_until(&stop, metrics.clone().upkeep());
    let settings_copy = settings.clone();
    let configured_id = settings.node.id;
    settings.node.id = node_id(&settings);
    settings.has_no_id = configured_id == 0 && settings.node.id == 1;
    let traces = telemetry::init_traces(&settings)?;
    let signing_key = signing_key(&settings)?;
    let open_task = tasks::spawn_blocking(move || open_data_dir(&settings_copy));
    settings.node.labels = hardware::labels(&settings.node).await;
    let (lock, identity, stores) = open_task.await??;
    let security = certificates
        .as_ref()
        .map(|certificates| certificates.security(settings.node.insecure));
    let address = settings.address(&identity.incarnation);
    let ignored_rank = identity.replaced_by;
    let local = LocalNode::new(identity)
        .with_address(address)
        .with_automatic_join(!settings.node.join.trim().is_empty())
        .with_security(security.unwrap_or_default());
    // The operations, peer and worker servers stop last, because running requests need them.
    let late_stop = CancellationToken::new();
    let mut servers = JoinSet::new();
    let phase = Arc::new(watch::Sender::new(StartupPhase::Starting));
    let checks = ProcessChecks {
        phase: phase.clone(),
        certificates,
    };
    let metrics_gate = MetricsGate::default();
    let http = ops::serve(
        listeners.http,
        Arc::new(checks),
        metrics,
        metrics_gate.clone(),
        late_stop.clone(),
    );
    servers.spawn(http.err_into().boxed());
    match moved_copy(&local, &stores.log, &stores.state).await? {
        None => {}
        Some(MovedCopy::Old(reason)) => return Err(retire(&settings, &reason)),
        Some(MovedCopy::Second(address)) => anyhow::bail!(
            "node {} is already running at {address}, and {} is a copy of its data directory; hint: a new node needs \
             an empty directory",
            local.id(),
            settings.node.data_dir.display()
        ),
    }
    let heal_outcome = heal::heal(&settings, &local, &stores, &phase, &stop_request).await?;
    if heal_outcome == HealOutcome::Stopped {
        return Ok(StopReason::Requested);
    }
    let options = raft_options(&settings);
    let (log, state) = (stores.log.clone(), stores.state.clone());
    let group = Group::start(local, options, log, state, Arc::new(SystemClocks)).await?;
    let copies = copies(&group, &stores);
    let socket = snakepit_pool::socket_path(&settings.node.data_dir)?;
    let workers = WorkerSockets::listen(&socket)?;
    let pools = Pools::start(Vec::new(), settings.node.id, socket)?;
    pools.set_client_address(listeners.client.address()?);
    let keys = Arc::new(KeyStore::open(&settings.node.data_dir)?);
    let peers = Peers::start(&group, PEER_MESSAGE_BYTES_MAX, &stop);
    let state = stores.state.clone();
    let replica = Replica::new(settings, group, state, keys, signing_key, peers.clone());
    let node = Node::new(replica.clone(), pools, peers);
    node.cluster_pools.apply().await?;
    if let HealOutcome::NoOtherCopy(reason) = &heal_outcome {
        replica.set_read_only(reason);
    }
    let data_dir = std::path::absolute(&node.replica.settings.node.data_dir)?;
    tracing::info!(cluster = node.replica.settings.node.cluster_id, data = %data_dir.display(), "the node is up");

    let peer_server = serve_peers(node.clone(), copies, listeners.peer, late_stop.clone());
    servers.spawn(peer_server.boxed());
    servers.spawn(serve_workers(node.clone(), workers, late_stop.clone()).boxed());
    // A node that was replaced or removed while it was down must not answer any client.
    let dismissal = replica.group.dismissal(ignored_rank).await;
    let users = node.users.clone();
    users.start(&stop);
    metrics_gate.enable_tokens(users.clone());
    if let Some(listener) = listeners.web.filter(|_| dismissal.is_none()) {
        let address = listeners.client.address()?;
        let server = web::serve(node.clone(), address, users.clone(), listener, stop.clone());
        servers.spawn(server.boxed());
    }
    if dismissal.is_none() {
        phase.send_replace(StartupPhase::Up(Readiness(node.clone())));
        servers.spawn(serve_clients(node.clone(), users, listeners.client, stop.clone()).boxed());
    }
    start_background_tasks(&node, stores.log.clone(), &stop);
    let uploads = tasks::spawn(node.uploads.clone().run());
    let start_jobs = || runner::start(node.transactions.clone(), node.job_items.clone(), &stop);
    let jobs = dismissal.is_none().then(start_jobs);
    let guard = node.replica.group.guard();
    let journal_stop = CancellationToken::new();
    let journal = node.dispatcher.journal.clone();
    let journal_writer = tasks::spawn(journal.run_record_writer(journal_stop.clone()));

    // Everything that can end the node other than a stop request.
    let mut failure = Box::pin(async {
        tokio::select! {
            biased;
            result = wait_for_dismissal(&node, ignored_rank, dismissal) => result,
            id = guard.given_id() => adopt_assigned_id(&node, id, configured_id),
            reason = node.replica.until_disk_is_full() => Err(reason),
            error = log_files::watch_wal(stores.log.clone(), &node) => Err(error),
            conflict = node.replica.group.diverged() => Err(retire_diverged(&node.replica.settings, &conflict)),
            reason = guard.outdated() => Err(retire(&node.replica.settings, &reason)),
            result = wait_for_removal(&node) => result,
            () = node.replica.integrity.heal_requested() => Ok(StopReason::NeedsHealing),
            reason = node.replica.group.failed() => Err(anyhow::anyhow!("raft has stopped: {reason}; hint: see the earlier log records")),
            Some(result) = servers.join_next() => Err(match result {
                Ok(Ok(())) => anyhow::anyhow!("a server stopped unexpectedly"),
                Ok(Err(error)) => error,
                Err(error) => error.into(),
            }),
        }
    });
    let (result, grace) = tokio::select! {
        biased;
        () = stop_request.cancelled() => (Ok(StopReason::Requested), node.pools.stop_grace()),
        // `failure` has completed and must not be polled again. `drain` only polls it for longer grace periods.
        result = &mut failure => (result, REQUESTS_GRACE),
    };
    stop_request.cancel();
    tracing::info!("the node is stopping");
    let releases = &node.cluster_pools.releases;
    releases.is_stopping.store(true, Ordering::Relaxed);
    drain::drain(&node, jobs.as_ref(), grace, &stop, failure).await;
    // Open watches would delay the servers' shutdown. Their clients resume on other nodes.
    node.end_watches();
    journal_stop.cancel();
    // Without a quorum, the last call records can't be written.
    wait_for_stop("call journal writer", journal_writer).await;
    snakepit_pool::events::close();
    node.uploads.finish(uploads).await;
    wait_for_stop("Raft group", node.replica.group.stop()).await;
    log_files::flush(stores.log.clone()).await;
    late_stop.cancel();
    wait_for_stop("servers", servers.join_all()).await;
    if let Some(traces) = traces {
        wait_for_stop("trace exporter", traces.stop()).await;
    }
    telemetry::access::report_suppressed();
    tracing::info!("the node has stopped");
    // Keep the data directory locked until now.
    drop(lock);
    result
}

/// Starts the tasks that run until `stop`, and that shutdown doesn't wait for.
fn start_background_tasks(node: &Arc<Node>, log: Arc<LogStore>, stop: &CancellationToken) {
    let replica = &node.replica;
    tasks::spawn_until(stop, bootstrap::bootstrap_configured_cluster(node.clone()));
    tasks::spawn_until(stop, bootstrap::join_configured_cluster(node.clone()));
    tasks::spawn(monitor::run(replica.clone(), stop.clone()));
    tasks::spawn_until(stop, idle::release_memory(replica.clone(), log));
    tasks::spawn_until(stop, job_index::maintain(replica.clone()));
    tasks::spawn_until(stop, node.capacity.clone().run());
    node.cluster_pools.start(stop);
    node.dispatcher.start(stop);
    tasks::spawn(integrity::run(replica.clone(), stop.clone()));
    tasks::spawn(node.archive.clone().run_archiver(stop.clone()));
    tasks::spawn_until(stop, node.backups.clone().run());
    tasks::spawn_until(stop, crate::retention::save_checkpoints(replica.clone()));
    tasks::spawn(node.history_pruner.clone().run(stop.clone()));
    tasks::spawn(node.subjects.clone().run_key_sync(stop.clone()));
    tasks::spawn_until(stop, node.clone().sample_activity());
}

/// Waits for a part of the node to stop, but moves on after a timeout, since the process is about to exit.
async fn wait_for_stop<T>(part: &str, work: impl Future<Output = T>) {
    if tokio::time::timeout(STOP_STEP_TIMEOUT, work).await.is_err() {
        tracing::warn!(
            part,
            "did not stop within {STOP_STEP_TIMEOUT:?}; continuing without it"
        );
    }
}

/// Locks the data directory and opens both stores.
fn open_data_dir(settings: &Settings) -> anyhow::Result<(DataLock, Identity, Stores)> {
    let dir = &settings.node.data_dir;
    let lock = DataLock::acquire(dir)?;
    loss::check_before_start(dir)?;
    let reserve_bytes = settings.limits.disk_reserve_bytes;
    // On a full disk, delete unfinished archive segments to make space. Skip this if the archive is on another disk: it
    // would free nothing here, and other nodes may be writing to that archive.
    let device_of = |path: &Path| std::fs::metadata(path).map(|it| it.dev()).ok();
    let is_archive_on_other_disk =
        device_of(&settings.audit.archive_dir).is_some_and(|it| Some(it) != device_of(dir));
    if DiskSpace::measure(dir, reserve_bytes).0 == DiskSpace::Critical && !is_archive_on_other_disk
    {
        StateStore::delete_unfinished_segments(dir)?;
    }
    if let (DiskSpace::Critical, free_bytes) = DiskSpace::measure(dir, reserve_bytes) {
        return Err(disk_full_error(dir, free_bytes));
    }
    let identity =
        Identity::open_or_create(dir, settings.node.id, Some(&settings.node.cluster_id))?;
    warn_about_old_segments(settings);
    link_archive(dir, &settings.audit.archive_dir)?;
    let cache_bytes = settings.limits.block_cache_bytes;
    let stores = Stores {
        log: Arc::new(LogStore::open(dir)?),
        state: Arc::new(StateStore::open_with_cache(dir, cache_bytes)?),
    };
    stores
        .state
        .keep_free(DiskSpace::min_free_bytes(reserve_bytes));
    let opener = snakepit_bucket::opener();
    stores.state.connect_archive(&settings.archive.url, opener);
    Ok((lock, identity, stores))
}

/// A new node can't know yet whether the segments in its archive have history that its cluster has removed.
fn warn_about_old_segments(settings: &Settings) {
    let folder = &settings.audit.archive_dir;
    let mut files = std::fs::read_dir(folder).into_iter().flatten().flatten();
    if !DataDir::new(&settings.node.data_dir).archive().exists()
        && files.any(|file| file.path().extension().is_some_and(|it| it == "segment"))
    {
        tracing::warn!(
            folder = %folder.display(),
            "audit.archive_dir has events from before this node's data directory; hint: if history was removed since, they still \
             contain it, so delete them with the other old copies"
        );
    }
}

fn raft_options(settings: &Settings) -> RaftOptions {
    let raft = &settings.raft;
    RaftOptions {
        heartbeat_interval_ms: raft.heartbeat_interval_ms,
        election_timeout_min_ms: raft.election_timeout_min_ms,
        election_timeout_max_ms: raft.election_timeout_max_ms,
        snapshot_entries: raft.snapshot_entries,
        log_entries_kept: raft.log_entries_kept,
        log_bytes_max: raft.log_bytes_max,
        append_bytes_max: raft.append_bytes_max,
        proposal_commands_max: raft.proposal_commands_max,
        proposal_bytes_max: raft.proposal_bytes_max,
        proposals_in_flight_max: raft.proposals_in_flight_max,
        propose_queue_max: raft.propose_queue_max,
        propose_queue_bytes_max: raft.propose_queue_bytes_max,
        reads_with_votes: raft.reads_with_votes,
        skip_entry: raft.skip_entry,
        machine_version_max: u32::try_from(raft.machine_version_max).unwrap_or(u32::MAX),
        apply_lag_max: Duration::from_millis(raft.apply_lag_max_ms),
        // A client's largest request becomes one log entry, which must fit into a peer message along with other
        // entries.
        message_bytes_max: settings.limits.message_bytes_max
            + raft.append_bytes_max
            + PEER_MESSAGE_OVERHEAD_BYTES,
        limits: settings.limits.machine_limits(),
    }
}
