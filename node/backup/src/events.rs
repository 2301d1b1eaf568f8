//! Copies the events of a running cluster, which are read through a client.

use std::cell::{Cell, RefCell};
use std::io::{self, ErrorKind};

use futures_util::StreamExt as _;
use snakepit_client::{ClientError, EventQuery, GetCheckpointResponse, StatusResponse};
use snakepit_evidence::source::for_replay;
use snakepit_machine::wording::without_hint;
use snakepit_proto::cluster::LostEvents;
use snakepit_report::format::time;
use snakepit_report::notes::Progress;
use snakepit_report::{Error, Kind, Notes, Result, tell};
use snakepit_storage::backup::{
    self, BackupRequest, BackupRun, Events, Folder, Loss, Manifest, Run, Takeover,
};
use snakepit_storage::tree::STORED_LEVELS;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::source::{Original, statuses};

/// What a run has done.
#[derive(Default)]
pub struct Copied {
    /// Position of the first new event. It is above the last one if there were none.
    pub first: u64,
    /// The last lost event, if this run has begun the backup with a base; otherwise 0.
    pub lost: u64,
    /// The last manifest of the backup.
    pub last: Manifest,
    /// Its path or URL.
    pub manifest: String,
    /// Size of the new files in bytes.
    pub bytes: u64,
    /// Number of old files that were read again.
    pub reread: usize,
    /// Number of old files that were repaired.
    pub repaired: usize,
    /// Number of subjects whose keys are copied; `None` without a folder for keys.
    pub keys: Option<usize>,
    /// The id of the cluster's history.
    pub history: String,
    /// Whether the cluster has recorded this backup.
    pub is_logged: bool,
}

/// Why a run has not completed the backup.
pub(super) enum Failure {
    /// The folder belongs to another cluster, and nothing was written.
    Refused(Error),
    /// It is unknown whose folder it is.
    Unchecked(Error),
    /// The cluster has lost events that the folder lacks.
    Lost(Error),
    Other(Error),
}

/// Repair the folder, and copy the events that it does not have. `folder` must have been read before the source was opened.
pub(super) async fn copy(
    source: &Original,
    mut folder: Folder,
    (request, takeover): (BackupRequest, Takeover),
    notes: Notes,
) -> Result<Copied, Failure> {
    let (_is_awaited, abandoned) = watch::channel(());
    let remote = Remote {
        source: source.clone(),
        runtime: Handle::current(),
        abandoned,
        progress: RefCell::new(Progress::new(notes)),
        lost: RefCell::new(source.status.lost_events.clone()),
        is_archive_down: Cell::new(false),
        accepts_loss: request.accepts_through > 0,
    };
    let work = move || remote.copy(&mut folder, &request, takeover, notes);
    let result = tokio::task::spawn_blocking(work).await;
    result.map_err(|error| Failure::Unchecked(Error::failed(error)))?
}

/// A cluster, for a thread that may block.
struct Remote {
    source: Original,
    runtime: Handle,
    /// Closed when nobody waits for the run any more. Then it fails, and deletes its unfinished file.
    abandoned: watch::Receiver<()>,
    progress: RefCell<Progress>,
    /// What the node has last said about its lost events.
    lost: RefCell<Vec<LostEvents>>,
    /// Then an outage of the archive ends the run, because it must not pass for a loss.
    accepts_loss: bool,
    /// Whether a read of dropped events has timed out. Further ones then fail at once.
    is_archive_down: Cell<bool>,
}

impl Remote {
    fn copy(
        &self,
        folder: &mut Folder,
        request: &BackupRequest,
        takeover: Takeover,
        notes: Notes,
    ) -> Result<Copied, Failure> {
        let (source, size) = (&self.source, self.source.end.size);
        let members = source.status.members.iter();
        let origin = BackupRun {
            cluster_id: source.status.cluster_id.clone(),
            history: Some(source.history.clone()),
            nodes: members.map(|node| node.client_address.clone()).collect(),
            ..BackupRun::default()
        };
        let mut run = Run {
            original: self,
            folder,
            origin,
            bytes: 0,
        };
        let check = |takeover| {
            let result = run.check_owner(size, takeover);
            result.map_err(|error| match error.kind() {
                ErrorKind::AlreadyExists => Failure::Refused(Error::usage(error)),
                _ => Failure::Unchecked(failure(error)),
            })
        };
        // Without a quorum, a node that is behind looks like a fork.
        if let Some(reason) = &source.unconfirmed
            && check(Takeover::Forced)?
        {
            return Err(Failure::Refused(Error::unavailable(format!(
                "nothing was copied, because the node is missing events from the latest backup and no quorum is responding: {}",
                without_hint(reason)
            ))));
        }
        let dir = run.folder.store().locate("");
        if check(takeover)? {
            tell!(
                notes,
                "warning: the last backup in {dir} is of another history, which this cluster has not replaced; the new backup now counts as the latest"
            );
        }
        let mut repaired = 0;
        let outcome = run.back_up(request, |problem| {
            tell!(notes, "warning: {problem}");
            repaired += 1;
        });
        let outcome = outcome.map_err(|error| match error.kind() {
            ErrorKind::NotFound => Failure::Lost(failure(error)),
            _ => Failure::Other(failure(error)),
        })?;
        for gap in &outcome.accepted {
            let (first, last) = (gap.first, gap.last);
            tell!(notes, "accepted the loss of the events {first} to {last}");
        }
        if !outcome.accepted.is_empty() && source.status.archive.is_none() {
            tell!(
                notes,
                "warning: only this backup goes on without these events; the nodes have no archive.url, so `snakepit doctor` and `snakepit log verify` keep reporting any segments that they lack"
            );
        }
        if outcome.lost > 0 {
            tell!(
                notes,
                "warning: the cluster has lost events, so this backup begins with a base of its data, and lacks the events up to {}\nhint: keep your earlier backups; if the events come back, the next run adds them",
                outcome.lost
            );
        }
        if let Some(problem) = outcome.problem {
            let copied = format!("the events up to {size} were copied");
            return Err(Failure::Other(Error::failed(problem).context(&copied)));
        }
        Ok(Copied {
            first: outcome.first,
            lost: request.lost.map_or(0, |(position, _)| position),
            manifest: run.folder.store().locate(&outcome.last.name),
            last: outcome.last,
            bytes: run.bytes,
            reread: outcome.reread,
            repaired,
            history: source.history.id().to_owned(),
            ..Copied::default()
        })
    }

    /// Wait for a request, unless the backup is stopped first.
    fn block_on<T>(&self, request: impl Future<Output = T>) -> io::Result<T> {
        let mut abandoned = self.abandoned.clone();
        self.runtime.block_on(async {
            tokio::select! {
                biased;
                _ = abandoned.changed() => Err(io::Error::other("the backup was stopped")),
                result = request => Ok(result),
            }
        })
    }

    /// The checkpoint of the first `size` events. Its tree may need those since the last multiple of 256.
    fn head(&self, size: u64) -> io::Result<GetCheckpointResponse> {
        let first = size.min((size >> STORED_LEVELS << STORED_LEVELS) + 1);
        self.wait(first, size, self.source.client.checkpoint(size))
    }

    /// Wait for a request that reads the event at a position, and perhaps those from `first` on.
    fn wait<T>(
        &self,
        first: u64,
        position: u64,
        request: impl Future<Output = Result<T, ClientError>>,
    ) -> io::Result<T> {
        let dropped = self.source.status.dropped_position;
        let is_dropped = position <= dropped;
        // Clients would retry until their timeout. The hash of the last lost event is known.
        let unreadable = || format!("the node cannot read event {position} from its archive");
        if self.is_lost(position, position + 1) {
            return Err(io::Error::new(ErrorKind::NotFound, unreadable()));
        }
        if is_dropped && self.is_archive_down.get() {
            let outage = as_io(Error::unavailable(unreadable()));
            return Err(io::Error::new(ErrorKind::NotFound, outage));
        }
        self.block_on(request)?.map_err(|error| match error {
            ClientError::Data(cause) => io::Error::new(ErrorKind::NotFound, cause.text),
            ClientError::Unavailable(ref cause) if first <= dropped => {
                // The failed read has made the node check its archive.
                let status = self.runtime.block_on(self.source.client.status());
                self.lost.replace(status.unwrap_or_default().lost_events);
                if (first..=position).any(|it| self.is_lost(it, it)) {
                    return io::Error::new(ErrorKind::NotFound, cause.text.clone());
                }
                self.is_archive_down.set(true);
                match self.accepts_loss || !is_dropped {
                    true => as_io(error.into()),
                    false => io::Error::new(ErrorKind::NotFound, as_io(error.into())),
                }
            }
            error => as_io(error.into()),
        })
    }

    fn is_lost(&self, first: u64, last: u64) -> bool {
        self.lost
            .borrow()
            .iter()
            .any(|it| it.first <= first && last <= it.last)
    }
}

impl backup::Original for Remote {
    fn hash_at(&self, position: u64) -> io::Result<Vec<u8>> {
        let is_lost = self.is_lost(position, position);
        match self.head(position) {
            // Only the tree may be lost.
            Err(error) if error.kind() == ErrorKind::NotFound && !is_lost => {
                let event = self.events(position, position).next().ok_or(error)?;
                Ok(event?.hash.to_vec())
            }
            head => Ok(head?.chain_hash.to_vec()),
        }
    }

    fn checkpoint(&self, size: u64) -> io::Result<(Vec<u8>, String)> {
        let checkpoint = self.head(size)?;
        Ok((checkpoint.root.to_vec(), checkpoint.note))
    }

    fn root(&self, size: u64) -> io::Result<Vec<u8>> {
        // Unlike a checkpoint, this request reads no event.
        let proof = self.block_on(self.source.client.prove_consistency(size, size))?;
        Ok(proof
            .map_err(|error| as_io(error.into()))?
            .old_root
            .to_vec())
    }

    fn events(&self, from: u64, to: u64) -> Events<'_> {
        let mut events = self.source.client.read_events(EventQuery::range(from, to));
        let mut positions = from..;
        Box::new(std::iter::from_fn(move || {
            let at = positions.next()?;
            let event = self.wait(at, at, async { events.next().await.transpose() });
            let event = event.transpose()?;
            let event = event.inspect(|event| {
                self.progress
                    .borrow_mut()
                    .events("copied", event.position, to)
            });
            Some(event.and_then(|event| for_replay(event).map_err(as_io)))
        }))
    }

    fn time(&self, time_ms: u64) -> String {
        time(time_ms)
    }

    fn peaks(&self, size: u64) -> io::Result<Vec<[u8; 32]>> {
        let peaks = self.head(size)?.peaks;
        Ok(Vec::from_iter(
            peaks.iter().filter_map(|peak| peak[..].try_into().ok()),
        ))
    }

    fn lost(&self) -> Vec<Loss> {
        let lost = self.lost.borrow();
        let lost = lost.iter().map(|loss| Loss {
            first: loss.first,
            last: loss.last,
            is_damaged: loss.is_damaged,
            is_accepted: loss.is_accepted,
        });
        lost.collect()
    }

    fn end_of_loss(&self, from: u64, to: u64) -> io::Result<u64> {
        let dropped = self.source.status.dropped_position;
        Ok(if from <= dropped { to.min(dropped) } else { to })
    }

    fn is_running(&self, manifest: &Manifest) -> bool {
        let id = manifest.history.as_ref().map(|history| history.id());
        let nodes = manifest.nodes.iter().filter_map(|node| node.parse().ok());
        let nodes = statuses(&self.source.client, nodes.collect());
        let is_writer = |status: &StatusResponse| {
            let own = status.history.as_ref().and_then(|it| it.ids.last());
            status.leader_id != 0 && own.is_some_and(|own| Some(own.as_str()) == id)
        };
        self.runtime
            .block_on(nodes)
            .iter()
            .any(|(_, status)| is_writer(status))
    }
}

/// An error of the cluster, in a form from which [`failure`] restores it.
fn as_io(error: Error) -> io::Error {
    let kind = match error.kind {
        Kind::Unavailable => ErrorKind::HostUnreachable,
        _ => ErrorKind::Other,
    };
    let hint = error.hint.map(|hint| format!("; hint: {hint}"));
    io::Error::new(kind, error.message + &hint.unwrap_or_default())
}

fn failure(error: io::Error) -> Error {
    let cause = error
        .get_ref()
        .and_then(|cause| cause.downcast_ref::<io::Error>());
    match cause.unwrap_or(&error).kind() {
        ErrorKind::HostUnreachable => Error::unavailable(error),
        _ => Error::failed(error)
            .hint("fix this and run the command again; it resumes where it stopped"),
    }
}
