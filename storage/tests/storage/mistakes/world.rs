//! The steps of the model, and what must hold after each of them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use snakepit_machine::{RowsExt as _, VERSIONS, Value};
use snakepit_proto::hex;
use snakepit_storage::backup::{Folder, Manifest};
use snakepit_storage::base::Base;
use snakepit_storage::restore::{
    FirstNode, Moment, Purpose, RestoreOptions, RestoreSource, restore,
};
use snakepit_storage::{Backup, NodeAddress, StateStore};

use super::bucket::Bucket;
use super::cluster::{Cluster, Node};
use crate::suite::{create, register, set};

const CLUSTERS_MAX: usize = 3;

/// An event that any cluster has written.
struct Written {
    position: u64,
    hash: [u8; 32],
    /// Its predecessor in [`World::events`].
    previous: Option<usize>,
    /// The variable after it, if it ends an entry.
    value: Option<Value>,
}

pub struct Member {
    pub cluster: Cluster,
    /// Its last event in [`World::events`].
    last: Option<usize>,
    /// The number of events of all clusters when it was restored.
    restored_after: usize,
}

pub struct World {
    pub random: StdRng,
    pub archive: Bucket,
    /// The steps apply to the first one.
    pub members: Vec<Member>,
    /// In the order in which they were written.
    events: Vec<Written>,
    by_hash: BTreeMap<String, usize>,
}

fn value(state: &StateStore) -> Value {
    state
        .rows()
        .variable("a", "x")
        .unwrap()
        .unwrap()
        .value
        .clone()
}

impl World {
    pub fn new(seed: u64) -> Self {
        let archive = Bucket::default();
        let nodes = [(); 2].map(|()| Node::open(tempfile::tempdir().unwrap(), &archive));
        let cluster = Cluster::of(nodes.into(), &archive);
        cluster.log(vec![
            create("a", 3_600_000),
            register("a", "x", Value::String(String::new())),
        ]);
        let mut this = Self {
            random: StdRng::seed_from_u64(seed),
            archive,
            members: Vec::new(),
            events: Vec::new(),
            by_hash: BTreeMap::new(),
        };
        this.add(cluster, None, 0);
        this
    }

    pub fn cluster(&self) -> &Cluster {
        &self.members[0].cluster
    }

    fn add(&mut self, cluster: Cluster, last: Option<usize>, restored_after: usize) {
        self.members.truncate(CLUSTERS_MAX - 1);
        let member = Member {
            cluster,
            last,
            restored_after,
        };
        self.members.insert(0, member);
        self.note_events();
    }

    fn note_events(&mut self) {
        let Member { cluster, last, .. } = &mut self.members[0];
        let (state, known) = (
            cluster.leader(),
            last.map_or(0, |it| self.events[it].position),
        );
        let end = state.head().position;
        for position in known + 1..=end {
            let (hash, previous) = (
                state.chain_hash(position).unwrap(),
                last.replace(self.events.len()),
            );
            self.by_hash.insert(hex(&hash), self.events.len());
            self.events.push(Written {
                position,
                hash,
                previous,
                value: (position == end).then(|| value(state)),
            });
        }
    }

    /// An event and all before it.
    fn line(&self, last: Option<usize>) -> impl Iterator<Item = usize> {
        std::iter::successors(last, |event| self.events[*event].previous)
    }

    pub fn folder(&self) -> Folder {
        Folder::read(&self.archive.store()).unwrap()
    }

    /// The last event of the latest backup.
    fn head(&self) -> Option<usize> {
        let folder = self.folder();
        folder.latest().map(|head| self.by_hash[&head.chain_hash])
    }

    /// The events after which the archive has the state: their files lead back to event 1, or to a base.
    fn restorable(&self) -> BTreeSet<usize> {
        let folder = self.folder();
        let (mut firsts, mut ends) = (BTreeMap::new(), BTreeSet::new());
        let exists = |file: &&Manifest| folder.files().contains_key(&file.file);
        for file in folder.manifests().filter(exists) {
            let first = *firsts.get(&file.previous_hash).unwrap_or(&file.first);
            let known = firsts.entry(file.chain_hash.clone()).or_insert(first);
            *known = first.min(*known);
            ends.insert(&file.chain_hash);
        }
        let mut bases = Base::all(folder.files());
        bases.retain(|base| folder.files().contains_key(&base.file));
        let mut restorable = BTreeSet::new();
        for end in ends {
            let line = self.line(Some(self.by_hash[end]));
            let line = line.take_while(|it| self.events[*it].position >= firsts[end]);
            let line = Vec::from_iter(line);
            let is_start = |it: &usize| {
                let Written { position, hash, .. } = &self.events[*it];
                *position == 1
                    || bases
                        .iter()
                        .any(|it| it.position == *position && it.follows(hash))
            };
            restorable.extend(&line[..line.iter().rposition(is_start).map_or(0, |it| it + 1)]);
        }
        restorable
    }

    /// A cluster that has lost its own event at the archive's head can only compare the trees at multiples of 256.
    fn can_see_fork(&self, head: usize) -> bool {
        let (state, position) = (self.cluster().leader(), self.events[head].position);
        let at_stored_tree = |last| {
            let mut line = self.line(last);
            line.find(|it| self.events[*it].position == position / 256 * 256)
        };
        position > state.head().position
            || at_stored_tree(Some(head)) != at_stored_tree(self.members[0].last)
            || state.chain_hash(position).is_ok()
    }

    /// Let the cluster write to the archive, perhaps until an outage. The result is `None` after an outage or a refusal.
    fn act(
        &mut self,
        what: &str,
        (is_faulty, forces): (bool, bool),
        action: impl FnOnce(&mut Cluster) -> io::Result<Option<String>>,
    ) -> Option<Option<String>> {
        let files = self.archive.files().clone();
        let (restorable, head) = (self.restorable(), self.head());
        let latest = self.folder().latest().cloned();
        let Member {
            last,
            restored_after,
            ..
        } = self.members[0];
        let has_head = head.is_none_or(|head| self.line(last).any(|own| own == head));
        let is_visible_fork = !has_head && head.is_some_and(|head| self.can_see_fork(head));
        *self.archive.outage_in.lock().unwrap() =
            is_faulty.then(|| self.random.random_range(0..150));
        let result = action(&mut self.members[0].cluster);
        let has_failed = self.archive.outage_in.lock().unwrap().take() == Some(0);
        if has_failed {
            self.empty_caches();
        }
        println!("  {what}: {result:?}");
        let is_unchanged = *self.archive.files() == files;
        if is_visible_fork && !forces && head >= Some(restored_after) {
            let rule = match restored_after {
                0 => "a fork has written to the archive",
                _ => "the archive was taken from a live cluster",
            };
            assert!(is_unchanged, "{what}: {rule}");
        }
        let gone = Vec::from_iter(restorable.difference(&self.restorable()).copied());
        let gone = Vec::from_iter(gone.iter().map(|it| self.events[*it].position));
        assert!(
            gone.is_empty(),
            "{what}: events have become unrestorable: {gone:?}"
        );
        match result {
            Err(_) if has_failed => None,
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                assert!(
                    is_unchanged,
                    "{what}: a refused writer has changed the archive"
                );
                let own = self.cluster().leader().history().unwrap();
                let is_own = latest.is_some_and(|latest| latest.history.as_ref() == own);
                let is_replaced = error.to_string().contains("has replaced this one");
                assert!(
                    is_replaced || !(has_head && is_own),
                    "{what}: the owner is refused: {error}"
                );
                None
            }
            Err(error) => panic!("{what}: new events are not saved: {error}"),
            Ok(gap) => {
                assert_eq!(
                    self.head(),
                    last,
                    "{what}: the latest backup is not the cluster's"
                );
                let is_restorable = self.restorable().contains(&last.unwrap());
                assert!(
                    is_restorable || gap.is_some(),
                    "{what}: \"up to date\" is false"
                );
                Some(gap)
            }
        }
    }

    pub fn write(&mut self) {
        let mut text = || String::from_iter((0..60).map(|_| self.random.random_range('a'..='z')));
        let texts = Vec::from_iter((0..40).map(|_| text()));
        let count = self.random.random_range(1..=texts.len());
        let sets = texts
            .into_iter()
            .map(|text| set("a", "x", Value::String(text), 0, 2));
        self.cluster().log(sets.take(count).collect());
        self.note_events();
    }

    pub fn upload(&mut self, is_faulty: bool) -> Option<Option<String>> {
        let gap = self.act("upload", (is_faulty, false), Cluster::upload)?;
        let is_restorable = self.restorable().contains(&self.members[0].last.unwrap());
        assert!(is_restorable, "upload: no base follows the gap");
        Some(gap)
    }

    pub fn back_up(
        &mut self,
        is_faulty: bool,
        forces: bool,
        accepts_loss: bool,
    ) -> Option<Option<String>> {
        let archive = self.archive.clone();
        let action = |cluster: &mut Cluster| cluster.back_up(&archive, forces, accepts_loss);
        self.act("backup", (is_faulty, forces), action)
    }

    /// Write and upload until the archive has several more segments.
    pub fn fill(&mut self) -> Option<Option<String>> {
        let rounds = [(); 4].map(|()| {
            (0..3).for_each(|_| self.write());
            self.upload(false)
        });
        rounds.into_iter().next_back().flatten()
    }

    /// Let a node drop events. Unless it reports a loss, it can still read all of them.
    pub fn drop_events(&self, node: usize, target: u64) -> io::Result<u64> {
        let state = &self.cluster().nodes[node].state;
        state.drop_through(target, &|| false)?;
        let (lost, dropped) = (state.lost_events(), state.dropped());
        for event in self
            .line(self.members[0].last)
            .step_by(7)
            .map(|it| &self.events[it])
        {
            if event.position <= dropped
                && !lost
                    .iter()
                    .any(|it| (it.first..=it.last).contains(&event.position))
            {
                let read = state.event(event.position);
                assert_eq!(
                    read.unwrap().hash,
                    event.hash,
                    "a dropped event has changed"
                );
            }
        }
        Ok(dropped)
    }

    pub fn clone_disk(&mut self) {
        let clone = self.members[0].cluster.clone_disk();
        let Member {
            last,
            restored_after,
            ..
        } = self.members[0];
        self.add(clone, last, restored_after);
        self.members.rotate_left(1);
    }

    /// Restore the archive as another cluster, at its end or some events before. It has the state of then, or is refused.
    pub fn restore(&mut self, back: usize, purpose: Purpose, leaves_events: bool) {
        let Some(head) = self.head() else { return };
        let mut line = Vec::from_iter(self.line(Some(head)).skip(back)).into_iter();
        let wanted = line
            .find(|it| back == 0 || self.events[*it].value.is_some())
            .unwrap_or(head);
        let (dir, event) = (tempfile::tempdir().unwrap(), &self.events[wanted]);
        let node = FirstNode {
            dir: dir.path().join("data"),
            cluster_id: "c".into(),
            id: 1,
            address: NodeAddress::default(),
            machine_version: *VERSIONS.end(),
        };
        let options = RestoreOptions {
            until: (wanted != head).then_some(Moment::Position(event.position)),
            purpose,
            leaves_events,
            ..RestoreOptions::default()
        };
        let source = Backup::open_in(&self.archive.store(), None).map(RestoreSource::Backup);
        let result = source.and_then(|source| restore(&source, &node, options, &mut |_, _| Ok(())));
        println!(
            "  restore to {}: {:?}",
            event.position,
            result.as_ref().map(|it| (it.base, &it.gaps))
        );
        match result {
            Ok(restored) => assert_eq!(restored.events, event.position),
            Err(error) => {
                let is_restorable = wanted == head && self.restorable().contains(&head);
                return assert!(
                    !is_restorable,
                    "the latest backup cannot be restored: {error}"
                );
            }
        }
        let node = Node::open(dir, &self.archive);
        assert_eq!(node.state.chain_hash(event.position).unwrap(), event.hash);
        assert!(
            event
                .value
                .as_ref()
                .is_none_or(|it| *it == value(&node.state))
        );
        let cluster = Cluster::of(vec![node], &self.archive);
        self.add(cluster, Some(wanted), self.events.len());
    }

    /// Make all nodes forget what they have read from the archive, as a restart does.
    pub fn empty_caches(&self) {
        let nodes = self.members.iter().flat_map(|it| &it.cluster.nodes);
        nodes.for_each(|node| node.connect(&self.archive));
    }

    /// Delete one object, all objects of one old segment, or those of all old events.
    pub fn lose(&mut self) {
        let (folder, kind) = (self.folder(), self.random.random_range(0..6));
        let mut names = Vec::from_iter(folder.files().keys());
        let manifests = Vec::from_iter(folder.manifests());
        if manifests.is_empty() {
            return;
        }
        let one = self.random.random_range(0..manifests.len());
        let is_of = |name: &str, file: &Manifest| {
            name == file.name || name.starts_with(file.file.trim_end_matches("segment"))
        };
        match kind {
            0 => names = vec![names[self.random.random_range(0..names.len())]],
            1 | 2 => names = vec![&manifests[one].file],
            3 => names.retain(|name| is_of(name, manifests[one])),
            4 => names.retain(|name| manifests[..=one].iter().any(|file| is_of(name, file))),
            _ => {}
        }
        println!("  lost: {names:?}");
        self.archive
            .files()
            .retain(|name, _| !names.contains(&name));
        self.empty_caches();
    }

    /// Lose files of dropped events, and follow the manual: copy the second backup into the archive, or accept the loss.
    pub fn lose_and_recover(&mut self, has_copy: bool) {
        let is_whole = self.fill() == Some(None);
        let nodes = 0..self.cluster().nodes.len();
        let dropped = nodes
            .clone()
            .map(|node| self.drop_events(node, u64::MAX).is_ok());
        let is_whole = dropped.filter(|is_ok| !is_ok).count() == 0 && is_whole;
        let cluster = self.cluster();
        let is_whole = is_whole
            && cluster
                .nodes
                .iter()
                .all(|it| it.state.lost_events().is_empty());
        let second = cluster.second.clone();
        let has_copy =
            has_copy && is_whole && cluster.back_up(&second, false, false).unwrap().is_none();
        self.lose();
        if has_copy {
            self.archive.files().extend(second.files().clone());
        } else {
            let (archive, cluster) = (self.archive.clone(), &mut self.members[0].cluster);
            let _ = cluster.upload();
            match cluster.back_up(&archive, false, true) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => return,
                accepted => println!("  accepted: {accepted:?}"),
            }
        }
        let rule = if has_copy {
            "the repair has no effect"
        } else {
            "dropping never resumes"
        };
        let end = self.cluster().leader().head().position;
        for _ in 0..5 {
            (0..4).for_each(|_| self.write());
            nodes
                .clone()
                .for_each(|node| drop(self.drop_events(node, 0)));
            match self.members[0].cluster.upload() {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => return,
                uploaded => println!("  recovery: {uploaded:?}"),
            }
        }
        for node in nodes {
            let dropped = self.drop_events(node, u64::MAX);
            assert!(
                dropped.as_ref().is_ok_and(|it| *it > end),
                "{rule}: {dropped:?}"
            );
            let lost = self.cluster().nodes[node].state.lost_events();
            assert!(!has_copy || lost.is_empty(), "{rule}: {lost:?}");
        }
        assert_eq!(self.upload(false), Some(None), "{rule}");
    }
}
