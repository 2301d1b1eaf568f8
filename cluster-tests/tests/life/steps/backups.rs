//! Steps that make backups and damage them. A restore on a spare machine shows what the folder contains.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::Instant;

use rand::RngExt as _;
use serde_json::Value as Json;
use snakepit_cluster_tests::Spec;

use crate::life::checks::{Check, has_key};
use crate::life::machines::{Machine, Machines, Outcome, files, text};
use crate::life::model::{Backup, Key, Model, Shared};
use crate::life::{Life, PATIENCE};

impl Life {
    pub fn backup_folder(&self) -> PathBuf {
        self.dir.path().join("backup")
    }

    pub fn key_folder(&self) -> PathBuf {
        self.dir.path().join("keys")
    }

    pub async fn back_up(&mut self) {
        let machine = self.pick(&self.healthy());
        let (folder, keys) = (text(&self.backup_folder()), text(&self.key_folder()));
        let settings = self.machines.settings(machine);
        let mut words = vec!["backup", &folder];
        let with_keys = self.chance(0.8);
        if with_keys {
            words.extend(["--keys", &keys, "--config", &settings]);
            self.prepare_key_copies(&words).await;
        }
        let before = self.moment_of(machine).await;
        let outcome = self.operate(&words);
        if !with_keys && outcome.code == 1 && outcome.notes.contains("no key backup") {
            return Box::pin(self.back_up()).await;
        }
        let made = outcome.succeed();
        let (position, acknowledged) = (made["last"].as_u64().unwrap(), before.position);
        assert!(
            position >= acknowledged,
            "the backup has reported success, but ends with event {position} of {acknowledged}"
        );
        let model = Model {
            position,
            ..before.until(&self.model.copy())
        };
        if with_keys {
            self.check_key_copies(&model);
        }
        let manifest = made["manifest"].as_str().unwrap().into();
        self.backups.push(Backup { manifest, model });
        self.rehearse().await;
    }

    /// Erase the subjects for which a backup with keys asks for this.
    async fn prepare_key_copies(&mut self, backup: &[&str]) {
        let model = self.model.copy();
        let mut subjects = model.subjects.clone();
        subjects.retain(|_, subject| subject.key != Key::Erased);
        let (mut returned, mut lost) = (Vec::new(), Vec::new());
        for (name, subject) in subjects {
            if self.key_copies.erased.contains(&name) {
                returned.push(name);
            } else if subject.key == Key::Lost && !self.key_copies.ids.contains(&subject.key_id) {
                lost.push(name);
            }
        }
        for name in lost {
            self.erase(&name).await;
        }
        if !returned.is_empty() {
            let outcome = self.operate(backup);
            assert!(
                outcome.code != 0 && outcome.notes.contains("erase"),
                "the backup does not say that the erased subjects {returned:?} are back"
            );
        }
        for name in returned {
            self.erase(&name).await;
        }
    }

    fn check_key_copies(&mut self, model: &Model) {
        let folder = self.key_folder();
        let copies = &mut self.key_copies;
        copies.exists = true;
        copies.ids.extend(model.key_ids());
        copies.erased.extend(model.subjects_with(Key::Erased));
        for (id, name) in &self.record.keys {
            if copies.erased.contains(name) {
                copies.ids.remove(id);
                let is_left = has_key(&folder, id);
                assert!(
                    !is_left,
                    "the backup has kept a key of the erased subject {name}"
                );
            } else if copies.ids.contains(id) {
                assert!(
                    has_key(&folder, id),
                    "the backup lacks the key of subject {name}"
                );
            }
        }
    }

    /// Restore the folder on a spare machine. Its cluster has another id, so it replaces nothing.
    fn restore_on_spare(&self, keys: Option<PathBuf>) -> (Machines, Outcome) {
        let mut spec = Spec::nodes(1);
        spec.cluster_id = "rehearsal".into();
        let spare = Machines::new(spec);
        let (folder, settings) = (text(&self.backup_folder()), spare.settings(1));
        let keys = keys.as_deref().map(text);
        let mut words = vec!["restore", &folder, "--config", &settings];
        words.extend(keys.iter().flat_map(|keys| ["--keys", keys]));
        let outcome = spare.run(&[], &words);
        (spare, outcome)
    }

    fn existing_key_folder(&self) -> Option<PathBuf> {
        self.key_copies.exists.then(|| self.key_folder())
    }

    /// The folder must restore the latest backup.
    async fn rehearse(&self) {
        let (spare, outcome) = self.restore_on_spare(self.existing_key_folder());
        let notes = &outcome.notes;
        assert!(
            outcome.has_restored(),
            "a successful backup cannot be restored: {notes}"
        );
        self.check_spare(spare, &outcome.json).await;
    }

    async fn check_spare(&self, mut spare: Machines, restored: &Json) {
        let latest = &self.backups.last().unwrap().model;
        let (events, expected) = (&restored["events"], latest.position);
        assert!(
            *events == expected,
            "the restore has silently taken a backup with {events} events; the latest has {expected}"
        );
        let expected = latest.restored(latest, BTreeSet::new(), Some(&self.key_copies));
        spare.start(1);
        let check = Check {
            machines: &spare,
            machine: 1,
            model: &Shared::new(expected),
            record: &self.record,
            what: "the restored backup",
        };
        check.accept_other_erasures().await;
        check.everything().await;
    }

    pub async fn restore_without_key_folder(&mut self) {
        let (spare, outcome) = self.restore_on_spare(Some(self.dir.path().join("not-mounted")));
        assert!(
            outcome.code != 0,
            "the restore has accepted a key folder that does not exist"
        );
        let written = files(&spare.data(1));
        assert!(
            written.is_empty(),
            "the refused restore has written {written:?}"
        );
    }

    /// The names of the files of the latest backup, the newest manifest first.
    fn needed_files(&self) -> Vec<String> {
        let newest = self.backups.last().unwrap().manifest.file_name().unwrap();
        let mut next = newest.to_str().map(str::to_owned);
        let mut names = Vec::new();
        while let Some(name) = next {
            // A repair may have left the file as it is.
            let bytes = fs::read(self.backup_folder().join(&name)).unwrap_or_default();
            let manifest: Json = serde_json::from_slice(&bytes).unwrap_or_default();
            names.push(name);
            names.extend(manifest["file"].as_str().map(str::to_owned));
            next = manifest["previous"].as_str().map(str::to_owned);
        }
        let present = files(&self.backup_folder());
        names.retain(|name| present.contains_key(name));
        names
    }

    /// A restore must notice the damage, and the next backup must repair it.
    pub async fn damage_backup(&mut self) {
        let names = self.needed_files();
        let name = match self.chance(0.25) {
            true => names[0].clone(),
            false => self.pick(&names),
        };
        let path = self.backup_folder().join(&name);
        let mut bytes = fs::read(&path).unwrap();
        let index = self.random.random_range(0..bytes.len() - 1);
        let damage = self.pick(&["removed", "cut off", "changed"]);
        println!("    {name} is {damage}, at byte {index}");
        fs::remove_file(&path).unwrap();
        bytes[index] ^= 0x80;
        match damage {
            "cut off" => fs::write(&path, &bytes[..index]).unwrap(),
            "changed" => fs::write(&path, &bytes).unwrap(),
            _ => {}
        }

        let (mut spare, outcome) = self.restore_on_spare(self.existing_key_folder());
        let mut warnings = outcome
            .notes
            .lines()
            .filter(|line| line.starts_with("warning:"));
        if !outcome.has_restored() {
            check_unusable(&mut spare, 1).await;
        } else if warnings.all(|warning| warning.contains("keys are missing")) {
            self.check_spare(spare, &outcome.json).await;
        }
        // Only the latest backup is repaired.
        self.backups.clear();
        self.back_up().await;
    }

    /// A file manager copies an old manifest. Its name then comes after all others.
    pub async fn copy_manifest(&mut self) {
        let index = self.random.random_range(0..self.backups.len() - 1);
        let manifest = &self.backups[index].manifest;
        let name = manifest.file_name().unwrap().to_str().unwrap();
        let copy = manifest.with_file_name(format!("Copy of {name}"));
        println!("    {}", copy.display());
        fs::write(copy, fs::read(manifest).unwrap()).unwrap();
        self.rehearse().await;
    }

    pub async fn back_up_without_majority(&mut self) {
        self.heal().await;
        let (members, folder) = (self.healthy(), self.backup_folder());
        let before = files(&folder);
        self.machines.cut_off(&members);
        let outcome = self.operate(&["backup", &text(&folder), "--timeout", "2s"]);
        let code = outcome.code;
        assert!(
            code == 3,
            "a backup without a majority has the exit code {code}"
        );
        self.update_network();
        if files(&folder) != before {
            self.back_up().await;
        }
    }

    /// All disks seem lost, and automation builds the cluster again. Then the nightly backup runs.
    pub async fn back_up_empty_cluster(&mut self) {
        let mut empty = Machines::new(Spec::nodes(1));
        empty.found(&[1]);
        empty.run(&[1], &["user", "add", "operator"]).succeed();
        self.check_backup_is_refused(&empty, &[1], "an empty cluster with the same id");
    }

    pub fn check_backup_is_refused(&self, machines: &Machines, nodes: &[Machine], what: &str) {
        let (folder, keys) = (self.backup_folder(), self.key_folder());
        let before = (files(&folder), files(&keys));
        let settings = machines.settings(nodes[0]);
        let words = [
            "backup",
            &text(&folder),
            "--keys",
            &text(&keys),
            "--config",
            &settings,
        ];
        let outcome = machines.run(nodes, &words);
        assert!(outcome.code != 0, "{what} has taken over the backup folder");
        let after = (files(&folder), files(&keys));
        assert!(
            before == after,
            "the refused backup of {what} has changed the folders"
        );
    }
}

/// After a failed restore, the node must refuse to start, or be empty.
async fn check_unusable(spare: &mut Machines, machine: Machine) {
    spare.start(machine);
    let began = Instant::now();
    while spare.cluster.node(machine).is_running() {
        if let Ok(status) = spare.cluster.try_status(machine).await {
            assert!(
                status.position == 0,
                "a node runs with the data of a failed restore"
            );
            return;
        }
        assert!(
            began.elapsed() < PATIENCE,
            "the node neither stops nor answers"
        );
    }
}
