//! Steps that give up the cluster and restore it, and that let its old nodes return.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use rand::RngExt as _;
use rand::seq::SliceRandom as _;
use snakepit_client::Commit;

use crate::life::Life;
use crate::life::machines::{Machine, text};
use crate::life::model::Model;

/// A restore goes back by at most this number of steps, so that the life also moves on.
const STEPS_BACK: usize = 12;
/// A time after the last event.
const FUTURE: &str = "2100-01-01T00:00:00Z";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// The folder of the backup.
    Backup,
    /// A manifest in it that is not the latest.
    EarlierManifest,
    /// The data directories of most members.
    Majority,
    /// The data directory of one member. If one is behind, it is this one.
    Minority,
}

/// The nodes of a cluster that a restore has replaced.
pub struct OldNodes {
    /// The machines of all its members.
    members: Vec<Machine>,
    /// Those that still have their data.
    pub left: Vec<Machine>,
    /// The latest manifest when it was replaced.
    last_backup: Option<PathBuf>,
}

/// The arguments of a restore, and what its source contains.
struct Plan {
    words: Vec<String>,
    /// The moment that is restored.
    moment: Model,
    end: Model,
    /// The ids of the keys in the source.
    keys: BTreeSet<String>,
}

impl Life {
    pub async fn restore(&mut self, source: Source) {
        let directories = self.disaster().await;
        self.restore_after(directories, source, &[]).await;
    }

    /// Restore the stopped cluster. With the options of a `removal`, this doesn't go back in time.
    pub(super) async fn restore_after(
        &mut self,
        directories: BTreeMap<Machine, (Model, bool)>,
        source: Source,
        removal: &[&str],
    ) {
        let members = Vec::from_iter(directories.keys().copied());
        let mut plan = match source {
            Source::Backup | Source::EarlierManifest => self.plan_with_backup(source),
            Source::Majority | Source::Minority => self.plan_with_directories(source, directories),
        };
        let has_moments = source != Source::EarlierManifest && !plan.end.moments.is_empty();
        let goes_back = has_moments && removal.is_empty() && self.chance(0.5);
        if !removal.is_empty() {
            plan.words.extend(removal.iter().map(|word| (*word).into()));
            // Their states are partial now.
            plan.moment.moments.clear();
        } else if goes_back {
            let recent = plan.end.moments.iter().rev().take(STEPS_BACK);
            plan.moment = self.pick(&Vec::from_iter(recent)).as_ref().clone();
            plan.words
                .extend(["--at".into(), plan.moment.position.to_string()]);
        } else if matches!(source, Source::Majority | Source::Minority) && self.chance(0.5) {
            plan.words.extend(["--at".into(), FUTURE.into()]);
        }
        let with_keys = self.key_copies.exists && self.chance(0.75);
        if with_keys {
            plan.words
                .extend(["--keys".into(), text(&self.key_folder())]);
        }

        let (machine, id) = match self.chance(0.5) {
            true => self.pick(&Vec::from_iter(self.members.clone())),
            false => (self.free_machines(1)[0], self.new_id()),
        };
        println!("    as node {id} on machine {machine}");
        let (data, moved) = (self.machines.data(machine), self.dir.path().join("old"));
        if members.contains(&machine) {
            fs::rename(&data, &moved).unwrap();
            let word = plan.words.iter_mut().find(|word| **word == text(&data));
            word.into_iter().for_each(|word| *word = text(&moved));
        }
        self.machines.install(machine, id);
        plan.words
            .extend(["--config".into(), self.machines.settings(machine)]);
        let words = ["restore"]
            .into_iter()
            .chain(plan.words.iter().map(String::as_str));
        let outcome = self.machines.run(&[], &Vec::from_iter(words));
        assert!(outcome.has_restored(), "{}", outcome.notes);
        let restored = outcome.json;
        let _ = fs::remove_dir_all(moved);
        let warns = restored["may_lack_writes"] == true;
        match source {
            Source::Majority => {
                assert!(!warns, "a complete restore says that writes may be missing")
            }
            _ => assert!(
                warns || goes_back,
                "a restore from a minority or a backup does not say that writes may be missing"
            ),
        }

        let copies = with_keys.then_some(&self.key_copies);
        *self.model.lock() = plan.moment.restored(&plan.end, plan.keys, copies);
        self.members = [(machine, id)].into();
        self.old = Some(OldNodes {
            left: Vec::from_iter(members.iter().copied().filter(|old| *old != machine)),
            members,
            last_backup: self.backups.last().map(|backup| backup.manifest.clone()),
        });
        self.machines.start(machine);
        let check = self.check(machine, "the restored cluster");
        check.accept_other_erasures().await;
        check.everything().await;
        let events = restored["events"].as_u64().unwrap();
        self.resume_restored_jobs(machine, events).await;
        self.clients.start(&self.model);
    }

    /// Kill all nodes while the clients write. Returns what the directory of each member has, and whether it is behind.
    pub(super) async fn disaster(&mut self) -> BTreeMap<Machine, (Model, bool)> {
        let mut directories = BTreeMap::new();
        for machine in self.members.keys() {
            let directory = match self.troubles.get(machine) {
                Some(trouble) => (trouble.model.clone(), true),
                None => (self.complete_moment_of(*machine).await, false),
            };
            directories.insert(*machine, directory);
        }
        self.kill_all();
        self.clients.stop().await;
        self.old = None;
        directories
    }

    fn plan_with_backup(&mut self, source: Source) -> Plan {
        let latest = self.backups.len() - 1;
        let (index, path) = match source {
            Source::EarlierManifest => {
                let index = self.random.random_range(latest.saturating_sub(3)..latest);
                (index, self.backups[index].manifest.clone())
            }
            _ => (latest, self.backup_folder()),
        };
        Plan {
            words: vec![text(&path)],
            moment: self.backups[index].model.clone(),
            end: self.backups[latest].model.clone(),
            keys: BTreeSet::new(),
        }
    }

    fn plan_with_directories(
        &mut self,
        source: Source,
        directories: BTreeMap<Machine, (Model, bool)>,
    ) -> Plan {
        let mut machines = Vec::from_iter(directories.keys().copied());
        machines.shuffle(&mut self.random);
        let mut end = self.model.copy();
        if source == Source::Minority {
            machines.sort_by_key(|machine| !directories[machine].1);
            machines.truncate(1);
            end = directories[&machines[0]].0.clone().until(&end);
        } else {
            let count = machines.len();
            machines.truncate(self.random.random_range(count / 2 + 1..=count));
        }
        let paths = machines
            .iter()
            .map(|machine| text(&self.machines.data(*machine)));
        Plan {
            words: paths.collect(),
            moment: end.clone(),
            keys: end.key_ids(),
            end,
        }
    }

    pub fn has_old_nodes(&self) -> bool {
        self.old.as_ref().is_some_and(|old| !old.left.is_empty())
    }

    /// The machines that were taken for lost get their power back.
    pub async fn old_nodes_return(&mut self) {
        self.heal().await;
        let old = self.old.take().unwrap();
        println!("    on machines {:?} of {:?}", old.left, old.members);
        for machine in &old.left {
            self.machines.start(*machine);
        }
        if old
            .members
            .iter()
            .any(|machine| self.members.contains_key(machine))
        {
            for machine in &old.left {
                let condition = "an old node stops when it meets the restored cluster";
                self.machines.await_exit(*machine, condition).await;
            }
        } else if 2 * old.left.len() > old.members.len() {
            self.check_old_cluster(&old).await;
        }
        self.clients.progress().await;
        for machine in old.left {
            self.machines.wipe(machine);
        }
    }

    /// The old nodes cannot know of the restore, so they go on as a cluster. But nobody may mistake it for the new one.
    async fn check_old_cluster(&self, old: &OldNodes) {
        let machine = old.left[0];
        self.machines.catch_up(machine).await;
        let client = self.clients.client().with_timeout(Duration::from_secs(2));
        let client = client.at(&self.machines.cluster.endpoint(machine)).unwrap();
        let written = client
            .commit("plain", Commit::default().set("stray", &1.into()))
            .await;
        assert!(
            written.is_err(),
            "the old cluster has acknowledged a write of a client of the new one"
        );

        let both = [self.healthy(), old.left.clone()].concat();
        let status = self.machines.run(&both, &["cluster", "status"]);
        assert!(
            status.code != 0,
            "`cluster status` takes the old and the restored cluster for one"
        );
        if self.backups.last().map(|backup| &backup.manifest) != old.last_backup.as_ref() {
            self.check_backup_is_refused(&self.machines, &old.left, "the old cluster");
        }
    }
}
