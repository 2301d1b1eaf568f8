//! The machines, and one run of a seed.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::FutureExt as _;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use simulated_raft::simulation::{Bug, Process, is_planted, set_network, sleep, spawn, timeout};
use simulated_raft::{Clocks, Group, Instant, LocalNode, RaftOptions, Role, Runner};
use snakepit_storage::{
    Identity, LogStorage as _, MemoryLogStore, MemoryStateStore, NodeAddress, StateStorage as _,
    VoteRecord,
};

use crate::checks::{Checks, TIME_DIFFERENCE_MAX_MS};
use crate::clients::LARGE_VALUE_BYTES;
use crate::jobs::{self, JobChecks};
use crate::network::{Network, Server};
use crate::{clients, faults, liveness};

/// The initial time of all wall clocks, milliseconds since 1970.
const START_MS: u64 = 1_800_000_000_000;
/// Maximum time until the cluster has recovered from the last fault.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);

const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of the Raft log: a few large values.
const LOG_BYTES_MAX: u64 = 3 * LARGE_VALUE_BYTES as u64;
/// After a restart, a node estimates the size of its log from samples, which may miss some of the large entries.
const LOG_BYTES_ALLOWED: u64 = 4 * LOG_BYTES_MAX;

/// The limit of a machine for messages. Only machines with an odd number propose large values.
fn message_bytes_max(id: u64) -> usize {
    match id % 2 {
        0 => LARGE_VALUE_BYTES / 2,
        _ => RaftOptions::default().message_bytes_max,
    }
}

/// The result of a run. It is the same for the same seed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    pub operations: u64,
    pub jobs: u64,
    pub faults: u64,
    /// Hash of the last event, and the simulated time that has passed.
    pub end: ([u8; 32], Duration),
}

/// The clocks of one machine.
#[derive(Debug)]
pub struct MachineClocks {
    began: Instant,
    /// Time that has passed during outages, besides the simulated time.
    outages_ms: Arc<AtomicU64>,
    /// Difference between the wall clock and the true time.
    pub ahead_ms: AtomicI64,
}

impl MachineClocks {
    /// The true time, milliseconds since 1970.
    pub fn true_ms(&self) -> u64 {
        let passed_ms = u64::try_from(self.began.elapsed().as_millis()).unwrap_or(0);
        START_MS + passed_ms + self.outages_ms.load(Ordering::Relaxed)
    }
}

impl Clocks for MachineClocks {
    fn wall_ms(&self) -> u64 {
        self.true_ms()
            .saturating_add_signed(self.ahead_ms.load(Ordering::Relaxed))
    }

    fn elapsed(&self) -> Duration {
        let outages = Duration::from_millis(self.outages_ms.load(Ordering::Relaxed));
        self.began.elapsed() + outages
    }
}

/// One machine with its disk.
pub struct Machine {
    pub clocks: Arc<MachineClocks>,
    address: String,
    /// Whether its node has stopped because it was removed from the cluster.
    has_left: Arc<AtomicBool>,
    pub identity: Identity,
    pub log: Arc<MemoryLogStore>,
    pub state: Arc<MemoryStateStore>,
    pub running: Option<(Process, Group)>,
    /// That of its last process, in a run with jobs.
    pub runner: Option<Arc<Runner>>,
}

impl Machine {
    pub fn node_address(&self) -> NodeAddress {
        NodeAddress {
            incarnation: self.identity.incarnation.clone(),
            peer: self.address.clone(),
            ..NodeAddress::default()
        }
    }

    /// Size of all entries in the log.
    fn log_bytes(&self) -> u64 {
        let entries = self.log.entries(0..=u64::MAX, usize::MAX);
        let entries = entries.unwrap_or_default().into_iter();
        entries.map(|entry| entry.payload.len() as u64).sum()
    }
}

/// All machines; cheap to clone.
#[derive(Clone)]
pub struct World {
    pub network: Network,
    pub checks: Checks,
    pub has_jobs: bool,
    pub jobs: JobChecks,
    /// The machines whose disks complete no writes.
    pub hung_disks: Arc<Mutex<Vec<u64>>>,
    machines: Arc<Mutex<BTreeMap<u64, Machine>>>,
    random: Arc<Mutex<StdRng>>,
    folder: Arc<tempfile::TempDir>,
    /// Number of disks so far. Each disk gets a new name.
    disks: Arc<AtomicU64>,
    /// The highest id that a machine has had.
    last_id: Arc<AtomicU64>,
    outages_ms: Arc<AtomicU64>,
    began: Instant,
}

pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl World {
    fn new(seed: u64, has_jobs: bool) -> Result<Self, String> {
        let folder = tempfile::tempdir().map_err(|error| error.to_string())?;
        Ok(Self {
            network: Network::new(seed),
            checks: Checks::default(),
            has_jobs,
            jobs: JobChecks::default(),
            hung_disks: Arc::default(),
            machines: Arc::default(),
            random: Arc::new(Mutex::new(StdRng::seed_from_u64(seed))),
            folder: Arc::new(folder),
            disks: Arc::default(),
            last_id: Arc::default(),
            outages_ms: Arc::default(),
            began: Instant::now(),
        })
    }

    pub fn machines(&self) -> MutexGuard<'_, BTreeMap<u64, Machine>> {
        lock(&self.machines)
    }

    /// A random number below a limit.
    pub fn random(&self, below: u64) -> u64 {
        lock(&self.random).random_range(0..below.max(1))
    }

    /// Wait for a random time up to a limit.
    pub async fn pause(&self, max: Duration) {
        let max = u64::try_from(max.as_micros()).unwrap_or(u64::MAX);
        sleep(Duration::from_micros(self.random(max))).await;
    }

    /// The ids of the running machines.
    pub fn running_ids(&self) -> Vec<u64> {
        let machines = self.machines();
        let up = machines
            .iter()
            .filter(|(_, machine)| machine.running.is_some());
        up.map(|(id, _)| *id).collect()
    }

    /// The process of a running machine.
    pub fn process(&self, id: u64) -> Option<Process> {
        let machines = self.machines();
        Some(machines.get(&id)?.running.as_ref()?.0.clone())
    }

    /// Run a function in the process of a machine. Returns `None` if the machine does not respond in time.
    pub async fn call<F>(&self, id: u64, function: impl FnOnce(Group) -> F) -> Option<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        let (process, group) = self.machines().get(&id)?.running.clone()?;
        let output = process.spawn(function(group));
        timeout(CALL_TIMEOUT, output).await.ok()?.ok()
    }

    /// An id that no machine has had, even or odd as another number. This selects the limit of the machine for messages.
    pub fn new_id(&self, like: u64) -> u64 {
        let next = self.last_id.load(Ordering::Relaxed) + 1;
        next + (next + like) % 2
    }

    /// Add a machine with an empty disk.
    pub fn add(&self, id: u64) {
        self.last_id.fetch_max(id, Ordering::Relaxed);
        let disk = self.disks.fetch_add(1, Ordering::Relaxed);
        let folder = self.folder.path().join(format!("{disk}"));
        let clocks = MachineClocks {
            began: self.began,
            outages_ms: self.outages_ms.clone(),
            ahead_ms: AtomicI64::new(0),
        };
        let machine = Machine {
            clocks: Arc::new(clocks),
            address: format!("node-{id}"),
            has_left: Arc::default(),
            identity: Identity {
                configured_id: 0,
                replaced_by: 0,
                format_version: 0,
                cluster_id: "simulated".into(),
                node_id: id,
                created_ms: 0,
                incarnation: format!("disk-{disk}"),
                starts: 0,
                retired: String::new(),
            },
            log: Arc::new(MemoryLogStore::with_disk()),
            state: Arc::new(MemoryStateStore::new(&folder)),
            running: None,
            runner: None,
        };
        self.machines().insert(id, machine);
    }

    /// The address of a machine, and the name of its disk.
    pub fn address(&self, id: u64) -> NodeAddress {
        let machines = self.machines();
        let machine = machines.get(&id);
        machine.map_or_else(NodeAddress::default, Machine::node_address)
    }

    /// Give a machine that is down another address.
    pub fn relocate(&self, id: u64) {
        if let Some(machine) = self.machines().get_mut(&id) {
            machine.address += "+";
        }
    }

    /// Remove the machines whose nodes have left the cluster.
    fn remove_left(&self) {
        let left: Vec<u64> = {
            let machines = self.machines();
            let left = machines
                .iter()
                .filter(|(_, machine)| machine.has_left.load(Ordering::Relaxed));
            left.map(|(id, _)| *id).collect()
        };
        left.into_iter().for_each(|id| self.remove(id));
    }

    /// Start the process of a machine.
    pub async fn start(&self, id: u64) -> Result<(), String> {
        let process = Process::default();
        let (address, has_left, local, log, state, clocks) = {
            let mut machines = self.machines();
            let machine = machines.get_mut(&id).ok_or("there is no such machine")?;
            if let Some(loss) = machine.log.loss()
                && !is_planted(Bug::IgnoreShortenedLog)
            {
                return Err(format!("node {id} refuses its log: {loss}"));
            }
            machine.identity.starts += 1;
            let run = machine.identity.starts;
            let local = LocalNode::with_run(machine.identity.clone(), run);
            (
                machine.address.clone(),
                machine.has_left.clone(),
                local.with_address(machine.node_address()),
                machine.log.clone(),
                machine.state.clone(),
                machine.clocks.clone(),
            )
        };
        let options = RaftOptions {
            snapshot_entries: 100,
            log_entries_kept: 20,
            log_bytes_max: LOG_BYTES_MAX,
            message_bytes_max: message_bytes_max(id),
            proposal_bytes_max: LARGE_VALUE_BYTES / 8,
            ..RaftOptions::default()
        };
        let (disk, world) = (log.clone(), self.clone());
        process.spawn(async move {
            loop {
                world.pause(Duration::from_millis(4)).await;
                if lock(&world.hung_disks).contains(&id) {
                    continue;
                }
                match is_planted(Bug::AcknowledgeEarly) {
                    true => disk.lie(),
                    false => disk.sync(),
                }
            }
        });
        let (world, own) = (self.clone(), process.clone());
        let started = async move {
            let group = Group::start(local, options, log, state.clone(), clocks).await;
            group.map(|group| {
                let has_jobs = world.has_jobs;
                let runner = has_jobs.then(|| jobs::start_runner(world, own, &group, state));
                (group, runner.map(Arc::new))
            })
        };
        let (group, runner) = process
            .spawn(started)
            .await
            .map_err(|error| format!("node {id}: {error}"))?
            .map_err(|error| format!("node {id}: {error}"))?;
        let server = Server {
            node: id,
            process: process.clone(),
            routes: group.services(),
        };
        self.network.serve(&address, server);
        let member = group.clone();
        process.spawn(async move {
            member.removed().await;
            has_left.store(true, Ordering::Relaxed);
        });
        if let Some(machine) = self.machines().get_mut(&id) {
            machine.running = Some((process, group));
            machine.runner = runner;
        }
        Ok(())
    }

    /// Cut the power of a machine. Its disk keeps only synced data.
    pub fn cut_power(&self, id: u64) {
        let sync_first = self.random(2) == 0;
        if let Some(machine) = self.machines().get_mut(&id)
            && let Some((process, _)) = machine.running.take()
        {
            process.kill();
            if sync_first {
                // The state is synced from time to time, but no operation waits for that.
                machine.state.sync();
            }
            machine.log = Arc::new(machine.log.after_power_cut());
            apply_disk_bugs(&machine.log);
            machine.state = Arc::new(machine.state.after_power_cut());
        }
    }

    /// Let a long time pass unless most machines are running.
    pub fn extend_outage(&self, by: Duration) {
        if 2 * self.running_ids().len() <= self.machines().len() {
            let by_ms = u64::try_from(by.as_millis()).unwrap_or(0);
            self.outages_ms.fetch_add(by_ms, Ordering::Relaxed);
        }
    }

    /// The machine that leads in the latest term.
    pub fn leader(&self) -> Option<u64> {
        let machines = self.machines();
        let statuses = machines.values().filter_map(|machine| {
            let (_, group) = machine.running.as_ref()?;
            Some(group.status())
        });
        let leaders = statuses.filter(|status| status.role == Role::Leader);
        let latest = leaders.max_by_key(|status| status.term);
        latest.map(|status| status.node_id)
    }

    /// Replace the state of a machine that is down by that of another one, as a node does if its own state is wrong. The
    /// Raft log stays. Does nothing if the other state lacks purged entries.
    pub fn replace_state(&self, id: u64, from: u64) -> io::Result<()> {
        let machines = self.machines();
        let (Some(machine), Some(source)) = (machines.get(&id), machines.get(&from)) else {
            return Ok(());
        };
        let snapshot = source.state.build_snapshot()?;
        let (purged, _) = machine.log.bounds()?;
        if snapshot.state.last < purged {
            return Ok(());
        }
        let staging = machine.state.staging(&snapshot.id)?;
        for file in std::fs::read_dir(&snapshot.path)? {
            let file = file?;
            std::fs::copy(file.path(), staging.join(file.file_name()))?;
        }
        machine.state.install_snapshot(&staging).map(drop)
    }

    /// Remove a machine and its disk.
    pub fn remove(&self, id: u64) {
        self.cut_power(id);
        self.machines().remove(&id);
    }

    /// Wait until a condition is true.
    pub async fn eventually(&self, what: &str, holds: impl Fn() -> bool) -> Result<(), String> {
        let began = Instant::now();
        while !holds() {
            self.checks.result()?;
            if began.elapsed() > RECOVERY_TIMEOUT {
                return Err(format!(
                    "timeout, still waiting until {what}; {}",
                    self.describe()
                ));
            }
            sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }

    /// The status of all machines, for error messages.
    pub fn describe(&self) -> String {
        let machines = self.machines();
        let statuses = machines.iter().map(|(id, machine)| match &machine.running {
            Some((_, group)) => {
                let status = group.status();
                format!(
                    "node {id}: {} of term {}, leader {:?}, log {:?} ({} bytes), applied {:?}, snapshot {:?}, voters {:?}",
                    status.role.name(),
                    status.term,
                    status.leader,
                    status.last_log,
                    machine.log_bytes(),
                    status.applied,
                    status.snapshot,
                    status.voter_sets
                )
            }
            None => format!("node {id}: down"),
        });
        statuses.collect::<Vec<_>>().join("; ")
    }

    /// Whether the leader's time is correct.
    fn is_time_correct(&self) -> bool {
        self.machines().values().any(|machine| {
            let Some((_, group)) = &machine.running else {
                return false;
            };
            let difference_ms = group.now_ms().abs_diff(machine.clocks.true_ms());
            group.status().role == Role::Leader
                && difference_ms <= TIME_DIFFERENCE_MAX_MS.unsigned_abs()
        })
    }

    /// Whether no machine has a larger Raft log than allowed.
    fn are_logs_short(&self) -> bool {
        let machines = self.machines();
        machines
            .values()
            .all(|machine| machine.log_bytes() <= LOG_BYTES_ALLOWED)
    }

    /// Whether all machines are running and have applied the same entries.
    pub fn is_consistent(&self) -> bool {
        let machines = self.machines();
        let mut heads = machines.values().map(|machine| {
            let has_leader = machine
                .running
                .as_ref()
                .is_some_and(|(_, group)| group.status().leader.is_some());
            has_leader.then(|| machine.state.head())
        });
        let first = heads.next().flatten();
        first.is_some() && heads.all(|head| head == first)
    }
}

/// Remove data from a disk that the enabled known bug loses in a power cut.
fn apply_disk_bugs(log: &MemoryLogStore) {
    if is_planted(Bug::ForgetVote) {
        let _ = log.save_vote(VoteRecord::default(), Box::new(|_| ()));
    }
    if is_planted(Bug::LoseSynced)
        && let Ok((Some(purged), Some(last))) = log.bounds()
        && last.index > purged.index + 1
        && let Ok(entries) = log.entries(last.index - 1..=last.index - 1, 0)
    {
        let before = entries.first().map(|entry| entry.id);
        let _ = log.truncate_after(before, Box::new(|_| ()));
    }
    log.sync();
}

/// Start a cluster of three machines.
pub async fn start_cluster(seed: u64, has_jobs: bool) -> Result<World, String> {
    let world = World::new(seed, has_jobs)?;
    set_network(Some(Arc::new(world.network.clone())));
    for id in 1..=3 {
        world.add(id);
        world.start(id).await?;
    }
    let members = (1..=3).map(|id| (id, world.address(id))).collect();
    let result = world.call(1, |group| async move { group.initialize(members).await });
    let result = result.await.ok_or("node 1 does not respond")?;
    result.map_err(|error| error.to_string())?;
    Ok(world)
}

/// Run only the liveness check of a seed, always with jobs.
pub async fn run_liveness(seed: u64) -> Result<Report, String> {
    let world = start_cluster(seed, true).await?;
    spawn(world.clone().run_checks());
    liveness::check(&world, seed).await?;
    world
        .eventually("all machines agree", || world.is_consistent())
        .await?;
    world.checks.result()?;
    let state = world.machines()[&1].state.clone();
    Ok(Report {
        operations: world.checks.operations(),
        jobs: world.jobs.check_log(&state)?,
        faults: 1,
        end: (state.head().chain_head, world.began.elapsed()),
    })
}

/// Run one seed to its end.
pub async fn run(seed: u64) -> Result<Report, String> {
    let world = start_cluster(seed, jobs::is_in_seed(seed)).await?;
    spawn(world.clone().run_checks());
    clients::create_registers(&world).await?;
    liveness::check(&world, seed).await?;
    let job_client = match world.has_jobs {
        true => Some(jobs::Client::start(&world).await?),
        false => None,
    };
    let clients = clients::start(&world);
    let faults = faults::run(&world, clients).await?;
    let jobs = match job_client {
        Some(client) => client.finish(&world).await?,
        None => 0,
    };
    world
        .eventually("all machines agree", || world.is_consistent())
        .await?;
    world
        .eventually("the cluster's time is correct", || world.is_time_correct())
        .await?;
    for number in 0..=LOG_BYTES_ALLOWED / LARGE_VALUE_BYTES as u64 {
        clients::write_large_value(&world, number).await?;
    }
    world
        .eventually("all logs are short", || world.are_logs_short())
        .await?;
    clients::check_registers(&world).await?;
    world.checks.result()?;
    let head = world
        .machines()
        .values()
        .next()
        .map(|machine| machine.state.head());
    Ok(Report {
        operations: world.checks.operations(),
        jobs,
        faults,
        end: (head.unwrap_or_default().chain_head, world.began.elapsed()),
    })
}

impl World {
    /// Check all machines continuously.
    async fn run_checks(self) {
        loop {
            {
                let machines = self.machines();
                for (id, machine) in machines.iter() {
                    if let Some((_, group)) = &machine.running {
                        let ahead_ms = group.now_ms() as i64 - machine.clocks.true_ms() as i64;
                        self.checks
                            .check_node(*id, &group.status(), &machine.state, ahead_ms);
                        if let Some(conflict) = group.diverged().now_or_never() {
                            self.checks.violate(conflict);
                        }
                    }
                }
            }
            self.remove_left();
            sleep(Duration::from_millis(10)).await;
        }
    }
}
