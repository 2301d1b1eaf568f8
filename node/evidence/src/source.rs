//! Sources of events: a running cluster, the data directory of a stopped node, or a backup.

use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;

use futures_util::{Stream, StreamExt as _, stream};
use snakepit_bucket::{is_backup, is_manifest, open_backup, open_for_command};
use snakepit_client::{
    Client, ClientError, EventQuery, EventStream, GetCheckpointResponse, Moment, SessionQuery,
    StoredEvent,
};
use snakepit_machine::{Event, Removal};
use snakepit_report::{Error, Notes, Result, failed, tell};
use snakepit_storage::{Backup, DataDir, Identity, StateStore};
use tokio::task::JoinHandle;

use crate::checkpoint::origin;
use crate::log::EventLog;
use crate::resume::replaced_message;
use crate::{removal, selection};

/// Events in the order of their positions.
pub type Events = Pin<Box<dyn Stream<Item = Result<StoredEvent>> + Send>>;

/// A source of events.
pub enum LogSource {
    /// A running cluster.
    Cluster(Client),
    /// A stopped node, and its data directory.
    Node(StateStore, PathBuf),
    /// A backup.
    Backup(Backup),
}

impl LogSource {
    /// Open the directory of a stopped node, or a backup.
    pub fn open(dir: &Path) -> Result<Self> {
        if is_backup(dir) {
            return Ok(Self::Backup(open_backup(dir).map_err(Error::failed)?));
        }
        let dir = data_dirs(dir)?.swap_remove(0);
        Ok(Self::Node(open(&dir)?, dir))
    }

    /// Its removals of old history, for a remark. There are none if they cannot be read.
    pub async fn removals(&self) -> Vec<Removal> {
        match self {
            Self::Cluster(client) => removal::of_cluster(client).await,
            Self::Node(state, _) => state.removals().unwrap_or_default().to_vec(),
            Self::Backup(backup) => {
                let history = backup.manifest().history.clone();
                history.unwrap_or_default().removals
            }
        }
    }

    /// The events that a query selects.
    pub fn events(&self, query: EventQuery) -> Result<Events> {
        match self {
            Self::Cluster(client) => Ok(online(client.read_events(query))),
            Self::Node(state, _) => offline(state.clone(), query),
            Self::Backup(backup) => offline(backup.clone(), query),
        }
    }

    /// Fail unless the log has the event that an earlier run has read last.
    pub(crate) async fn check_has_event(&self, position: u64, hash: &[u8]) -> Result {
        if position <= self.tree_head(0).await?.size
            && self.tree_head(position).await?.chain_hash == hash
        {
            return Ok(());
        }
        match self {
            Self::Node(state, _) => return Err(Error::failed(replaced_message(state, position))),
            Self::Cluster(client) => {
                // The node's error names the restore.
                let mut query = EventQuery::range(position + 1, position);
                query.previous_hash = hash.to_vec();
                client.read_events(query).next().await.transpose()?;
            }
            Self::Backup(_) => {}
        }
        Err(failed!(
            "this log lacks event {position}: it ends earlier, is another cluster's, or was restored"
        ))
    }

    /// The head of the log's Merkle tree of the first `size` events; 0 for all events.
    pub async fn tree_head(&self, size: u64) -> Result<GetCheckpointResponse> {
        let (cluster_id, head, removals) = match self {
            Self::Cluster(client) => return Ok(client.checkpoint(size).await?),
            Self::Node(state, dir) => {
                let identity = Identity::read(dir).map_err(Error::failed)?;
                let identity = identity
                    .ok_or_else(|| failed!("{} does not belong to a cluster", dir.display()))?;
                let removals = state.removals().map_err(Error::failed)?;
                (identity.cluster_id, state.log_head(size), removals)
            }
            Self::Backup(backup) => {
                let manifest = backup.manifest();
                let removals = manifest.history.as_ref().map(|it| &it.removals[..]);
                (
                    manifest.cluster_id.clone(),
                    backup.log_head(size),
                    removals.unwrap_or_default(),
                )
            }
        };
        let head = head.map_err(Error::failed)?;
        Ok(GetCheckpointResponse {
            origin: origin(&cluster_id),
            size: head.size,
            root: head.root.to_vec().into(),
            peaks: head.peaks.iter().map(|hash| hash.to_vec().into()).collect(),
            chain_hash: head.chain_hash.to_vec().into(),
            removals: removals.to_vec(),
            ..Default::default()
        })
    }
}

/// Events of a running cluster.
pub fn online(events: EventStream) -> Events {
    Box::pin(events.map(|event| event.map_err(Error::from)))
}

/// Decoded events of a running cluster.
pub fn decoded(
    client: &Client,
    query: EventQuery,
) -> impl Stream<Item = Result<Event>> + Unpin + use<> {
    client.read_events(query).map(|stored| decode(&stored?))
}

/// Events of a stopped node or a backup. Another thread reads the next batch while the caller handles this one.
///
/// # Errors
///
/// If the filter is invalid.
pub(crate) fn offline(log: impl EventLog + Send + 'static, query: EventQuery) -> Result<Events> {
    let selection = selection::Selection::new(query.into()).map_err(Error::usage)?;
    // Reading begins only when the caller asks for the first event.
    let batches = stream::once(async move {
        stream::unfold(Some(read_batch(log, selection)), |reading| async move {
            let (log, selection, batch) = reading?
                .await
                .unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
            Some(match batch.transpose()? {
                Ok(events) => {
                    let next = read_batch(log, selection);
                    let events = events.into_iter().map(|event| Ok(stored(event)));
                    (events.collect(), Some(next))
                }
                Err(error) => (vec![Err(Error::failed(error))], None),
            })
        })
    });
    Ok(Box::pin(batches.flatten().flat_map(stream::iter)))
}

/// Run blocking I/O on another thread.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T> {
    let result = tokio::task::spawn_blocking(work).await;
    result.map_err(Error::failed)?.map_err(Error::failed)
}

/// The next events; `None` at the end.
type Batch = std::io::Result<Option<Vec<snakepit_storage::StoredEvent>>>;

fn read_batch<L: EventLog + Send + 'static>(
    log: L,
    mut selection: selection::Selection,
) -> JoinHandle<(L, selection::Selection, Batch)> {
    tokio::task::spawn_blocking(move || {
        let batch = selection.read(&log);
        (log, selection, batch)
    })
}

/// Convert an event of a store to its message.
pub fn stored(event: snakepit_storage::StoredEvent) -> StoredEvent {
    StoredEvent {
        position: event.position,
        event: event.bytes.into(),
        hash: event.hash.to_vec().into(),
    }
}

/// Decode an event. Fields that this release does not know are ignored.
pub fn decode(stored: &StoredEvent) -> Result<Event> {
    let event = snakepit_proto::events::decode(&stored.event);
    event.map_err(|error| failed!("event {}: {error}", stored.position))
}

/// Convert an event for a replay.
pub fn for_replay(event: StoredEvent) -> Result<snakepit_storage::StoredEvent> {
    let (position, hash) = (event.position, event.hash.as_ref().try_into());
    Ok(snakepit_storage::StoredEvent {
        position,
        hash: hash.map_err(|_| failed!("event {position} has an incomplete hash"))?,
        bytes: event.event.into(),
    })
}

/// Open the state of a stopped node.
pub(crate) fn open(dir: &Path) -> Result<StateStore> {
    let connect = |state: &StateStore| state.connect_archive("", Arc::new(open_for_command));
    let state = StateStore::open_read_only(dir).inspect(connect);
    state.map_err(|error| {
        let failure = failed!("cannot open {}: {error}", dir.display());
        match error.kind() {
            std::io::ErrorKind::ResourceBusy => {
                failure.hint("omit --dir to read from the running node, or stop the node first")
            }
            std::io::ErrorKind::NotFound => {
                failure.hint("pass the data directory of a node, for example DIR/node-1/data")
            }
            _ => failure,
        }
    })
}

/// Find the data directories of a node or of a local cluster. If `path` contains none, the result is `path` itself.
pub fn data_dirs(path: &Path) -> Result<Vec<PathBuf>> {
    let is_data_dir = |dir: &PathBuf| DataDir::new(dir).identity().exists();
    let itself = path.to_owned();
    if is_data_dir(&itself) || !path.exists() {
        return Ok(vec![itself]);
    }
    let inner = path.join("data");
    if is_data_dir(&inner) {
        return Ok(vec![inner]);
    }
    let entries = std::fs::read_dir(path).map_err(Error::file("read", path))?;
    let nodes = entries.filter_map(|entry| Some(entry.ok()?.path().join("data")));
    let mut nodes: Vec<_> = nodes.filter(is_data_dir).collect();
    nodes.sort();
    if nodes.is_empty() {
        nodes.push(itself);
    }
    Ok(nodes)
}

/// Open the backup that has the state at a moment. A manifest names its history, and a position counts in the latest one.
pub fn backup_at(path: &Path, moment: Moment, notes: Notes) -> Result<Backup> {
    let latest = open_backup(path).map_err(Error::failed)?;
    match moment {
        Moment::TimeMs(time_ms) if !is_manifest(path) => {
            let live = latest.live_at(time_ms).map_err(Error::failed)?;
            if live.manifest() != latest.manifest() {
                let name = &live.manifest().name;
                tell!(
                    notes,
                    "using {name}, because its history was live at that time"
                );
            }
            return Ok(live);
        }
        Moment::Position(position) if !is_manifest(path) => {
            for name in latest.rivals_at(position) {
                tell!(
                    notes,
                    "warning: using the latest history, but another one also has an event {position}\nhint: to use that one, pass its manifest {name}"
                );
            }
        }
        _ => {}
    }
    Ok(latest)
}

/// Say what a folder holds beyond a backup.
pub fn warn_left_out(backup: &Backup, notes: Notes) {
    let left_out = backup.left_out();
    if !left_out.is_empty() {
        let name = &backup.manifest().name;
        tell!(
            notes,
            "warning: using the backup {name}, which omits some events that are in its directory:"
        );
        for text in left_out {
            tell!(notes, "  {text}");
        }
        tell!(
            notes,
            "hint: `snakepit backup --list` shows all backups; pass a manifest to use another one"
        );
    }
}

/// The index of the last acknowledged log entry. With linearizable reads, this fails unless a majority confirms it.
pub async fn last_index(client: &Client) -> Result<u64, ClientError> {
    Ok(client
        .find_sessions(&SessionQuery::default(), 1, "")
        .await?
        .index)
}

#[cfg(test)]
mod tests {
    use super::*;
    use snakepit_report::Kind;

    #[test]
    fn data_directories_of_local_clusters_are_found() {
        let dir = tempfile::tempdir().unwrap();
        let join = |path: &str| dir.path().join(path);
        for node in ["node-2", "node-1"] {
            std::fs::create_dir_all(join(node).join("data")).unwrap();
            std::fs::write(join(node).join("data/identity.json"), "{}").unwrap();
        }
        let both = vec![join("node-1/data"), join("node-2/data")];
        assert_eq!(data_dirs(dir.path()).unwrap(), both);
        assert_eq!(data_dirs(&join("node-1")).unwrap(), [join("node-1/data")]);
        assert_eq!(
            data_dirs(&join("node-1/data")).unwrap(),
            [join("node-1/data")]
        );
        assert_eq!(data_dirs(&join("missing")).unwrap(), [join("missing")]);
        assert_eq!(
            open(&join("missing")).err().map(|error| error.kind),
            Some(Kind::Failed)
        );
    }
}
