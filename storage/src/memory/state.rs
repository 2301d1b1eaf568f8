//! A state in memory. Its snapshots contain the stored events; installing a snapshot replays them.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::{fs, io};

use snakepit_machine::{Changes, MemoryRows, NodesRow, Outcome, Row, RowKey, Rows as _, RowsExt};
use snakepit_proto::files::file_error;

use crate::codec::stored_event::GENESIS;
use crate::codec::{self, RowsDigest, StoredEvent, segment};
use crate::error::{damaged, rows_error};
use crate::fold::compute_effects;
use crate::head::{Head, StateSummary};
use crate::job_changes::{ListenerSlot, watched_rows};
use crate::records::{AppliedState, ApplyEntry, SnapshotRef};
use crate::replay::{Replay, ReplayedRows};
use crate::snapshot::{self, SnapshotFile, SnapshotManifest, hash_file, verify};
use crate::sync::lock;
use crate::traits::{JobListener, StateStorage};

const EVENTS_NAME: &str = "events";

/// A state in memory, with its snapshots in a folder.
#[derive(Debug)]
pub struct MemoryStateStore {
    dir: PathBuf,
    inner: Mutex<Inner>,
    /// The state after a power failure.
    durable: Mutex<Inner>,
    job_listener: ListenerSlot,
}

#[derive(Clone, Debug, Default)]
struct Inner {
    rows: MemoryRows,
    events: Vec<StoredEvent>,
    summary: StateSummary,
    snapshot: Option<SnapshotRef>,
}

impl MemoryStateStore {
    /// An empty state that writes its snapshots to a folder.
    pub fn new(snapshots: impl Into<PathBuf>) -> Self {
        Self {
            dir: snapshots.into(),
            inner: Mutex::default(),
            durable: Mutex::default(),
            job_listener: ListenerSlot::default(),
        }
    }

    /// Make the current state durable, as the store on disk does occasionally.
    pub fn sync(&self) {
        let current = lock(&self.inner).clone();
        *lock(&self.durable) = current;
    }

    /// The state after a power failure: the last state that was synced.
    pub fn after_power_cut(&self) -> Self {
        let durable = lock(&self.durable).clone();
        Self {
            dir: self.dir.clone(),
            inner: Mutex::new(durable.clone()),
            durable: Mutex::new(durable),
            job_listener: ListenerSlot::default(),
        }
    }

    /// Read rows without copying them.
    pub fn read<T>(&self, read: impl FnOnce(&MemoryRows) -> T) -> T {
        read(&lock(&self.inner).rows)
    }

    /// Summary of the latest state.
    pub fn head(&self) -> Head {
        lock(&self.inner).summary.head()
    }

    /// Events from a position on, at most `limit`.
    pub fn events(&self, from_position: u64, limit: usize) -> Vec<StoredEvent> {
        let skipped = usize::try_from(from_position.saturating_sub(1)).unwrap_or(usize::MAX);
        lock(&self.inner)
            .events
            .iter()
            .skip(skipped)
            .take(limit)
            .cloned()
            .collect()
    }

    /// Digest of all rows.
    pub fn rows_digest(&self) -> io::Result<RowsDigest> {
        ReplayedRows::from(&lock(&self.inner).rows).digest()
    }
}

impl StateStorage for MemoryStateStore {
    fn applied(&self) -> io::Result<AppliedState> {
        Ok(lock(&self.inner).summary.applied.clone())
    }

    fn time_ms(&self) -> u64 {
        self.head().time_ms
    }

    fn nodes(&self) -> Option<Arc<NodesRow>> {
        lock(&self.inner).summary.nodes.clone()
    }

    fn due(&self, now_ms: u64, limit: usize) -> io::Result<(Vec<String>, Vec<String>)> {
        let inner = lock(&self.inner);
        let (mut sessions, mut programs) = (Vec::new(), Vec::new());
        for (key, _) in inner.rows.iter() {
            match key {
                RowKey::Deadline(time_ms, id) if *time_ms <= now_ms => sessions.push(id.clone()),
                RowKey::ProgramDeadline(time_ms, id) if *time_ms <= now_ms => {
                    programs.push(id.clone());
                }
                _ => {}
            }
        }
        sessions.truncate(limit);
        programs.truncate(limit);
        Ok((sessions, programs))
    }

    fn row(&self, key: &RowKey) -> io::Result<Option<Row>> {
        self.read(|rows| rows.get(key)).map_err(rows_error)
    }

    fn job_index(&self, range: Range<RowKey>, limit: usize) -> io::Result<Vec<(RowKey, Row)>> {
        let inner = lock(&self.inner);
        let rows = inner.rows.iter_from(&range.start);
        let rows = rows.take_while(|(key, _)| **key < range.end).take(limit);
        Ok(rows.map(|(key, row)| (key.clone(), row.clone())).collect())
    }

    fn on_job_rows(&self, listener: JobListener) {
        self.job_listener.set(listener);
    }

    fn apply(&self, entries: Vec<ApplyEntry>) -> io::Result<Vec<Vec<Outcome>>> {
        let mut inner = lock(&self.inner);
        let effects = compute_effects(&inner.rows, &inner.summary, &entries)?;
        check_rows(&effects.changes)?;
        let job_rows = watched_rows(&effects.changes);
        inner.rows.commit(effects.changes);
        let events = effects.events.into_iter().map(|event| event.stored);
        inner.events.extend(events);
        inner.summary = StateSummary {
            applied: effects.applied,
            chain: effects.chain,
            row: inner.rows.head().map_err(rows_error)?,
            nodes: inner.rows.nodes().map_err(rows_error)?,
        };
        drop(inner);
        self.job_listener.tell(&job_rows);
        Ok(effects.outcomes)
    }

    fn try_apply(&self, entries: &[ApplyEntry]) -> io::Result<Option<Vec<Vec<Outcome>>>> {
        self.apply(entries.to_vec()).map(Some)
    }

    fn build_snapshot(&self) -> io::Result<SnapshotRef> {
        let mut inner = lock(&self.inner);
        let id = snapshot::new_id(inner.summary.applied.last);
        let path = self.dir.join(&id);
        fs::create_dir_all(&path).map_err(file_error("create directory", &path))?;
        let events_path = path.join(EVENTS_NAME);
        let mut bytes = Vec::new();
        for event in &inner.events {
            segment::push_record(&mut bytes, &event.bytes)?;
        }
        fs::write(&events_path, &bytes).map_err(file_error("write", &events_path))?;
        let file = SnapshotFile {
            name: EVENTS_NAME.into(),
            bytes: bytes.len() as u64,
            blake3: hash_file(&events_path)?,
        };
        let manifest = SnapshotManifest::new(&id, &inner.summary, vec![file]);
        manifest.write(&path)?;
        let reference = manifest.reference(&path);
        inner.snapshot = Some(reference.clone());
        *lock(&self.durable) = inner.clone();
        Ok(reference)
    }

    fn current_snapshot(&self) -> io::Result<Option<SnapshotRef>> {
        Ok(lock(&self.inner).snapshot.clone())
    }

    fn reuse_received(&self, _: &SnapshotManifest) -> io::Result<()> {
        Ok(())
    }

    fn staging(&self, snapshot_id: &str) -> io::Result<PathBuf> {
        snapshot::check_id(snapshot_id)?;
        let path = self.dir.join(format!("{snapshot_id}.staging"));
        fs::create_dir_all(&path).map_err(file_error("create directory", &path))?;
        Ok(path)
    }

    fn install_snapshot(&self, staged: &Path) -> io::Result<SnapshotRef> {
        let manifest = SnapshotManifest::read(staged)?;
        verify(staged, &manifest)?;
        let events_path = staged.join(EVENTS_NAME);
        let bytes = fs::read(&events_path).map_err(file_error("read", &events_path))?;
        let events = segment::events(&bytes, 1, &GENESIS)?;
        let mut replay = Replay::new();
        for event in &events {
            replay.feed(event)?;
        }
        let rows = replay.rows().to_memory()?;
        let summary = StateSummary {
            applied: manifest.state(),
            chain: replay.chain().clone(),
            row: rows.head().map_err(rows_error)?,
            nodes: rows.nodes().map_err(rows_error)?,
        };
        let path = self.dir.join(&manifest.id);
        snapshot::move_staged(staged, &path)?;
        let reference = manifest.reference(&path);
        let mut inner = lock(&self.inner);
        inner.rows = rows;
        inner.events = events;
        inner.summary = summary;
        inner.snapshot = Some(reference.clone());
        *lock(&self.durable) = inner.clone();
        Ok(reference)
    }
}

/// Encode and decode each row: what the store on disk cannot store must fail here too.
fn check_rows(changes: &Changes) -> io::Result<()> {
    for (key, row) in &changes.rows {
        let Some(row) = row else { continue };
        let decoded = codec::decode::<Row>(&codec::encode(row)?)?;
        if decoded != *row {
            return Err(damaged(format_args!("{key:?} is different after decoding")));
        }
    }
    Ok(())
}
