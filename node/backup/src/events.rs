//! Copies the events of a running cluster, which are read through a client.

use std::cell::RefCell;
use std::io::{self, ErrorKind};

use futures_util::StreamExt as _;
use snakepit_client::{ClientError, EventQuery};
use snakepit_evidence::format::time;
use snakepit_evidence::notes::Progress;
use snakepit_evidence::source::for_replay;
use snakepit_evidence::{Error, Kind, Notes, Result, tell};
use snakepit_machine::wording::without_hint;
use snakepit_storage::backup::{
    self, BackupRun, BackupWriter, Events, Folder, Manifest, Rereading, Run,
};
use snakepit_storage::tree::{Frontier, STORED_LEVELS};
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::source::Original;

/// Each run rereads at least this many bytes of old files, and enough to read all of them in this many runs.
const REREAD_BYTES: u64 = 1 << 30;
const REREAD_RUNS: u64 = 7;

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

/// Repair the folder, and copy the events that it does not have. A file gets its manifest when it is complete, so an
/// interrupted run continues there. `folder` must have been read before the source was opened.
pub(super) async fn copy(
    source: &Original,
    mut folder: Folder,
    rereads_all: bool,
    notes: Notes,
) -> Result<(Copied, Folder)> {
    let (_is_awaited, abandoned) = watch::channel(());
    let remote = Remote {
        source: source.clone(),
        runtime: Handle::current(),
        abandoned,
        progress: RefCell::new(Progress::new(notes)),
    };
    let work = tokio::task::spawn_blocking(move || {
        let copied = remote.copy(&mut folder, rereads_all, notes)?;
        Ok((copied, folder))
    });
    work.await.map_err(Error::failed)?
}

/// A cluster, for a thread that may block.
struct Remote {
    source: Original,
    runtime: Handle,
    /// Closed when nobody waits for the run any more. Then it fails, and deletes its unfinished file.
    abandoned: watch::Receiver<()>,
    progress: RefCell<Progress>,
}

impl Remote {
    fn copy(&self, folder: &mut Folder, rereads_all: bool, notes: Notes) -> Result<Copied> {
        let (source, size) = (&self.source, self.source.end.size);
        let members = source.status.members.iter();
        let origin = BackupRun {
            cluster_id: source.status.cluster_id.clone(),
            history: Some(source.history()),
            nodes: members.map(|node| node.client_address.clone()).collect(),
            ..BackupRun::default()
        };
        let mut run = Run {
            original: self,
            folder,
            origin,
            bytes: 0,
        };
        let common = run.check_owner(size).map_err(|error| match error.kind() {
            ErrorKind::AlreadyExists => Error::usage(error),
            _ => failure(error),
        })?;
        if run.has_rival() {
            tell!(
                notes,
                "warning: the last backup in {} is of another history, which this cluster has not replaced; the new backup now counts as the latest",
                run.folder.store().locate("")
            );
        }
        let latest = run.folder.latest().map(|latest| latest.chain_hash.clone());
        let is_latest = |last: Option<&Manifest>| latest.as_ref() == last.map(|m| &m.chain_hash);
        if let Some(reason) = &source.unconfirmed
            && !is_latest(common.as_ref())
        {
            return Err(Error::unavailable(format!(
                "nothing was copied, because the node is missing events from the latest backup and no quorum is responding: {}",
                without_hint(reason)
            )));
        }
        let common = match common {
            Some(tail) if tail.is_tail => run.last_segment(size).map_err(failure)?,
            common => common,
        };
        let (mut rereading, mut repaired) = (Rereading::default(), 0);
        if let Some(common) = &common {
            let mut report = |problem: &str| {
                tell!(notes, "warning: {problem}");
                repaired += 1;
            };
            run.repair(common, &mut rereading, &mut report)
                .map_err(failure)?;
            let runs = if rereads_all { 1 } else { REREAD_RUNS };
            rereading = run.folder.plan_rereading(common, REREAD_BYTES, runs);
            run.repair(common, &mut rereading, &mut report)
                .map_err(failure)?;
        }
        let end = BackupRun {
            time: source.time.clone(),
            sequence: run.folder.next_sequence(),
            reread: rereading.next,
            ..run.origin.clone()
        };
        let lost = source.lost.map_or(0, |(position, _)| position);
        let first = common.as_ref().map_or(lost, |common| common.position) + 1;
        let common = match source.lost {
            Some(lost) => Some(self.copy_after_loss(&mut run, lost).map_err(failure)?),
            None => common,
        };
        let last = match common {
            Some(common) if common.position == size && is_latest(Some(&common)) => Ok(common),
            Some(common) if common.position == size => {
                BackupWriter::repeat(run.folder.store(), &common, end)
            }
            common => run.copy(common, size, Some(&end), true),
        };
        let last = last.map_err(failure)?;
        // A new base was just read back, and the listing lacks it.
        if source.lost.is_none() {
            run.folder.first_base(&last).map_err(Error::failed)?;
        }
        Ok(Copied {
            first,
            lost,
            manifest: run.folder.store().locate(&last.name),
            last,
            bytes: run.bytes,
            reread: rereading.files,
            repaired,
            history: source.history().id().to_owned(),
            ..Copied::default()
        })
    }

    /// Copy the events up to the first tree that the cluster can compute without the lost ones.
    fn copy_after_loss(&self, run: &mut Run<'_>, lost: (u64, [u8; 32])) -> io::Result<Manifest> {
        let size = self.source.end.size.min(lost.0 + (1 << STORED_LEVELS));
        let peaks = self.wait(self.source.client.checkpoint(size))?.peaks;
        let peaks = peaks.iter().filter_map(|peak| peak[..].try_into().ok());
        let tree = Frontier::of(size, peaks.collect());
        run.copy_after_loss(lost, tree.unwrap_or_default())
    }

    fn wait<T>(&self, request: impl Future<Output = Result<T, ClientError>>) -> io::Result<T> {
        let mut abandoned = self.abandoned.clone();
        self.runtime.block_on(async {
            tokio::select! {
                biased;
                _ = abandoned.changed() => Err(io::Error::other("the backup was stopped")),
                result = request => result.map_err(|error| as_io(error.into())),
            }
        })
    }
}

impl backup::Original for Remote {
    fn hash_at(&self, position: u64) -> io::Result<Vec<u8>> {
        let checkpoint = self.wait(self.source.client.checkpoint(position))?;
        Ok(checkpoint.chain_hash.to_vec())
    }

    fn checkpoint(&self, size: u64) -> io::Result<(Vec<u8>, String)> {
        let checkpoint = self.wait(self.source.client.checkpoint(size))?;
        Ok((checkpoint.root.to_vec(), checkpoint.note))
    }

    fn events(&self, from: u64, to: u64) -> Events<'_> {
        let mut events = self.source.client.read_events(EventQuery {
            from,
            to,
            ..EventQuery::default()
        });
        Box::new(std::iter::from_fn(move || {
            let event = self.wait(async { events.next().await.transpose() });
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
    match error.kind() {
        ErrorKind::HostUnreachable => Error::unavailable(error),
        _ => Error::failed(error)
            .hint("fix this and run the command again; it resumes where it stopped"),
    }
}
