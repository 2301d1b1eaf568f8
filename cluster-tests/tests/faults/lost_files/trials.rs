//! Deletes, empties and halves each file and folder of a data directory, and all its WALs. A round damages each of them in each
//! way, and combines that with one of six situations: the nodes are running, stopped or killed, before or after a purge. So
//! `SNAKEPIT_ROUNDS=6` tries all combinations.

#![allow(clippy::print_stdout, reason = "a failed test shows its trial")]

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::json;
use snakepit_client::Commit;
use snakepit_cluster_tests::deadline::TIMEOUT;
use snakepit_cluster_tests::{Cluster, Spec, eventually, seed};
use tempfile::TempDir;

use super::{LOST, below, copy, data_dirs, get, is_wal, restore, set};

const ALL_WALS: &str = "all WALs";
/// The last acknowledged value of `x`.
const LAST: u64 = 9;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Nodes {
    One,
    AllThree,
    /// One of three, while another lags and the leader is down.
    OneOfThree,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum When {
    Running,
    Stopped,
    Killed,
}

#[derive(Clone, Copy, Debug)]
enum Damage {
    Delete,
    Empty,
    Halve,
}

/// A path without its numbers, so that it names the same files on each node and after each start.
fn pattern(data: &Path, path: &Path) -> String {
    let relative = path.strip_prefix(data).unwrap().iter();
    let names = relative.map(|name| name.to_str().unwrap());
    let names = names.enumerate().map(|(depth, name)| match name {
        _ if depth == 1 && path.starts_with(data.join("snapshots")) => "*".into(),
        _ => name.replace(|letter: char| letter.is_ascii_digit(), ""),
    });
    Vec::from_iter(names).join("/")
}

/// Damage all WALs, or one of the files and folders with a pattern.
fn damage(data: &Path, target: &str, damage: Damage, choice: usize) {
    let mut paths = below(data);
    paths.sort();
    paths.retain(|path| pattern(data, path) == target || (target == ALL_WALS && is_wal(path)));
    if target != ALL_WALS && !paths.is_empty() {
        paths = vec![paths.remove(choice % paths.len())];
    }
    for path in paths {
        let files = [below(&path), vec![path.clone()]].concat();
        match damage {
            Damage::Delete => drop(fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path))),
            Damage::Empty => files.iter().for_each(|file| shorten(file, |_| 0)),
            Damage::Halve => files
                .iter()
                .for_each(|file| shorten(file, |bytes| bytes / 2)),
        }
    }
}

fn shorten(path: &Path, to: fn(u64) -> u64) {
    // Folders and sockets can't be opened, and a running node may have deleted the file.
    if let Ok(file) = File::options().write(true).open(path) {
        file.set_len(to(file.metadata().unwrap().len())).unwrap();
    }
}

fn snapshot_bytes(data: &Path) -> u64 {
    let files = below(&data.join("snapshots")).into_iter();
    let files = files.filter(|path| path.is_file());
    files.map(|path| path.metadata().unwrap().len()).sum()
}

struct Bench {
    cluster: Cluster,
    nodes: Nodes,
    /// Copies of the data directories: before a purge, after one, and before the damage.
    copies: TempDir,
}

impl Bench {
    async fn new(nodes: Nodes) -> (Self, BTreeSet<String>) {
        let spec = Spec::nodes(if nodes == Nodes::One { 1 } else { 3 });
        let cluster = Cluster::start(spec.quick_elections().set("raft.log_entries_kept", 0)).await;
        let mut bench = Self {
            cluster,
            nodes,
            copies: tempfile::tempdir().unwrap(),
        };
        bench.cluster.session("s").await;
        set(&bench.cluster.client(), 1).await;
        bench.save_running("whole").await;
        set(&bench.cluster.client(), 2).await;
        bench.cluster.agree().await;
        for id in bench.cluster.ids() {
            bench.cluster.client_of(id).take_snapshot().await.unwrap();
            eventually("the log is purged", || async {
                let purged = bench.cluster.try_status(id).await?.purged_index;
                (purged > 0).then_some(()).ok_or(String::new())
            })
            .await;
        }
        bench.save_running("purged").await;
        let data = bench.cluster.node(1).data();
        let paths = below(&data).into_iter();
        // RocksDB never reads its info logs, and sockets have no content.
        let paths = paths.filter(|path| path.is_dir() || path.is_file());
        let targets = paths.map(|path| pattern(&data, &path));
        let targets = targets.filter(|target| !target.contains("/LOG"));
        (bench, targets.chain([ALL_WALS.into()]).collect())
    }

    fn copy_of(&self, name: &str, id: u64) -> PathBuf {
        self.copies.path().join(format!("{name}-{id}"))
    }

    async fn save_running(&mut self, name: &str) {
        let all = self.cluster.ids();
        self.cluster.agree().await;
        self.kill_all();
        for id in &all {
            copy(&self.cluster.node_ref(*id).data(), &self.copy_of(name, *id));
        }
        self.cluster.restart(&all).await;
    }

    fn kill_all(&mut self) {
        self.cluster.kill(&self.cluster.up());
    }

    fn load(&mut self, name: &str, ids: &[u64]) {
        self.kill_all();
        for id in ids {
            copy(&self.copy_of(name, *id), &self.cluster.node_ref(*id).data());
        }
    }

    /// Start nodes. Returns the error of each one that refuses, once all others have opened their stores.
    async fn start(&mut self, ids: &[u64]) -> Vec<String> {
        let offsets = Vec::from_iter(ids.iter().map(|id| self.cluster.node(*id).log().len()));
        ids.iter().for_each(|id| self.cluster.node(*id).start());
        let (mut refusals, deadline) = (Vec::new(), Instant::now() + TIMEOUT);
        for (id, offset) in ids.iter().zip(offsets) {
            let node = self.cluster.node(*id);
            while node.is_running() && !node.log()[offset..].contains("the node is up") {
                assert!(
                    Instant::now() < deadline,
                    "node {id} neither starts nor refuses"
                );
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            if !node.is_running() {
                assert_eq!(node.join().code(), Some(1));
                refusals.push(node.log()[offset..].to_owned());
            }
        }
        refusals
    }

    async fn assert_complete(&mut self) {
        self.cluster.wait_ready().await;
        for id in self.cluster.up() {
            assert!(get(&self.cluster.client_of(id)).await >= LAST);
        }
        self.cluster.verify().await;
    }

    /// Returns whether a node has refused to start.
    async fn try_out(&mut self, when: When, is_purged: bool, damage: impl Fn(&Path)) -> bool {
        let all = self.cluster.ids();
        self.load(if is_purged { "purged" } else { "whole" }, &all);
        self.cluster.restart(&all).await;
        let leader = self.cluster.leader().await;
        let (mut victims, mut lagging) = (all.clone(), Vec::new());
        if self.nodes == Nodes::OneOfThree {
            victims = self.cluster.others(leader);
            lagging = victims.split_off(1);
            self.cluster.kill(&lagging);
        }
        for value in LAST - 3..=LAST {
            set(&self.cluster.client_of(leader), value).await;
        }
        let dirs = Vec::from_iter(victims.iter().map(|id| self.cluster.node(*id).data()));
        if when == When::Running {
            dirs.iter().for_each(|dir| damage(dir));
            // This leaves a hole in a truncated WAL. It fails if the nodes have stopped by themselves.
            let client = self
                .cluster
                .client_of(leader)
                .with_timeout(Duration::from_secs(1));
            let _ = client
                .commit("s", Commit::default().set("x", &json!(LAST)))
                .await;
        }
        for id in &victims {
            match when {
                When::Killed => self.cluster.node(*id).kill(),
                When::Running | When::Stopped => drop(self.cluster.node(*id).stop()),
            }
        }
        self.kill_all();
        if when != When::Running {
            for (id, dir) in victims.iter().zip(&dirs) {
                copy(dir, &self.copy_of("intact", *id));
                damage(dir);
            }
        }

        let refusals = self.start(&[&victims[..], &lagging].concat()).await;
        for refusal in &refusals {
            assert!(refusal.contains("hint:"), "{refusal}");
        }
        if refusals.is_empty() {
            self.assert_complete().await;
        } else if self.nodes == Nodes::OneOfThree {
            // The intact quorum has all writes, so it can replace the node.
            assert!(refusals[0].contains("cluster replace"), "{refusals:?}");
            self.cluster.node(leader).start();
            self.assert_complete().await;
        } else {
            self.follow_remedy(when, is_purged, &refusals[0]).await;
        }
        !refusals.is_empty()
    }

    /// Move the states aside. That must work, unless the damage has also hit a snapshot that the log needs: a snapshot's
    /// tables are hard links to those of the state.
    async fn rebuild_states(&mut self, is_purged: bool) {
        let (all, mut damaged_snapshots) = (self.cluster.ids(), 0);
        for id in &all {
            let data = self.cluster.node(*id).data();
            let is_damaged = snapshot_bytes(&data) < snapshot_bytes(&self.copy_of("purged", *id));
            damaged_snapshots += usize::from(is_purged && is_damaged);
            copy(&data, &self.copy_of("refused", *id));
            fs::rename(data.join("state"), data.join("state.damaged")).unwrap();
        }
        let refusals = self.start(&all).await;
        assert!(refusals.len() <= damaged_snapshots, "{refusals:?}");
        for refusal in &refusals {
            assert!(refusal.contains("restore a backup"), "{refusal}");
        }
        if refusals.is_empty() {
            self.assert_complete().await;
        }
        self.load("refused", &all);
    }

    /// Follow the remedies for a cluster without an intact quorum.
    async fn follow_remedy(&mut self, when: When, is_purged: bool, refusal: &str) {
        let all = self.cluster.ids();
        self.kill_all();
        if refusal.contains(LOST) {
            match restore(&data_dirs(&self.cluster)).await {
                Ok((restored, result, _)) => {
                    assert_eq!(result["may_lack_writes"], true);
                    // Only a killed node can lose the state's WAL before anything has saved its writes.
                    let value = get(&restored.client()).await;
                    assert!(value == LAST || when == When::Killed, "{value}");
                }
                Err(error) => panic!("{error}"),
            }
        } else if refusal.contains("aside and start the node") {
            self.rebuild_states(is_purged).await;
        } else {
            assert!(refusal.contains("restore a backup"), "{refusal}");
        }
        if when != When::Running {
            // Put the files back, over whatever the refused start has left.
            for id in &all {
                let (from, to) = (self.copy_of("intact", *id), self.cluster.node(*id).data());
                let mut command = std::process::Command::new("cp");
                super::output_of(command.arg("-aT").args([from, to]));
            }
            assert_eq!(self.start(&all).await, [""; 0]);
            self.assert_complete().await;
        }
    }
}

/// Run every `step`th trial of each round, beginning with trial `first`.
async fn run(nodes: Nodes, first: usize, step: usize) {
    let (mut bench, targets) = Bench::new(nodes).await;
    let (seed, mut refusals) = (seed::choose() as usize % 1_000, 0);
    for round in 0..seed::rounds(1) {
        let damages = [Damage::Delete, Damage::Empty, Damage::Halve];
        let trials = targets.iter().flat_map(|it| damages.map(|kind| (it, kind)));
        for (number, (target, kind)) in trials.enumerate().skip(first).step_by(step) {
            // Neighbours in the list differ by more than their damage.
            let situation = seed + round + number + number / 3;
            let when = [When::Running, When::Stopped, When::Killed][situation % 3];
            let is_purged = situation % 6 >= 3 || target.starts_with("snapshots/");
            println!("{kind:?} {target}: {when:?}, purged: {is_purged}");
            let choice = seed + round + number;
            let trial = bench.try_out(when, is_purged, |data| damage(data, target, kind, choice));
            refusals += usize::from(trial.await);
        }
    }
    println!("{refusals} trials ended with a refusal");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn on_one_node() {
    run(Nodes::One, 0, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn on_all_three_nodes_first_half() {
    run(Nodes::AllThree, 0, 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn on_all_three_nodes_second_half() {
    run(Nodes::AllThree, 1, 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn beside_a_lagging_node_first_half() {
    run(Nodes::OneOfThree, 0, 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn beside_a_lagging_node_second_half() {
    run(Nodes::OneOfThree, 1, 2).await;
}
