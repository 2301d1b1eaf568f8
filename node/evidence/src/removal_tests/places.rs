//! Data directories and backups for the tests, and restores between them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use snakepit_machine::{Event, Row, RowKey, VERSIONS};
use snakepit_storage::backup::{BackupRun, BackupWriter};
use snakepit_storage::codec::stored_event::{GENESIS, chain};
use snakepit_storage::file_store::local;
use snakepit_storage::removal::Scope;
use snakepit_storage::restore::{
    FirstNode, Moment, OnStep, RestoreOptions, RestoreSource, Restored, StoppedNodes, restore,
};
use snakepit_storage::{
    Backup, History, Identity, LogStore, Replay, StateStorage as _, StateStore, StoredEvent,
};
use tempfile::TempDir;

use super::life::MARK;
use crate::source::LogSource;
use crate::verify::{stopped_nodes, verify_all, verify_rewrite};

/// The data directory of a stopped node, or a backup.
pub struct Place(TempDir);

impl Place {
    pub fn empty() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    pub fn new_node() -> Self {
        let this = Self::empty();
        Identity::open_or_create(this.path(), 1, Some("c")).unwrap();
        LogStore::open(this.path()).unwrap();
        this
    }

    /// A backup of these events, hashed again.
    pub fn backup(events: &[Vec<u8>], history: &History) -> Self {
        let this = Self::empty();
        let mut writer = BackupWriter::create(&local(this.path()), None).unwrap();
        let mut hash = GENESIS;
        for (bytes, position) in events.iter().cloned().zip(1..) {
            hash = chain(&hash, &bytes);
            writer
                .push(&StoredEvent {
                    position,
                    bytes,
                    hash,
                })
                .unwrap();
        }
        let origin = BackupRun {
            cluster_id: "c".into(),
            time: "2026-12-22T02:00:07.120Z".into(),
            sequence: 1,
            history: Some(history.clone()),
            ..BackupRun::default()
        };
        writer.finish(origin).unwrap();
        this
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Run the node. Its state is on the disk afterwards.
    pub fn run<T>(&self, work: impl FnOnce(&StateStore) -> T) -> T {
        let state = StateStore::open(self.path()).unwrap();
        let result = work(&state);
        state.build_snapshot().unwrap();
        result
    }

    pub fn read(&self) -> StateStore {
        StateStore::open_read_only(self.path()).unwrap()
    }

    pub fn history(&self) -> History {
        self.read().history().unwrap().unwrap().clone()
    }

    pub fn log(&self) -> Vec<Vec<u8>> {
        let state = self.read();
        let positions = 1..=state.head().position;
        positions.map(|at| state.event(at).unwrap().bytes).collect()
    }

    pub fn events(&self) -> Vec<Event> {
        self.log().iter().map(|bytes| decode(bytes)).collect()
    }

    /// The rows that law 1 is about: all except the cluster's counters, its answers, and the list of segments.
    pub fn rows(&self) -> BTreeMap<RowKey, Row> {
        let (state, mut replay) = (self.read(), Replay::new());
        for position in 1..=state.head().position {
            replay.feed(&state.event(position).unwrap()).unwrap();
        }
        assert_eq!(replay.rows_digest().unwrap(), state.rows_digest().unwrap());
        let rows = replay.rows().to_memory().unwrap();
        let mut rows =
            BTreeMap::from_iter(rows.iter().map(|(key, row)| (key.clone(), row.clone())));
        rows.retain(|key, _| match key {
            RowKey::Request(session, ..) => !session.is_empty(),
            key => !matches!(key, RowKey::Head | RowKey::Segment(_)),
        });
        rows
    }

    /// The contents of its files, except for the lock.
    pub fn files(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let (mut files, mut dirs) = (BTreeMap::new(), vec![self.path().to_owned()]);
        while let Some(dir) = dirs.pop() {
            for path in std::fs::read_dir(dir)
                .unwrap()
                .map(|entry| entry.unwrap().path())
            {
                if path.is_dir() {
                    dirs.push(path);
                } else if !path.ends_with("lock") {
                    files.insert(path.clone(), std::fs::read(path).unwrap());
                }
            }
        }
        files
    }

    pub fn restore_into(
        &self,
        target: &Self,
        options: RestoreOptions,
        on_step: OnStep<'_>,
    ) -> io::Result<Restored> {
        let source = match snakepit_bucket::is_backup(self.path()) {
            true => RestoreSource::Backup(Backup::open(self.path())?),
            false => RestoreSource::Nodes(StoppedNodes::open(&[self.path().to_owned()])?),
        };
        let node = FirstNode {
            dir: target.path().to_owned(),
            cluster_id: "c".into(),
            id: 1,
            address: Default::default(),
            machine_version: *VERSIONS.end(),
        };
        restore(&source, &node, options, on_step)
    }

    pub fn restore(
        &self,
        until: Option<u64>,
        remove: Option<Scope>,
    ) -> io::Result<(Self, Restored)> {
        let options = RestoreOptions {
            until: until.map(Moment::Position),
            remove,
            ..RestoreOptions::default()
        };
        let target = Self::empty();
        let restored = self.restore_into(&target, options, &mut |_, _| Ok(()))?;
        Ok((target, restored))
    }

    /// What `log verify` does. Returns the fault.
    pub async fn verify(&self, rewrite_of: Option<&Self>) -> Result<(), String> {
        let mut rewrite = None;
        if let Some(old) = rewrite_of {
            let new = LogSource::open(self.path()).unwrap();
            let checked = verify_rewrite(&new, &[old.path().to_owned()], None, |_| {}).await;
            rewrite = Some(checked.map_err(|error| error.message)?);
        }
        let mut nodes = stopped_nodes(&[self.path().to_owned()], |_| {}).unwrap();
        let checkpoint = rewrite.as_ref().map(|it| &it.checkpoint);
        verify_all(&mut nodes, checkpoint, None, |_| {}).await;
        if let Some(rewrite) = &rewrite {
            rewrite.add_to(&mut nodes[0]);
        }
        nodes
            .remove(0)
            .fault
            .map_or(Ok(()), |fault| Err(fault.message))
    }
}

pub fn decode(bytes: &[u8]) -> Event {
    snakepit_proto::events::decode(bytes).unwrap()
}

/// The marked values in some bytes.
pub fn marks<'a>(parts: impl IntoIterator<Item = &'a Vec<u8>>) -> BTreeSet<&'a [u8]> {
    let windows = parts.into_iter().flat_map(|it| it.windows(MARK.len() + 16));
    windows
        .filter(|it| it.starts_with(MARK.as_bytes()))
        .collect()
}
