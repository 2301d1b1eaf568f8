//! Sources of events: a running cluster, the data directory of a stopped node, or a backup.

use std::path::{Path, PathBuf};
use std::pin::Pin;

use futures_util::{Stream, StreamExt as _, stream};
use snakepit_client::{Client, EventFilter, EventQuery, EventStream, StoredEvent};
use snakepit_evidence::log::EventLog;
use snakepit_evidence::{filter, selection};
use snakepit_machine::Event;
use snakepit_storage::backup::is_backup;
use snakepit_storage::{Backup, DataDir, StateStore};
use tokio::task::JoinHandle;

use super::moment::time_ms;
use crate::{CliError, Context, Result, failed};

/// Events in the order of their positions.
pub(crate) type Events = Pin<Box<dyn Stream<Item = Result<StoredEvent>> + Send>>;

/// Selects events, and the source to read them from.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Selection {
    /// Only events of this session
    #[arg(short, long, value_name = "ID")]
    pub session: Option<String>,
    /// First position to read
    #[arg(long, default_value_t = 1, value_name = "POSITION")]
    pub from: u64,
    /// Maximum number of events; 0 for all
    #[arg(long, default_value_t = 0, value_name = "N")]
    pub limit: u64,
    /// Last position to read [default: the end of the log]
    #[arg(long, value_name = "POSITION")]
    pub to: Option<u64>,
    #[command(flatten)]
    pub filters: Filters,
    /// Data directory of a stopped node, or a backup, instead of a running cluster
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
}

/// An event must match all given filters.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Filters {
    /// Only events of this kind, for example VariableSet; may be repeated
    #[arg(long = "event", value_name = "KIND")]
    events: Vec<String>,
    /// Only events of this variable
    #[arg(long, value_name = "NAME")]
    variable: Option<String>,
    /// Only events caused by this principal
    #[arg(long, value_name = "NAME")]
    principal: Option<String>,
    /// Only calls of this tool, and the changes they made
    #[arg(long, value_name = "TOOL")]
    tool: Option<String>,
    /// Only calls on this worker, and the changes they made
    #[arg(long, value_name = "ID")]
    worker: Option<String>,
    /// Only events whose request this node received
    #[arg(long, value_name = "ID")]
    node: Option<u64>,
    /// Only events at or after this time, for example 2026-11-26T12:00:00Z, or 10m for ten minutes ago
    #[arg(long, value_name = "TIME", value_parser = time_ms)]
    since: Option<u64>,
    /// Only events before this time
    #[arg(long, value_name = "TIME", value_parser = time_ms)]
    until: Option<u64>,
    /// Only this tool call, and the changes it made
    #[arg(long, value_name = "ID")]
    call: Option<String>,
    /// Only events caused by this request
    #[arg(long, value_name = "ID")]
    request: Option<String>,
}

impl Filters {
    /// Convert the options into a filter, and check it.
    pub fn filter(self) -> Result<EventFilter> {
        let filter = EventFilter {
            events: self.events,
            variable: self.variable.unwrap_or_default(),
            principal: self.principal.unwrap_or_default(),
            tool: self.tool.unwrap_or_default(),
            worker: self.worker.unwrap_or_default(),
            node: self.node.unwrap_or_default(),
            since_ms: self.since.unwrap_or_default(),
            until_ms: self.until.unwrap_or_default(),
            call_id: self.call.unwrap_or_default(),
            request_id: self.request.unwrap_or_default(),
        };
        filter::check(&filter).map_err(CliError::usage)?;
        Ok(filter)
    }
}

impl Selection {
    pub fn query(self) -> Result<EventQuery> {
        Ok(EventQuery {
            from: self.from.max(1),
            to: self.to.unwrap_or_default(),
            limit: self.limit,
            session: self.session.unwrap_or_default(),
            filter: self.filters.filter()?,
            ..Default::default()
        })
    }
}

/// A source of events.
pub(crate) enum Source {
    Cluster(Client),
    /// A stopped node, and its data directory.
    Node(StateStore, PathBuf),
    Backup(Backup),
}

impl Source {
    /// Open the directory of a stopped node or a backup, or use the running cluster if there is none.
    pub fn open(context: &Context, dir: Option<&Path>) -> Result<Self> {
        let Some(dir) = dir else {
            return Ok(Self::Cluster(context.client()?));
        };
        if is_backup(dir) {
            return Ok(Self::Backup(open_backup(dir)?));
        }
        let dir = data_dirs(dir)?.swap_remove(0);
        Ok(Self::Node(open(&dir)?, dir))
    }

    pub fn events(&self, query: EventQuery) -> Result<Events> {
        match self {
            Self::Cluster(client) => Ok(online(client.read_events(query))),
            Self::Node(state, _) => offline(state.clone(), query),
            Self::Backup(backup) => offline(backup.clone(), query),
        }
    }
}

/// Events of a running cluster.
pub(crate) fn online(events: EventStream) -> Events {
    Box::pin(events.map(|event| event.map_err(CliError::from)))
}

/// Events of a stopped node or a backup. Another thread reads the next batch while the caller handles this one.
///
/// # Errors
///
/// If the filter is invalid.
pub(crate) fn offline(log: impl EventLog + Send + 'static, query: EventQuery) -> Result<Events> {
    let selection = selection::Selection::new(query.into()).map_err(CliError::usage)?;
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
                Err(error) => (vec![Err(CliError::failed(error))], None),
            })
        })
    });
    Ok(Box::pin(batches.flatten().flat_map(stream::iter)))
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

fn stored(event: snakepit_storage::StoredEvent) -> StoredEvent {
    StoredEvent {
        position: event.position,
        event: event.bytes.into(),
        hash: event.hash.to_vec().into(),
    }
}

/// Decode an event. Fields that this release does not know are ignored.
pub(crate) fn decode(stored: &StoredEvent) -> Result<Event> {
    let event = snakepit_proto::events::decode(&stored.event);
    event.map_err(|error| failed!("event {}: {error}", stored.position))
}

/// Convert an event for a replay.
pub(crate) fn for_replay(event: StoredEvent) -> Result<snakepit_storage::StoredEvent> {
    let (position, hash) = (event.position, event.hash.as_ref().try_into());
    Ok(snakepit_storage::StoredEvent {
        position,
        hash: hash.map_err(|_| failed!("event {position} has an incomplete hash"))?,
        bytes: event.event.into(),
    })
}

/// Open the state of a stopped node.
pub(crate) fn open(dir: &Path) -> Result<StateStore> {
    StateStore::open_read_only(dir).map_err(|error| {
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

/// Open the latest backup in a folder, or the one with this manifest.
pub(crate) fn open_backup(path: &Path) -> Result<Backup> {
    Backup::open(path).map_err(CliError::failed)
}

/// Find the data directories of a node or of a local cluster. If `path` contains none, the result is `path` itself.
pub(crate) fn data_dirs(path: &Path) -> Result<Vec<PathBuf>> {
    let is_data_dir = |dir: &PathBuf| DataDir::new(dir).identity().exists();
    let itself = path.to_owned();
    if is_data_dir(&itself) || !path.exists() {
        return Ok(vec![itself]);
    }
    let inner = path.join("data");
    if is_data_dir(&inner) {
        return Ok(vec![inner]);
    }
    let entries = std::fs::read_dir(path).map_err(CliError::file("read", path))?;
    let nodes = entries.filter_map(|entry| Some(entry.ok()?.path().join("data")));
    let mut nodes: Vec<_> = nodes.filter(is_data_dir).collect();
    nodes.sort();
    if nodes.is_empty() {
        nodes.push(itself);
    }
    Ok(nodes)
}

#[cfg(test)]
mod tests {
    use super::*;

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
            open(&join("missing")).err().map(|error| error.code),
            Some(1)
        );
    }
}
