//! The random life of a cluster. Clients write and submit jobs all the time, while an operator archives, backs up,
//! erases, changes the members, restores and removes history, and while machines fail. After each step, what has reported success must be
//! true, and what has failed must have changed nothing.
//!
//! `SNAKEPIT_ROUNDS` is the number of steps. A life ends at its first violation. To find others, choose among the
//! steps in `steps/mod.rs`: `SNAKEPIT_STEPS=erase,back_up` takes only these, and
//! `SNAKEPIT_STEPS=-erase,-back_up` all others.

mod checks;
mod clients;
mod machines;
mod model;
mod steps;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use snakepit_cluster_tests::settings::quoted;
use snakepit_cluster_tests::{Spec, seed, within};
use tempfile::TempDir;

use self::clients::Clients;
use self::machines::{Machine, Machines};
use self::model::{Backup, KeyCopies, Model, Record, Shared};
use self::steps::{OldNodes, Step, Trouble};

/// Number of steps of a short life.
const STEPS: usize = 20;
/// Time limit for everything that must succeed. Only a hang exceeds it.
const PATIENCE: Duration = Duration::from_secs(180);
/// Additional pause before a request is repeated. It saves processor time.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// Repeat a check until it succeeds.
async fn wait_until<E: Debug>(condition: &str, check: impl AsyncFn() -> Result<(), E>) {
    within(PATIENCE, condition, || async {
        let result = check().await;
        if result.is_err() {
            tokio::time::sleep(RETRY_AFTER).await;
        }
        result
    })
    .await;
}

struct Life {
    random: StdRng,
    // The clients end before their nodes, and the nodes before their folders.
    clients: Clients,
    machines: Machines,
    /// The node id of each member.
    members: BTreeMap<Machine, u64>,
    /// The highest id that a node has had.
    last_id: u64,
    /// Members that do not take part. They are always a minority.
    troubles: BTreeMap<Machine, Trouble>,
    /// What the present cluster must contain.
    model: Shared,
    record: Record,
    /// The backups in the folder, the latest one last.
    backups: Vec<Backup>,
    key_copies: KeyCopies,
    /// The cluster before the last restore.
    old: Option<OldNodes>,
    /// It has the folders for the backup, the copies of keys and the archive.
    dir: TempDir,
}

impl Life {
    async fn begin(seed: u64) -> Self {
        let mut random = seed::random(seed, 0);
        let dir = tempfile::tempdir().unwrap();
        let mut spec = Spec::nodes(machines::COUNT)
            .faulty()
            .workers(1)
            .adapter("lists")
            .set("jobs.node_timeout_ms", 3_000)
            .set("raft.heartbeat_interval_ms", 200)
            .set("raft.election_timeout_min_ms", 500)
            .set("raft.election_timeout_max_ms", 1_000);
        if random.random_bool(0.75) {
            println!("the Raft log is short, so new nodes begin with a snapshot");
            spec = spec.set("raft.snapshot_entries", 100);
            spec = spec.set("raft.log_entries_kept", 10);
        }
        if random.random_bool(0.4) {
            println!("all nodes share the folder for archived events");
            let archive = dir.path().join("archive").display().to_string();
            spec = spec.set("audit.archive_dir", quoted(&archive));
        }
        let mut machines = Machines::new(spec);
        let first = [1, 2, 3];
        machines.found(&first);
        let mut life = Self {
            random,
            clients: Clients::default(),
            machines,
            members: first.map(|machine| (machine, machine)).into(),
            last_id: 3,
            troubles: BTreeMap::new(),
            model: Shared::default(),
            record: Record::default(),
            backups: Vec::new(),
            key_copies: KeyCopies::default(),
            old: None,
            dir,
        };
        life.add_user("operator", "admin");
        let application = life.add_user("application", "client");
        life.open_session("plain", "").await;
        life.create_subjects().await;
        life.clients = Clients::new(&life.machines, &application);
        life.clients.start(&life.model);
        life.hold_jobs().await;
        life.remember_moment().await;
        life
    }

    /// The members that take part.
    fn healthy(&self) -> Vec<Machine> {
        let members = self.members.keys().copied();
        let healthy = members.filter(|machine| !self.troubles.contains_key(machine));
        healthy.collect()
    }

    /// One of these, at random.
    fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items.choose(&mut self.random).unwrap().clone()
    }

    fn chance(&mut self, probability: f64) -> bool {
        self.random.random_bool(probability)
    }

    /// What a node has now, and the position of its last event.
    async fn moment_of(&self, machine: Machine) -> Model {
        let before = self.model.copy();
        let position = self.machines.catch_up(machine).await;
        Model {
            position,
            ..before.until(&self.model.copy())
        }
    }

    /// Remember a moment to which a later step can return.
    async fn remember_moment(&mut self) {
        let moment = self.moment_of(self.healthy()[0]).await;
        self.model.lock().moments.push(Arc::new(moment));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_success_is_false_in_the_life_of_a_cluster() {
    let seed = seed::choose();
    let steps = Step::select(&std::env::var("SNAKEPIT_STEPS").unwrap_or_default());
    let began = Instant::now();
    let mut life = Life::begin(seed).await;
    for number in 1..=seed::rounds(STEPS) as u64 {
        // Some choices depend on timing. With numbers of its own, the next step is still the same.
        life.random = seed::random(seed, number);
        let step = life.choose(&steps);
        let (seconds, members) = (began.elapsed().as_secs(), &life.members);
        println!("step {number} at {seconds} s: {step:?}; nodes by machine: {members:?}");
        life.take(step).await;
        life.check_cluster().await;
        life.remember_moment().await;
    }
    println!("the end, at {} s", began.elapsed().as_secs());
    life.release_jobs().await;
    life.verify().await;
}
